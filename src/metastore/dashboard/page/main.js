// Starts the page, shows the view of its address, and follows the state of the cluster.
//
// main                      this module
// route, gateway, poll      the addresses of the views, requests, and their repetition
// model, story              who leads and who is missing; the verdict and the findings in words
// picture, nodes, history   the other parts of the view "Cluster"
// keys, entry, value, editor   the view "Keys"
// jobs, job_row, queue_row  the view "Jobs"
// locks, rows               the view "Locks", and the tables of both views
// dialogs, dom, format      dialogs, elements, numbers and bytes

import { askUser, confirmed } from "./dialogs.js";
import { $, setText } from "./dom.js";
import { keyText } from "./format.js";
import { Gateways, reasonOf } from "./gateway.js";
import { History } from "./history.js";
import { Jobs } from "./jobs.js";
import { Keys } from "./keys.js";
import { Locks } from "./locks.js";
import { modelOf } from "./model.js";
import { Nodes, showFacts } from "./nodes.js";
import { Picture } from "./picture.js";
import { Poll } from "./poll.js";
import { addressOf, route, secret } from "./route.js";
import { describe, showFindings, showStory, within } from "./story.js";

const OVERVIEW_MS = 1000;
const HISTORY_MS = 5000;
const ANSWER_MS = 5000; // then the page continues with another gateway
const TRANSFER_MS = 20_000;

const gateways = new Gateways();
const session = { isAdmin: null, prefixes: [], isStranger: false }; // null: not known yet
const picture = new Picture($("picture"));
const nodes = new Nodes(confirmTransfer);
const history = new History();
let model = null;
let clusterName = "";
const warnings = { cluster: "", jobs: "" }; // for the tab of the browser

const overviews = new Poll({
  element: $("present"),
  notice: $("cluster-notice"),
  read: () => gateways.ask("/dashboard/api/overview", {}, { limitMs: ANSWER_MS }),
  show: showOverview,
  refused: (error) => showVerdict({ tone: "", verdict: "No access", headline: reasonOf(error) }),
  pauseMs: () => OVERVIEW_MS,
  onMark: (isStale) => {
    $("data").classList.toggle("stale", isStale);
    if (isStale) showVerdict({ tone: "", verdict: "Not current" });
  },
});
const views = {
  cluster: new Poll({
    element: $("past"),
    read: () => gateways.ask("/dashboard/api/history"),
    show: (reply) => model && history.show(reply, model),
    pauseMs: () => HISTORY_MS,
  }),
  keys: new Keys(gateways, session),
  jobs: new Jobs(gateways, session, showProblems),
  locks: new Locks(gateways, session),
};

// The state of the cluster

function showOverview(overview) {
  gateways.learn(overview.gateways);
  const before = model;
  model = modelOf(overview, before, Date.now());
  const named = Object.values(overview.nodes).find((node) => node.cluster_name);
  clusterName =
    named?.cluster_name ?? (clusterName || `Cluster ${overview.cluster_id.slice(0, 8)}`);
  const story = describe(overview.health, model, history.lostLeader(model));
  showStory(story);
  showVerdict(story);
  showFindings(overview.findings, model);
  picture.show(model);
  nodes.show(model, session.isAdmin);
  showFacts(model, overview.cluster_id);
  $("cluster").classList.remove("empty");
  setText($("source"), secret ? "" : `Seen from ${within(model.nameOf(overview.served_by))}`);
  if (!before && route().view === "cluster") views.cluster.start();
  if (session.isAdmin === null && model.leader) askPermissions();
}

/** Shows the name and the verdict above all views, and in the tab of the browser. */
function showVerdict({ tone, verdict, headline }) {
  $("badge").className = `badge ${tone}`;
  setText($("badge"), tone ? `Cluster ${verdict.toLowerCase()}` : verdict);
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
    text: "The present leader hands over its role. Writes wait for a moment, and no data is lost.",
    action: "Transfer the leadership",
    perform: () =>
      gateways.ask("/dashboard/api/transfer", { node_id: node.id }, { limitMs: TRANSFER_MS }),
  });
}

// Users

async function askPermissions() {
  session.isAdmin = false;
  try {
    const { is_admin, prefixes } = await gateways.ask("/dashboard/api/session");
    Object.assign(session, { isAdmin: is_admin, prefixes: prefixes.map(keyText) });
  } catch {
    session.isAdmin = null; // the next overview repeats the request
  }
}

Poll.onStranger = () => {
  if ($("login").open) return;
  session.isStranger = true;
  showProblems("");
  showView();
  showVerdict({ tone: "", verdict: "Signed out", headline: "Sign in to see the cluster." });
  askUser(async (user, password) => {
    await gateways.signIn(user, password);
    Object.assign(session, { isAdmin: null, isStranger: false });
    $("sign-out").hidden = false;
    resume();
  });
};
$("sign-out").addEventListener("click", () => location.reload());

// Views

/** Nothing is asked while the page is hidden. */
function showView() {
  const isActive = !document.hidden && !session.isStranger;
  document.body.classList.toggle("signed-out", session.isStranger);
  if (!isActive) overviews.stop();
  for (const [name, view] of Object.entries(views)) {
    const isShown = name === route().view;
    $(name).hidden = !isShown;
    $(`show-${name}`).href = addressOf({ view: name });
    $(`show-${name}`).ariaCurrent = isShown ? "page" : null;
    if (isActive && (isShown || view === views.jobs)) view.start();
    else view.stop();
  }
  history.draw();
}

function resume() {
  if (!session.isStranger && !document.hidden) overviews.start();
  showView();
}

$("badge").href = addressOf({ view: "cluster" });
$("problems").href = addressOf({ view: "jobs" });
$("skip").addEventListener("click", () => $("main").focus());
addEventListener("hashchange", showView);
document.addEventListener("visibilitychange", resume);
resume();
