// Starts the page, shows the view of its address, and follows the state of the cluster.
//
// main                      this module
// route, gateway, poll      the addresses of the views, requests, and their repetition
// model, story              who leads and who is missing; the verdict and the findings in words
// picture, nodes, time_series        the other parts of the view "Cluster"
// keys, key_details, versions, value, editor, value_input   the view "Keys"
// jobs, job_row, queue_row, messages, actions               the view "Jobs & queues"
// locks, rows               the view "Locks", and the tables of both views
// space                     the notice about a full store, above all views
// clicks, dialogs, outcome  which clicks count, the question before a change, the report after it
// dom, format               elements, numbers and bytes

import { askUser, confirmed, dismissQuestion } from "./dialogs.js";
import { $, setText, update, withCode } from "./dom.js";
import { keyText } from "./format.js";
import { Gateways, reasonOf } from "./gateway.js";
import { Jobs } from "./jobs.js";
import { Keys } from "./keys.js";
import { Locks } from "./locks.js";
import { modelOf } from "./model.js";
import { Nodes, showFacts } from "./nodes.js";
import { clearOutcome } from "./outcome.js";
import { Picture } from "./picture.js";
import { Poll } from "./poll.js";
import { addressOf, forgetParameters, loadSignedOut, route, secret, signedOutBy } from "./route.js";
import { Space } from "./space.js";
import { describe, showFindings, showStory, within } from "./story.js";
import { TimeSeries } from "./time_series.js";

const OVERVIEW_MS = 1000;
const SERIES_MS = 5000;
const ACCESS_MS = 2000;
const REPLY_MS = 5000; // after this timeout, the page tries another gateway
const TRANSFER_MS = 20_000;
const UNKNOWN_STATE = "The present state is unknown.";
const CAUSES = new Map([
  ["revoked", "This token was revoked, or the cluster's secret was replaced."],
  ["required", "The cluster now requires you to sign in."],
]);
const EXPIRED = "Your login has expired, or your user has changed.";
const NO_GATEWAY = "You are signed out. No gateway can be reached; retrying.";

const blankBody = document.body.cloneNode(true); // before any view has filled it
const gateways = new Gateways();
const session = { isAdmin: null, prefixes: [], isSignedOut: false }; // null: not known yet
const picture = new Picture($("picture"));
const nodes = new Nodes(confirmTransfer);
const series = new TimeSeries();
const space = new Space(gateways);
let model = null;
let clusterName = "";
const warnings = { cluster: "", jobs: "" }; // shown in the browser tab

const overviews = new Poll({
  element: $("present"),
  notice: $("cluster-notice"),
  read: () => gateways.ask("/dashboard/api/overview", {}, { timeoutMs: REPLY_MS }),
  show: showOverview,
  refused: (error) => showVerdict({ tone: "", verdict: "No access", headline: reasonOf(error) }),
  intervalMs: () => OVERVIEW_MS,
  onMark: (isStale) => {
    $("data").classList.toggle("stale", isStale);
    if (isStale) showVerdict({ tone: "", verdict: "Out of date", headline: UNKNOWN_STATE });
  },
});
const views = {
  cluster: new Poll({
    element: $("past"),
    read: () => gateways.ask("/dashboard/api/time_series"),
    show: (reply) => model && series.show(reply, model),
    intervalMs: () => SERIES_MS,
  }),
  keys: new Keys(gateways, session),
  jobs: new Jobs(gateways, showProblems),
  locks: new Locks(gateways, session),
};

// The state of the cluster

function showOverview(overview) {
  gateways.learn(overview.gateways);
  const before = model;
  model = modelOf(overview, before, Date.now());
  const named = Object.values(overview.nodes).find((node) => node.cluster_name);
  clusterName =
    named?.cluster_name ??
    (clusterName || overview.folder || `Cluster ${overview.cluster_id.slice(0, 8)}`);
  $("cluster").classList.toggle("single", model.isSingle);
  const story = describe(overview.health, model, series.formerLeader(model));
  showStory(story);
  showVerdict(story);
  showFindings(overview.findings, model);
  space.follow(overview);
  views.jobs.follow(overview);
  picture.show(model);
  nodes.show(model, session.isAdmin);
  showFacts(model, overview.cluster_id);
  $("cluster").classList.remove("empty");
  setText($("source"), secret ? "" : `Served by ${within(model.nameOf(overview.served_by))}`);
  if (!before && route().view === "cluster") views.cluster.start();
  if (session.isAdmin === null && model.leader) askPermissions();
}

/** Shows the name and the verdict above all views, and in the tab of the browser. */
function showVerdict({ tone, verdict, headline }) {
  $("badge").className = `badge ${tone}`;
  const subject = model?.isSingle ? "Store" : "Cluster";
  setText($("badge"), tone ? `${subject} ${verdict.toLowerCase()}` : verdict);
  setText($("name"), clusterName || "MetaStore");
  if (headline && !tone) showStory({ tone, verdict, headline, detail: "" });
  showTitle({ cluster: tone !== "good" && verdict });
}

