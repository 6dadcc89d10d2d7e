// Derives from an overview which node leads, which nodes are missing, and who follows whom.

// One late reply is no failure. The leader is the exception, because its loss matters at once.
const MISSES = 2;
// A leader that answers its followers, but not this page.
const SILENT_LEADER_MS = 5000;

/** Returns the state of the cluster. `before` is the previous state, or null. `now` is in ms. */
export function modelOf(overview, before, now) {
  const { nodes: answers, members } = overview;
  const leading = Object.entries(answers)
    .filter(([, answer]) => answer.state === "leader")
    .sort(([, one], [, other]) => other.term - one.term);
  let leader = leading[0]?.[0] ?? null;
  let silentSince = null;
  if (leader === null) {
    const named = Object.values(answers).find((answer) => answer.leader_id > 0)?.leader_id;
    if (named && overview.read_ms !== null && answers[named]?.error !== undefined) {
      silentSince = before?.silentSince ?? now;
      if (now - silentSince >= SILENT_LEADER_MS) leader = named;
    }
  }
  const newest = Math.max(0, ...Object.values(answers).map((answer) => answer.commit ?? 0));
  const nodes = members
    .map((member) => nodeOf(member, answers[member.node_id], { before, leader, newest, now }))
    .sort((one, other) => one.name.localeCompare(other.name, "en", { numeric: true }));
  return {
    nodes,
    leader,
    silentSince,
    at: now,
    /** Returns the name of a node, which may have been removed since. */
    nameOf: (id) => nodes.find((node) => node.id === id)?.name ?? `Node ${id}`,
  };
}

function nodeOf(member, answer = {}, { before, leader, newest, now }) {
  const id = member.node_id;
  const previous = before?.nodes.find((node) => node.id === id);
  const misses = answer.state === undefined ? (previous?.misses ?? 0) + 1 : 0;
  const isLate = misses > 0 && misses < MISSES && previous !== undefined;
  const isAwaited = member.state === "awaited"; // added, but never started
  const isMissing =
    misses > 0 && !isAwaited && !(isLate && !previous.isMissing && before.leader !== id);
  // A late node keeps its last values.
  const shown = misses && !isMissing ? (previous?.answer ?? {}) : answer;
  return {
    id,
    misses,
    isMissing,
    isAwaited,
    answer: shown,
    last: misses ? previous?.last : { answer, at: now }, // its last answer to this page
    member,
    name: nameOf(member),
    isLeader: id === leader,
    votes: member.state === "member" && member.role !== "learner",
    follows: !isMissing && id !== leader && shown.leader_id === leader ? leader : null,
    behind: shown.applied === undefined ? null : Math.max(0, newest - shown.applied),
  };
}

/** Nodes of `metastore etcd` have long ids, which nobody wants to read. */
const nameOf = (member) =>
  member.node_id.length > 6 && member.name ? member.name : `Node ${member.node_id}`;
