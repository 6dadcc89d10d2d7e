// Starts the page, and asks for the state of the cluster while somebody looks at it.
//
// main      this module
// gateway   requests, and the change to another gateway
// model     who leads, who follows, who is missing
// story     the same in sentences
// picture, plots, nodes   what the view "Cluster" shows
// keys      the view "Keys"
// dom, format             elements, numbers and bytes

import { $, el, setText } from "./dom.js";
import { time } from "./format.js";
import { Gateways, Refused } from "./gateway.js";
import { Keys } from "./keys.js";
import { modelOf } from "./model.js";
import { Nodes, showFacts, showProblems } from "./nodes.js";
import { Picture } from "./picture.js";
import { Plots } from "./plots.js";
import { changes, describe } from "./story.js";

const PAUSE_MS = 1000;
const ELECTION_PAUSE_MS = 150; // an election takes about a second, and the page should show it
const EVENTS_MAX = 50;
const TRANSFER_MS = 20_000;

const gateways = new Gateways();
const picture = new Picture($("picture"));
const plots = new Plots($("plots"));
const nodes = new Nodes(confirmTransfer);
const keys = new Keys(gateways, onError);

const opened = Date.now();
let model = null;
let led = null; // the last state with a leader
let lost = null; // the last leader that failed
let isAdmin = null; // null: not known yet
let timer = 0;
let isAsking = false;

// The state of the cluster

async function look() {
  clearTimeout(timer);
  if (document.hidden || isAsking || $("login").open) return;
  isAsking = true;
  try {
    const source = gateways.current;
    const overview = await gateways.ask("/dashboard/api/overview");
    if (gateways.current !== source)
      report([`This page now gets its data from ${new URL(gateways.current).host}.`]);
    show(overview);
    if (isAdmin === null && model.leader) await askPermissions();
  } catch (error) {
    onError(error);
  } finally {
    isAsking = false;
  }
  timer = setTimeout(look, model && !model.leader ? ELECTION_PAUSE_MS : PAUSE_MS);
}

function show(overview) {
  gateways.learn(overview.gateways);
  const before = model;
  model = modelOf(overview, before, Date.now());
  const failed = led?.nodes.find((node) => node.id === led.leader);
  const isGone = failed && model.nodes.some((node) => node.id === failed.id && node.isMissing);
  if (isGone) lost = { id: failed.id, name: failed.name };
  const isNewLeader = Boolean(led && model.leader && model.leader !== led.leader);
  const { tone, headline, detail } = describe(model, lost, model.at - (led?.at ?? opened));
  tell(tone, headline, detail);
  if (before) report(changes(before, model, led));
  else report([`You opened this page. ${headline}`]);
  if (model.leader) led = model;
  picture.show(model);
  nodes.show(model, isAdmin);
  plots.add(model, overview.read_ms, isNewLeader);
  showFacts(model);
  $("cluster").classList.remove("empty");
  showProblems(overview.findings, model);
  const source = model.nodes.find((node) => node.id === overview.served_by);
  setText(
    $("source"),
    gateways.hasSecret || !source ? "" : `Seen from ${source.name.replace(/^Node/, "node")}`,
  );
}

function tell(tone, headline, detail) {
  $("story").className = `story ${tone}`;
  setText($("headline"), headline);
  setText($("detail"), detail);
  document.title = tone === "good" ? "MetaStore" : `${headline} – MetaStore`;
}

function report(sentences) {
  const now = new Date();
  for (const sentence of sentences)
    $("events").prepend(
      el("li", {}, el("time", { datetime: now.toISOString() }, time(now)), sentence),
    );
  while ($("events").children.length > EVENTS_MAX) $("events").lastChild.remove();
}

function onError(error) {
  if (error instanceof Refused && error.needsLogin) {
    if (!$("login").open) askUser();
  } else if (error instanceof Refused && !error.isTemporary) {
    tell(
      "bad",
      "This page may not see the cluster.",
      error.message.replace(/^metastore: (.)/, (_, letter) => letter.toUpperCase()),
    );
  } else {
    const advice = "Check whether the nodes run, and whether this computer reaches them.";
    tell("bad", "This page gets no answer from the cluster.", `It tries again. ${advice}`);
  }
}

// Users

async function askPermissions() {
  isAdmin = (await gateways.ask("/dashboard/api/session")).is_admin;
  nodes.show(model, isAdmin);
}

function askUser() {
  tell("wait", "Sign in to see the cluster.", "");
  keys.close();
  $("login").showModal();
}

$("login").addEventListener("cancel", (event) => event.preventDefault());
$("login-form").addEventListener("submit", async (event) => {
  event.preventDefault();
  setText($("login-error"), "");
  try {
    await gateways.signIn($("user").value, $("password").value);
  } catch (error) {
    const text =
      error instanceof Refused ? error.message.replace(/^etcdserver: /, "") : "No node answers.";
    setText($("login-error"), text);
    return;
  } finally {
    $("password").value = "";
  }
  $("login").close();
  $("sign-out").hidden = false;
  isAdmin = null;
  resume();
});
$("sign-out").addEventListener("click", () => location.reload());

// The transfer of the leadership

let chosen = null;

function confirmTransfer(node) {
  chosen = node;
  setText($("confirm-title"), `Make ${node.name.replace(/^Node/, "node")} the leader?`);
  const text =
    "The present leader hands over its role. Writes wait for a moment, and no data is lost.";
  setText($("confirm-text"), text);
  setText($("confirm-yes"), "Transfer the leadership");
  setText($("confirm-error"), "");
  $("confirm").showModal();
}

$("confirm-no").addEventListener("click", () => $("confirm").close());
$("confirm-form").addEventListener("submit", async (event) => {
  event.preventDefault();
  $("confirm-yes").disabled = true;
  try {
    await gateways.ask("/dashboard/api/transfer", { node_id: chosen.id }, TRANSFER_MS);
    $("confirm").close();
    look();
  } catch (error) {
    setText($("confirm-error"), error.message);
  }
  $("confirm-yes").disabled = false;
});

// Views

function open(view) {
  for (const name of ["cluster", "keys"]) {
    $(name).hidden = name !== view;
    if (name === view) $(`show-${name}`).setAttribute("aria-current", "page");
    else $(`show-${name}`).removeAttribute("aria-current");
  }
  resume();
}

/** Nothing is asked or watched while the page is hidden. */
function resume() {
  if (document.hidden || $("keys").hidden) keys.close();
  else keys.open();
  look();
}

$("show-cluster").addEventListener("click", () => open("cluster"));
$("show-keys").addEventListener("click", () => open("keys"));
document.addEventListener("visibilitychange", resume);
look();
