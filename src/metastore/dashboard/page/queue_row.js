// One queue: the numbers of its messages, its consumers, and its actions.

import { el, oneLine } from "./dom.js";
import { number } from "./format.js";
import { messagesOf } from "./messages.js";
import { actionButton, age, line, lines, none, note, processOf } from "./rows.js";

export const QUEUE_HEADINGS = [
  "Name",
  "Consumers",
  "Ready",
  "Blocked",
  "Delayed",
  "Taken",
  "Dead",
  "",
];

/** `selection` applies to an opened row; see messages.js. */
export function queueRow(queue, { title, href, isOpen, selection }) {
  const { dead_letter_count: dead, waiting_since: waitedS, consumers } = queue;
  const count = (value) => el("span", { class: value ? "count" : "count zero" }, number(value));
  const isOld = queue.rules.includes("queue_backlog");
  const longestS = Math.max(waitedS, queue.blocked_since);
  const oldest = (ageS) =>
    ageS >= 1 && note(`oldest ${age(ageS)}`, isOld && ageS === longestS && "warn");
  const hung = queue.oldest_claim?.is_hung && queue.oldest_claim;
  // A finding needs 15 minutes, but the row shows at once that a group is stuck.
  const blocked = queue.blocked_groups.rows.some((group) => group.is_stuck)
    ? [el("a", { class: "count warn", href }, number(queue.blocked_count)), note("stuck", "warn")]
    : count(queue.blocked_count);
  // The limit has its own line, because the column is too narrow for it beside the process.
  const consumer = (one) =>
    el(
      "div",
      {},
      line(oneLine(processOf(one)), note(`${number(one.concurrency)} at a time`)),
      Boolean(one.limit) && note(`queue limit ${number(one.limit)}`),
    );
  // Such a consumer can be missing from `consumers`, because it withdraws when it stalls.
  const abandoned = queue.abandoned_calls;
  const hanging = (one) =>
    el(
      "div",
      {},
      line(oneLine(processOf(one))),
      note(one.count === 1 ? "1 call hangs" : `${number(one.count)} calls hang`, "warn"),
      note(`oldest ${age(one.since)}`, "warn"),
      one.is_stalled && note("takes no messages", "warn"),
    );
  const buttons = [
    queue.is_paused
      ? actionButton("Resume", "resume", queue)
      : actionButton("Pause", "pause", queue),
    dead > 0 &&
      queue.may_write &&
      el(
        "div",
        { class: "buttons" },
        actionButton("Requeue dead", "requeue", queue),
        actionButton("Discard dead", "discard", queue),
      ),
  ];
  const paused = queue.is_paused && [el("span", { class: "state warn" }, "paused"), " "];
  const called = consumers.rows[0]?.function ?? "";
  const mark = queue.rules.length > 0 && el("span", { class: "state warn" }, "needs attention");
  const cells = [
    [title, el("small", { title: called }, called.replace(/^.*[.:]/, "")), paused, mark],
    [
      abandoned.count > 0 && lines(abandoned, hanging),
      consumers.count ? lines(consumers, consumer) : !abandoned.count && none(),
    ],
    [count(queue.ready_count), oldest(waitedS)],
    [blocked, oldest(queue.blocked_since)],
    count(queue.delayed_count),
    [count(queue.taken_count), hung && note(`oldest ${age(hung.since)}`, "warn")],
    dead ? el("a", { class: "count bad", href }, number(dead)) : count(0),
    el("div", { class: "buttons" }, buttons),
  ];
  return { key: queue.key, cells, details: isOpen && messagesOf(queue, selection) };
}