/** A failing job does not make the cluster unhealthy, so it has a badge of its own. */
function showProblems(text) {
  setText($("problems"), text);
  showTitle({ jobs: text });
}

function showTitle(changes) {
  const { cluster, jobs } = Object.assign(warnings, changes);
  document.title = [cluster, jobs, clusterName, "MetaStore"].filter(Boolean).join(" – ");
}

function confirmTransfer(node) {
  confirmed({
    title: `Make ${within(node.name)} the leader?`,
    text: "Writes pause briefly while the current leader hands over. No data is lost.",
    action: "Transfer leadership",
    perform: async () => {
      await gateways.ask("/dashboard/api/transfer", { node_id: node.id }, { timeoutMs: TRANSFER_MS });
      return `Transferred the leadership to ${within(node.name)}.`;
    },
  });
}

// Users
//
// A page only ever holds the data of one user. Signing out loads a new page, so no view has to clear
// its elements, drafts, timers or pending requests. The command's page has one user anyway.

async function askPermissions() {
  session.isAdmin = false;
  try {
    const { is_admin, prefixes } = await gateways.ask("/dashboard/api/session");
    Object.assign(session, { isAdmin: is_admin, prefixes: prefixes.map(keyText) });
  } catch {
    session.isAdmin = null; // the next overview repeats the request
  }
}

Poll.onSignedOut = (error) => {
  if (session.isSignedOut) return;
  const { owner } = gateways;
  if (secret) awaitAccess(reasonOf(error));
  else if (!owner) askToSignIn({});
  else if (owner.user) askToSignIn({ cause: EXPIRED, user: owner.user }); // the drafts stay
  else signOut(owner.hasToken ? "revoked" : "required");
};

/** Hides all data, and stops asking for more. */
function suspend() {
  session.isSignedOut = true;
  showProblems("");
  clearOutcome();
  showView();
  dismissQuestion();
  const verdict = secret ? "No access" : "Signed out";
  showVerdict({ tone: "", verdict, headline: secret ? "" : "Sign in to see the cluster." });
}

/** The data go first, because it can take any time until a gateway serves the new page. */
async function signOut(cause) {
  gateways.signOut();
  forgetParameters();
  document.body.replaceWith(blankBody);
  suspend();
  for (;;) {
    const gateway = await gateways.respondingOrNull();
    if (gateway) return loadSignedOut(gateway, cause);
    setText($("no-access"), NO_GATEWAY);
    await new Promise((resolve) => setTimeout(resolve, ACCESS_MS));
  }
}

function askToSignIn(question) {
  suspend();
  askUser(question, async (user, password) => {
    await gateways.signIn(user, password);
    Object.assign(session, { isAdmin: null, isSignedOut: false });
    $("sign-out").hidden = false;
    resume();
  });
}

/** The command has the token, so there is nothing to enter. */
function awaitAccess(cause) {
  suspend();
  update($("no-access"), withCode(cause));
  setTimeout(retryAccess, ACCESS_MS);
}

/** No refusal is final for the command's page, because nodes can refuse until they have caught up. */
async function retryAccess() {
  const ask = () => gateways.ask("/dashboard/api/overview", {}, { timeoutMs: REPLY_MS });
  const overview = !document.hidden && (await ask().catch(() => null));
  const isAccepted = overview && Object.values(overview.nodes).some((node) => !node.error);
  if (!isAccepted) return setTimeout(retryAccess, ACCESS_MS);
  Object.assign(session, { isAdmin: null, isSignedOut: false });
  update($("no-access"), false);
  resume();
}

for (const id of ["sign-out", "login-other"]) $(id).addEventListener("click", () => signOut(""));

// Views

/** Nothing is asked while the page is hidden. */
function showView() {
  const isActive = !document.hidden && !session.isSignedOut;
  document.body.classList.toggle("signed-out", session.isSignedOut);
  if (!isActive) for (const one of [overviews, space]) one.stop();
  for (const [name, view] of Object.entries(views)) {
    const isShown = name === route().view;
    $(name).hidden = !isShown;
    $(`show-${name}`).href = addressOf({ view: name });
    $(`show-${name}`).ariaCurrent = isShown ? "page" : null;
    if (isActive && (isShown || view === views.jobs)) view.start();
    else view.stop();
  }
  if (isActive) series.draw();
}

function resume() {
  if (!session.isSignedOut && !document.hidden) overviews.start();
  showView();
}

$("badge").href = addressOf({ view: "cluster" });
$("problems").href = addressOf({ view: "jobs" });
$("skip").addEventListener("click", () => $("main").focus());
addEventListener("hashchange", showView);
document.addEventListener("visibilitychange", resume);
if (signedOutBy === null || secret) resume();
else askToSignIn({ cause: CAUSES.get(signedOutBy) });
