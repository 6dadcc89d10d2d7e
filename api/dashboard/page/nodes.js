// The table of nodes, the facts about the data, and the transfer of the leadership.

import { $, el, setText } from "./dom.js";
import { duration, number, short, size } from "./format.js";

const HEADINGS = [
  "Node",
  "Role",
  "Term",
  "Committed",
  "Applied",
  "Behind",
  "Disk sync",
  "Free disk",
  "",
];

export class Nodes {
  #rows = new Map();
  #transfer;

  /** `transfer(node)` is called when an administrator wants another leader. */
  constructor(transfer) {
    this.#transfer = transfer;
  }

  show(model, isAdmin) {
    const body = $("nodes");
    const ids = new Set(model.nodes.map((node) => node.id));
    for (const [id, row] of this.#rows) {
      if (ids.has(id)) continue;
      row.element.remove();
      this.#rows.delete(id);
    }
    for (const node of model.nodes) {
      let row = this.#rows.get(node.id);
      if (!row) this.#rows.set(node.id, (row = new Row(() => this.#transfer(row.node))));
      row.show(node, model, isAdmin);
      body.append(row.element);
    }
  }
}

class Row {
  constructor(transfer) {
    this.cells = HEADINGS.map((label, index) => {
      const role = index ? "cell" : "rowheader";
      const name = index > 1 && index < 8 ? "number" : index === 8 ? "actions" : null;
      return el(index ? "td" : "th", { role, class: name, "data-label": label });
    });
    this.cells[0].scope = "row";
    this.title = el("span");
    this.place = el("small");
    this.cells[0].append(this.title, this.place);
    this.button = el("button", { class: "plain", onclick: transfer }, "Make leader");
    this.cells[8].append(this.button);
    this.element = el("tr", { role: "row" }, this.cells);
  }

  show(node, model, isAdmin) {
    this.node = node;
    const { answer, member } = node;
    const isKnown = answer.state !== undefined && !node.isMissing;
    this.element.className = node.isMissing ? "missing" : node.isLeader ? "leader" : "";
    const host = member.peer.replace(/^tcp:\/\//, "");
    const facts = isKnown ? `, version ${answer.version}, up ${duration(answer.uptime_s)}` : "";
    setText(this.title, node.name);
    setText(this.place, host + facts);
    const free = answer.disk_free_bytes;
    const values = [
      roleOf(node, model),
      isKnown ? number(answer.term) : "–",
      isKnown ? number(answer.commit) : "–",
      isKnown ? number(answer.applied) : "–",
      isKnown ? number(node.behind) : "–",
      isKnown && answer.sync_latency_ms.count ? `${short(answer.sync_latency_ms.p99)} ms` : "–",
      isKnown ? size(free) : "–",
    ];
    values.forEach((value, index) => setText(this.cells[index + 1], value));
    const isPossible = model.leader && !node.isLeader && isKnown && node.votes;
    this.button.hidden = !(isAdmin && isPossible && member.role === "voter");
    this.button.setAttribute("aria-label", `Make leader: ${node.name}`);
  }
}

function roleOf(node, model) {
  if (node.isLeader) return "Leader";
  if (node.isMissing) return "No answer";
  if (node.member.state !== "member")
    return { joining: "Joins", awaited: "Awaited" }[node.member.state] ?? "Leaves";
  if (node.member.role !== "voter") return node.member.role === "witness" ? "Witness" : "Learner";
  if (!model.leader) return "Electing";
  return node.follows ? "Follower" : "Without a leader";
}

/** Shows sizes and counts of the store. */
export function showFacts(model) {
  const running = model.nodes.filter((node) => !node.isMissing && node.answer.store);
  if (!running.length) return;
  const newest = running.reduce((one, other) =>
    other.answer.applied > one.answer.applied ? other : one,
  );
  const { store, engine, durability, encrypted } = newest.answer;
  const watches = running.reduce((sum, node) => sum + node.answer.store.watches, 0);
  const isOpen = running.some((node) => node.answer.open_gateway);
  const quota = store.quota_bytes ? ` of ${size(store.quota_bytes)}` : "";
  const facts = {
    Keys: number(store.key_count),
    Size: size(store.size_bytes) + quota,
    Revision: number(store.revision),
    "History since revision": number(store.compacted_revision || 1),
    Leases: number(store.leases),
    Watches: number(watches),
    Engine: engine,
    "Sync to disk": durability,
    Encryption: encrypted ? (isOpen ? "on, but a gateway is open" : "on") : "off",
  };
  const list = $("facts");
  if (!list.children.length)
    list.append(...Object.keys(facts).map((name) => el("div", {}, el("dt", {}, name), el("dd"))));
  Object.values(facts).forEach((value, index) => setText(list.children[index].lastChild, value));
}

const PATIENCE = 3; // overviews; an election is over by then
let troubled = 0; // overviews in a row with problems

/** Shows the problems that the nodes report, with advice. */
export function showProblems(found, model) {
  troubled = found.length ? troubled + 1 : 0;
  const problems = troubled >= PATIENCE ? found : [];
  // Nodes of `metastore etcd` have long ids.
  const names = new Map(model.nodes.map((node) => [node.id, node.name]));
  const isShort = (id) => (names.get(id) ?? "Node ").startsWith("Node ");
  const named = (text) =>
    text.replace(/node (\d+)/gi, (all, id) => (isShort(id) ? all : names.get(id)));
  const text = JSON.stringify(problems);
  const list = $("problems");
  if (list.dataset.shown === text) return;
  list.dataset.shown = text;
  list.hidden = !problems.length;
  list.replaceChildren(
    ...problems.map(({ text, advice, severity }) =>
      el(
        "li",
        { class: severity === "error" ? "bad" : null },
        el("strong", {}, withCode(named(capital(text)))),
        advice && [" ", withCode(`${capital(advice)}.`)],
      ),
    ),
  );
}

/** Commands are between backticks. */
const withCode = (text) =>
  text.split("`").map((part, index) => (index % 2 ? el("code", {}, part) : part));
const capital = (text) => text.charAt(0).toUpperCase() + text.slice(1);
