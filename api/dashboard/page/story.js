// Explains the state of the cluster, and each change, to readers who do not know Raft.

import { list, number } from "./format.js";

const names = (nodes) => {
  const ids = nodes.map((node) => node.name);
  if (ids.length < 2 || !ids.every((name) => name.startsWith("Node "))) return list(ids);
  return `Nodes ${list(ids.map((name) => name.slice(5)))}`;
};
const verb = (nodes, one, many) => (nodes.length === 1 ? one : many);
const within = (text) => text.replace(/^Node/, "node");
const seconds = (ms) => {
  const count = Math.max(1, Math.ceil(ms / 1000));
  return `${count} second${count === 1 ? "" : "s"}`;
};

const ELECTION_MS = 5000; // a normal election is much faster

/** Returns {tone, headline, detail} for the present state. `lost` is the leader that failed last,
 * as {id, name}, or null. `leaderlessMs` is the time without a leader. */
export function describe(model, lost, leaderlessMs) {
  const { leader, voters, running, needed } = model;
  const nodes = model.nodes.filter((node) => !node.isAwaited);
  const missing = nodes.filter((node) => node.isMissing && !node.isLeader);
  const leading = nodes.find((node) => node.isLeader);
  const failed = missing.find((node) => node.id === lost?.id);
  if (running.length < needed && !leading) return stopped(model);
  if (!leading) return leaderlessMs < ELECTION_MS ? electing(model, failed) : undecided(model);
  if (model.obstacle) return refusing(leading, model.obstacle);
  const majority = `${needed} of ${voters.length} nodes`;
  if (!missing.length) {
    const all = nodes.length === 1 ? "The only node runs" : `All ${nodes.length} nodes run`;
    const detail =
      voters.length === 1
        ? "Only one node may vote. If it fails, nothing can be read or written."
        : `Every write goes to the leader, and counts when ${majority} have stored it.`;
    return { tone: "good", headline: `${all}. ${leading.name} leads.`, detail };
  }
  const spare = running.length - needed;
  const risk =
    spare > 0
      ? `${spare} more ${spare === 1 ? "node" : "nodes"} can fail before writes stop.`
      : "If one more node fails, writes stop until it is back.";
  const news =
    failed && failed.id !== leader
      ? `${leading.name} has taken over from ${within(failed.name)}.`
      : `${names(missing)} ${verb(missing, "does", "do")} not answer.`;
  return {
    tone: "warn",
    headline: `${news} Writes continue.`,
    detail: `No confirmed write is lost, because the leader has all of them. ${risk}`,
  };
}

function refusing(leading, { text }) {
  return {
    tone: "bad",
    headline: `${leading.name} leads, but the cluster refuses writes.`,
    detail: `${text}. The list of problems says what to do.`,
  };
}

function electing({ running, needed, voters }, failed) {
  const who = `${names(running)} ${verb(running, "elects", "elect")}`;
  const votes = `${needed} of ${voters.length} nodes`;
  return {
    tone: "wait",
    headline: failed
      ? `${failed.name} no longer answers. ${who} a new leader; writes wait for about a second.`
      : `${who} a leader; writes wait for about a second.`,
    detail: `A node leads when ${votes} have voted for it. No confirmed write is lost.`,
  };
}

function undecided({ running }) {
  const who = `${within(names(running))} ${verb(running, "answers", "answer")}`;
  return {
    tone: "bad",
    headline: `There is no leader, although ${who}. Writes wait.`,
    detail: "Check whether the nodes reach each other, and read their logs.",
  };
}

function stopped({ running, needed, voters }) {
  const who = running.length
    ? `Only ${within(names(running))} ${verb(running, "answers", "answer")}`
    : "No node answers";
  const more = needed - running.length;
  const condition = more === 1 ? "one more node runs" : `${more} more nodes run`;
  return {
    tone: "bad",
    headline: `${who}. Writes wait until ${condition}.`,
    detail: `${needed} of ${voters.length} nodes must store every write. Start the missing nodes.`,
  };
}

/** Returns a sentence for each change of the state. `led` is the last state with a leader. */
export function changes(before, after, led) {
  const found = [];
  const old = new Map(before.nodes.map((node) => [node.id, node]));
  for (const node of after.nodes) {
    const previous = old.get(node.id);
    if (!previous) found.push(`${node.name} was added to the cluster.`);
    else if (node.isMissing && !previous.isMissing)
      found.push(`${node.name}${previous.isLeader ? ", the leader," : ""} no longer answers.`);
    else if (!node.isMissing && previous.isMissing) found.push(returned(node));
    old.delete(node.id);
  }
  for (const node of old.values()) found.push(`${node.name} was removed from the cluster.`);
  if (before.leader && !after.leader)
    found.push("There is no leader. The other nodes hold an election.");
  if (after.leader && led && after.leader !== led.leader) found.push(takenOver(after, led));
  else if (after.leader && !before.leader) {
    const leading = after.nodes.find((node) => node.isLeader);
    found.push(
      `${leading.name} leads${led ? " again" : ""}, in term ${after.term}. Writes continue.`,
    );
  }
  return found;
}

function returned(node) {
  const rest = node.behind ? ` It catches up with ${number(node.behind)} log entries.` : "";
  return `${node.name} answers again.${rest}`;
}

function takenOver(after, led) {
  const leading = after.nodes.find((node) => node.isLeader);
  const previous = after.nodes.find((node) => node.id === led.leader);
  const from = previous ? ` from ${within(previous.name)}` : "";
  const waitedMs = after.at - led.at;
  // After a longer time, the page was hidden.
  const waited = waitedMs < 60_000 ? ` Writes waited for less than ${seconds(waitedMs)}.` : "";
  return `${leading.name} has taken over the leadership${from}, in term ${after.term}.${waited}`;
}
