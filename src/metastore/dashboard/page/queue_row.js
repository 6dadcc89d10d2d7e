// One queue: the numbers of its messages, its consumers, and the messages that have failed.

import { el, oneLine } from "./dom.js";
import { counted, keyText, number } from "./format.js";
import { actionButton, age, failure, line, lines, none, note, processOf } from "./rows.js";

export const QUEUE_HEADINGS = ["Name", "Consumers", "Ready", "Delayed", "Taken", "Dead", ""];

export function queueRow(queue, { title, href, isOpen }) {
  const { dead_count: dead, waiting_since: waitedS, consumers } = queue;
  const count = (value) => el("span", { class: value ? "count" : "count zero" }, number(value));
  const isOld = queue.rules.includes("queue_backlog");
  const consumer = (one) =>
    line(oneLine(processOf(one)), note(`${number(one.concurrency)} at a time`));
  const buttons = dead > 0 && [
    actionButton("Requeue dead", "requeue", queue),
    actionButton("Discard dead", "discard", queue),
  ];
  const called = consumers.rows[0]?.function ?? "";
  const cells = [
    [title, el("small", { title: called }, called.replace(/^.*[.:]/, ""))],
    consumers.count ? lines(consumers, consumer) : none(),
    [count(queue.ready_count), waitedS >= 1 && note(`oldest ${age(waitedS)}`, isOld && "warn")],
    count(queue.delayed_count),
    count(queue.taken_count),
    dead ? el("a", { class: "count bad", href }, number(dead)) : count(0),
    el("div", { class: "buttons" }, buttons),
  ];
  return { cells, details: isOpen && detailsOf(queue) };
}

function detailsOf(queue) {
  const { dead_messages: dead, retried_messages: retried } = queue;
  if (!dead.count && !retried.count) return note("None of the first messages has failed.");
  const buttons = ({ id }) => [
    actionButton("Requeue", "requeue", queue, id),
    actionButton("Discard", "discard", queue, id),
  ];
  const part = queue.dead_count > dead.count ? `, the first ${dead.count}` : "";
  return [
    dead.count > 0 && el("h3", {}, `Dead messages${part}`),
    dead.rows.map((one) => messageOf(one, buttons(one))),
    retried.count > 0 && el("h3", {}, "Messages that will be tried again"),
    retried.rows.map((one) => messageOf(one, [])),
  ];
}

function messageOf({ id, body, attempts, failures }, buttons) {
  const failed = (one) => {
    const where = one.host ? ` on ${processOf(one)}` : "";
    const when = one.time === null ? "" : `, ${age(one.time)} ago`;
    return failure(one.reason, `attempt ${one.attempt}${when}${where}`, one.traceback, false);
  };
  const text = el("span", { class: "text", title: keyText(body) }, keyText(body));
  return el(
    "div",
    { class: "message" },
    el(
      "div",
      {},
      line(text, note(`id ${id}, ${counted(attempts, "attempt")}`)),
      failures.count > 0 && lines(failures, failed),
    ),
    el("div", { class: "buttons" }, buttons),
  );
}
