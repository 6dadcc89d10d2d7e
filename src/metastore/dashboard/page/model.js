// Derives from an overview which node leads, which nodes are missing, and who follows whom.

// One late reply is no failure. The leader is the exception, because its loss matters at once.
const MISSES = 2;
// A leader that replies to its followers, but not to this page.
const SILENT_LEADER_MS = 5000;

/** Returns the state of the cluster. `before` is the previous state, or null. `now` is in ms. */
export function modelOf(overview, before, now) {
  const { nodes: replies, members } = overview;
  const leading = Object.entries(replies)
    .filter(([, reply]) => reply.state === "leader")
    .sort(([, one], [, other]) => other.term - one.term);
  let leader = leading[0]?.[0] ?? null;
  let silentSince = null;
  const named = Object.values(replies).find((reply) => reply.leader_id > 0)?.leader_id;
  if (leader === null) {
    if (named && overview.read_ms !== null && replies[named]?.error !== undefined) {
      silentSince = before?.silentSince ?? now;
      if (now - silentSince >= SILENT_LEADER_MS) leader = named;
    }
  }
  const newest = Math.max(0, ...Object.values(replies).map((reply) => reply.commit ?? 0));
  const context = { before, leader, newest, now, members };
  const nodes = members
    .map((member) => nodeOf(member, replies[member.node_id], context))
    .sort((one, other) => one.name.localeCompare(other.name, "en", { numeric: true }));
  return {
    nodes,
    leader,
    // The leader according to a follower, if that leader itself has not replied.
    namedLeader: replies[named]?.error === undefined ? null : named,
    silentSince,
    // A folder on one machine has no replication, so the page hides the details of Raft.
    isSingle: Boolean(overview.folder) && nodes.length === 1,
    at: now,
    /** Returns the name of a node, which may have been removed since. */
    nameOf: (id) => nodes.find((node) => node.id === id)?.name ?? `Node ${id}`,
  };
}

function nodeOf(member, reply = {}, { before, leader, newest, now, members }) {
  const id = member.node_id;
  const previous = before?.nodes.find((node) => node.id === id);
  const misses = reply.state === undefined ? (previous?.misses ?? 0) + 1 : 0;
  const isLate = misses > 0 && misses < MISSES && previous !== undefined;
  const isAwaited = member.state === "awaited"; // added, but never started
  const isMissing =
    misses > 0 && !isAwaited && !(isLate && !previous.isMissing && before.leader !== id);
  // A late node keeps its last values.
  const shown = misses && !isMissing ? (previous?.reply ?? {}) : reply;
  return {
    id,
    misses,
    isMissing,
    isAwaited,
    reply: shown,
    last: misses ? previous?.last : { reply, at: now }, // the node's most recent reply
    member,
    name: nameOf(member, members),
    isLeader: id === leader,
    votes: member.state === "member" && member.role !== "learner",
    follows: !isMissing && id !== leader && shown.leader_id === leader ? leader : null,
    // Without a leader, a node that does not reply may have committed more.
    behind: shown.applied === undefined || !leader ? null : Math.max(0, newest - shown.applied),
  };
}

/** Nodes of `metastore etcd` have long IDs, which nobody wants to read. */
export const hasLongId = (member) => member.node_id.length > 6;

/** Returns the first label of the member's host name, or "" if it only has an IP address. */
function hostOf({ peer }) {
  const label = /^tcp:\/\/([\w-]+)[.:]/.exec(peer)?.[1] ?? "";
  return /^(\d+|localhost)$/.test(label) ? "" : label;
}

/** Returns etcd's name for the member, or its host name if that is unique, or else "Node 1". */
function nameOf(member, members) {
  if (hasLongId(member) && member.name) return member.name;
  const host = hostOf(member);
  const isUnique = members.filter((other) => hostOf(other) === host).length === 1;
  return host && isUnique ? host : `Node ${member.node_id}`;
}
