// Puts the verdict and the findings of the cluster into words. The page does not judge the health.

import { $, el, setText, update, withCode } from "./dom.js";
import { list, sentence } from "./format.js";

const TONES = { healthy: "good", degraded: "warn", unavailable: "bad" };
const VERDICTS = { good: "Healthy", warn: "Needs attention", bad: "Unavailable" };

/** Returns "Node 1", "Nodes 1 and 2", or host names such as "db1 and db2". */
export function names(nodes) {
  const all = nodes.map((node) => node.name);
  if (all.length < 2 || !all.every((name) => name.startsWith("Node "))) return list(all);
  return `Nodes ${list(all.map((name) => name.slice(5)))}`;
}

export const within = (name) => name.replace(/^Node(?=s? )/, "node");

/** Returns {tone, verdict, headline, detail}. `health` is the verdict of the overview, and
 * `formerId` is the node whose failure made the present leader take over, or null. */
export function describe(health, model, formerId) {
  const tone = TONES[health];
  const nodes = model.nodes.filter((node) => !node.isAwaited);
  const missing = nodes.filter((node) => node.isMissing && !node.isLeader);
  const leader = nodes.find((node) => node.isLeader);
  const absence = `${names(missing)} ${missing.length === 1 ? "is" : "are"} not responding.`;
  const former = missing.find((node) => node.id === formerId);
  let [headline, detail] = ["", missing.length ? absence : ""];
  if (model.isSingle) {
    const state = tone === "bad" ? "running, but writes are failing" : "running";
    [headline, detail] = [`The store is ${missing.length ? "not responding" : state}.`, ""];
  } else if (nodes.every((node) => node.misses > 0)) {
    // The nodes may well be running, behind a failed network.
    const headline = "The cluster cannot be reached.";
    return { tone, verdict: "Unreachable", headline, detail: "No node reports its state." };
  } else if (!leader && model.namedLeader) {
    headline = `${model.nameOf(model.namedLeader)} was the leader, but does not reply.`;
  } else if (!leader) {
    headline = `There is no leader.${tone === "bad" ? " Writes are blocked." : ""}`;
    const voters = nodes.filter((node) => node.votes);
    if (2 * voters.filter((node) => node.isMissing).length > voters.length)
      detail += " If they are only cut off, they may still be serving other clients.";
  } else if (tone === "bad") {
    headline = `${leader.name} is the leader, but writes are failing.`;
  } else if (former) {
    headline = `${leader.name} has taken over from ${within(former.name)}. Writes continue.`;
  } else if (missing.length) {
    [headline, detail] = [`${absence} Writes continue.`, `${leader.name} is the leader.`];
  } else {
    const all = nodes.length === 1 ? "The only node is up" : `All ${nodes.length} nodes are up`;
    headline = `${all}. ${leader.name} is the leader.`;
  }
  return { tone, verdict: VERDICTS[tone], headline, detail };
}

export function showStory({ tone, verdict, headline, detail }) {
  $("story").className = `story ${tone}`;
  setText($("verdict"), verdict);
  setText($("headline"), headline);
  setText($("detail"), detail);
}

/** Shows each finding with its nodes and its advice. */
export function showFindings(findings, model) {
  // Nodes of `metastore etcd` have long ids.
  const named = (text) =>
    text.replace(/\d{7,}/g, (id) => model.nodes.find((node) => node.id === id)?.member.name || id);
  const item = ({ text, advice, severity, nodes }) =>
    el(
      "li",
      { class: severity },
      el(
        "p",
        {},
        el("strong", {}, withCode(named(sentence(text)))),
        advice ? [" ", withCode(sentence(advice))] : null,
      ),
      el(
        "p",
        { class: "tags" },
        nodes.map((id) => el("span", { class: "tag" }, model.nameOf(id))),
      ),
    );
  update($("findings"), findings.map(item));
}
