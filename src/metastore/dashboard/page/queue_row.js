// One queue: the numbers of its messages, its consumers, and the taken and failed messages.

import { el, oneLine } from "./dom.js";
import { counted, keyText, number } from "./format.js";
import { actionButton, age, failure, line, lines, none, note, processOf } from "./rows.js";

export const QUEUE_HEADINGS = ["Name", "Consumers", "Ready", "Delayed", "Taken", "Dead", ""];

export function queueRow(queue, { title, href, isOpen }) {
  const { dead_letter_count: dead, waiting_since: waitedS, consumers } = queue;
  const count = (value) => el("span", { class: value ? "count" : "count zero" }, number(value));
  const isOld = queue.rules.includes("queue_backlog");
  const hung = queue.rules.includes("queue_hanging") && queue.oldest_claim;
  const limitOf = ({ limit }) => (limit ? `, queue limit ${number(limit)}` : "");
  const consumer = (one) =>
    line(oneLine(processOf(one)), note(`${number(one.concurrency)} at a time${limitOf(one)}`));
  const buttons = dead > 0 && [
    actionButton("Requeue dead", "requeue", queue),
    actionButton("Discard dead", "discard", queue),
  ];
  const called = consumers.rows[0]?.function ?? "";
  const mark = queue.rules.length > 0 && el("span", { class: "state warn" }, "needs attention");
  const cells = [
    [title, el("small", { title: called }, called.replace(/^.*[.:]/, "")), mark],
    consumers.count ? lines(consumers, consumer) : none(),
    [count(queue.ready_count), waitedS >= 1 && note(`oldest ${age(waitedS)}`, isOld && "warn")],
    count(queue.delayed_count),
    [count(queue.taken_count), hung && note(`oldest ${age(hung.since)}`, "warn")],
    dead ? el("a", { class: "count bad", href }, number(dead)) : count(0),
    el("div", { class: "buttons" }, buttons),
  ];
  return { cells, details: isOpen && detailsOf(queue) };
}

function detailsOf(queue) {
  const { dead_letters: dead, retried_messages: retried, taken_messages: taken } = queue;
  if (!dead.count && !retried.count && !taken.count) {
    return note("No messages are being processed, and none at the front of the queue has failed.");
  }
  const buttons = ({ id }) => [
    actionButton("Requeue", "requeue", queue, id),
    actionButton("Discard", "discard", queue, id),
  ];
  const part = queue.dead_letter_count > dead.count ? `, the first ${dead.count}` : "";
  return [
    taken.count > 0 && el("h3", {}, "Taken messages, oldest first"),
    taken.rows.map((one) => messageOf(one, [])),
    dead.count > 0 && el("h3", {}, `Dead letters${part}`),
    dead.rows.map((one) => messageOf(one, buttons(one))),
    retried.count > 0 && el("h3", {}, "Messages waiting for a retry"),
    retried.rows.map((one) => messageOf(one, [])),
  ];
}

function messageOf(message, buttons) {
  const { id, body, attempts, failures, claim, task_name: name, task_id: taskId } = message;
  const failed = (one) => {
    const where = one.host ? ` on ${processOf(one)}` : "";
    const when = one.time === null ? "" : `, ${age(one.time)} ago`;
    return failure(one.reason, `attempt ${one.attempt}${when}${where}`, one.traceback, false);
  };
  const holder = claim ? `, taken ${age(claim.since)} ago by ${processOf(claim)}` : "";
  const postponed = `${counted(message.postponements, "postponement")}; now: ${message.reason}`;
  const summary = taskId ? `${name} ${taskId}` : keyText(body);
  const text = el("span", { class: "text", title: summary }, summary);
  return el(
    "div",
    { class: "message" },
    el(
      "div",
      {},
      line(text, note(`ID ${id}, ${counted(attempts, "attempt")}${holder}`)),
      message.postponements > 0 && line(note(postponed)),
      failures.count > 0 && lines(failures, failed),
    ),
    el("div", { class: "buttons" }, buttons),
  );
}
