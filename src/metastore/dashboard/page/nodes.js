// The table of nodes, and the facts about the data.

import { $, el, facts, setText, update } from "./dom.js";
import { duration, number, short, size, time } from "./format.js";
import { hasLongId } from "./model.js";
import { names, within } from "./story.js";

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
      const next = body.children[model.nodes.indexOf(node)] ?? null;
      if (next !== row.element) body.insertBefore(row.element, next); // moving a row loses focus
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
    this.about = el("small");
    this.cells[0].append(this.title, this.about);
    this.button = el("button", { class: "plain", onclick: transfer }, "Make leader");
    this.cells[8].append(this.button);
    this.element = el("tr", { role: "row" }, this.cells);
  }

  show(node, model, isAdmin) {
    this.node = node;
    const { member, last } = node;
    const isKnown = node.reply.state !== undefined && !node.isMissing;
    const reply = last?.reply ?? {};
    this.element.className = node.isMissing ? "missing" : node.isLeader ? "leader" : "";
    // Commands and findings refer to a node by its ID.
    const id = !hasLongId(member) && node.name !== `Node ${node.id}` && `node ${node.id}`;
    const about = [id, member.peer.replace(/^tcp:\/\//, "")].filter(Boolean);
    if (isKnown) about.push(`version ${reply.version}`, `up ${duration(reply.uptime_s)}`);
    else if (last) about.push(`last seen ${time(last.at)}`);
    setText(this.title, node.name);
    setText(this.about, about.join(", "));
    const values = [
      roleOf(node, model),
      number(reply.term),
      number(reply.commit),
      number(reply.applied),
      isKnown ? number(node.behind) : "–",
      reply.sync_latency_ms?.count ? `${short(reply.sync_latency_ms.p99)} ms` : "–",
      size(reply.disk_free_bytes),
    ];
    values.forEach((value, index) => setText(this.cells[index + 1], value));
    const isPossible = model.leader && !node.isLeader && isKnown && node.votes;
    this.button.hidden = !(isAdmin && isPossible && member.role === "voter");
    this.button.setAttribute("aria-label", `Make leader: ${node.name}`);
  }
}

function roleOf(node, model) {
  if (node.isLeader) return "Leader";
  if (node.isMissing) return "Not responding";
  if (node.member.state !== "member")
    return { joining: "Joining", awaited: "Not started" }[node.member.state] ?? "Leaving";
  if (node.member.role === "learner") return "Learner";
  return node.reply.leader_id > 0 ? "Follower" : "No leader";
}

/** Shows sizes and counts of the store. */
export function showFacts(model, clusterId) {
  // A node that is still starting reports a store of zeros.
  const running = model.nodes.filter((node) => !node.isMissing && node.reply.store?.revision);
  const hasLeader = running.some((node) => node.reply.leader_id > 0);
  $("facts").classList.toggle("stale", !hasLeader);
  if (!running.length) return;
  const newest = running.reduce((one, other) =>
    other.reply.applied > one.reply.applied ? other : one,
  );
  const { store, engine, durability, encrypted } = newest.reply;
  const watches = running.reduce((sum, node) => sum + node.reply.store.watches, 0);
  const isWhole = model.nodes.every((node) => node.isAwaited || running.includes(node));
  const isOpen = running.some((node) => node.reply.open_gateway);
  // The leader's quota applies.
  const leader = running.find((node) => node.reply.state === "leader") ?? newest;
  const { used_bytes: used, quota_bytes: quotaBytes } = leader.reply.store;
  const quota = quotaBytes ? ` of ${size(quotaBytes)}` : "";
  const values = {
    Keys: number(store.key_count),
    "Size with history": size(leader.reply.store.size_bytes),
    "Quota used": size(used) + quota,
    Revision: number(store.revision),
    "Oldest revision": number(store.compacted_revision || 1),
    Leases: number(store.leases),
    Watches: number(watches) + (isWhole ? "" : ` on ${within(names(running))}`),
    Engine: engine,
    "Sync to disk": durability,
    Encryption: encrypted ? (isOpen ? "on, but a gateway allows anonymous access" : "on") : "off",
    "Cluster ID": clusterId,
  };
  if (!hasLeader && !model.isSingle) values.Source = `${newest.name}, which may be outdated`;
  update($("facts"), facts(values));
}
