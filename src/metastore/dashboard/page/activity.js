// The view "Activity": the locks, leaders, jobs, queues and leases of programs.

import { $, el, oneLine, update } from "./dom.js";
import { brief, counted, duration, keyBase64, keyText, number } from "./format.js";
import { denial } from "./keys.js";
import { Poll } from "./poll.js";
import { addressOf, addressOfKey, followInput, route } from "./route.js";

const LINES_OPEN = 3; // of a list in a cell; the others are folded

export class Activity {
  #poll;

  constructor(gateways, session) {
    this.#poll = new Poll({
      element: $("lists"),
      notice: $("activity-notice"),
      read: () => gateways.ask("/dashboard/api/activity", { prefix: keyBase64(route().prefix) }),
      show: (reply) => update($("lists"), listsOf(reply)),
      refused: (error) =>
        update($("lists"), error.isDenied && denial("activity", session.prefixes)),
    });
    followInput($("names"), "activity");
  }

  start() {
    if (document.activeElement !== $("names")) $("names").value = route().prefix;
    this.#poll.start();
  }

  stop() {
    this.#poll.stop();
  }
}

function listsOf({ locks, leaders, jobs, queues, leases, searched_keys }) {
  const limit = `Only the first ${number(searched_keys)} keys were searched, so the lists may be`;
  const partial = searched_keys ? `${limit} incomplete. Enter a prefix to search other keys.` : "";
  return [
    el("p", { class: "notice" }, partial),
    section("Locks", locks, ["Name", "Held by", "Waiting"], lockRow),
    section("Leaders", leaders, ["Election", "Leader", "Waiting"], lockRow),
    section("Jobs", jobs, ["Name", "Process", "Waiting", "Last result"], jobRow),
    section("Queues", queues, ["Name", "Taken", "Dead messages"], queueRow),
    section("Leases", leases, ["Lease", "Held by", "Keys"], leaseRow),
  ];
}

function section(title, { count, rows }, headings, cellsOf) {
  const cell = (content, at) =>
    at
      ? el("td", { role: "cell", "data-label": headings[at] }, content)
      : el("th", { role: "rowheader" }, content);
  const row = (cells) => el("tr", { role: "row" }, cells);
  const head = row(headings.map((text) => el("th", { role: "columnheader" }, text)));
  const body = rows.map((one) => row(cellsOf(one).map(cell)));
  const rest = `The first ${rows.length} are shown. Enter a prefix to see others.`;
  return el(
    "section",
    { id: title.toLowerCase(), "aria-label": title },
    el("h2", {}, title, " ", el("small", {}, count ? number(count) : "none")),
    count > 0 && el("table", { role: "table" }, el("thead", {}, head), el("tbody", {}, body)),
    count > rows.length && el("p", { class: "quiet" }, rest),
  );
}

// The parts of a row

const line = (...content) => el("div", { class: "line" }, content);
const note = (text, tone) => el("small", { class: tone }, text);
const linkTo = (href, text) => el("a", { href, class: "name" }, oneLine(text));
const folderLink = (prefix, text) => linkTo(addressOf({ view: "keys", prefix }), text);
const who = ({ host, pid, lease }) => oneLine(host === null ? `lease ${lease}` : `${host}:${pid}`);
// The clock of another machine can be ahead.
const age = (seconds) => duration(Math.max(0, seconds));
const participant = (one) => line(who(one), one.since !== null && note(`for ${age(one.since)}`));

/** Returns the lines of a list, of which only the first ones are open. */
function lines({ count, rows }, lineOf) {
  if (!count) return el("span", { class: "none" }, "–");
  const all = rows.map(lineOf);
  if (count <= LINES_OPEN + 1) return all;
  const rest = count > rows.length && note(`and ${number(count - rows.length)} more`);
  const summary = el("summary", {}, `${number(count - LINES_OPEN)} more`);
  return [all.slice(0, LINES_OPEN), el("details", {}, summary, all.slice(LINES_OPEN), rest)];
}

// The rows

function lockRow({ name, kind, holders, waiters }) {
  const text = keyText(name);
  const kinds = { semaphore: "semaphore", barrier: "barrier", etcd: "of an etcd client" };
  const title = [folderLink(`${text}/`, text), Object.hasOwn(kinds, kind) && note(kinds[kind])];
  return [title, lines(holders, participant), lines(waiters, participant)];
}

function jobRow(job) {
  const [namespace, name] = [keyText(job.namespace), keyText(job.name)];
  const key = `${namespace}_jobs/${job.schedule === "once" ? "once" : "every"}/${name}`;
  const { state, leader, current_run: run, last_run: last, next_tick: dueS } = job;
  const isLate = !run && dueS >= 2;
  const next = isLate ? `${age(dueS)} overdue` : `next in ${age(-dueS)}`;
  const plan = run ? ` for ${age(run.started)}` : dueS === null ? "" : `, ${next}`;
  return [
    [linkTo(addressOfKey(key), namespace + name), note(job.schedule)],
    [leader && line(who(leader)), note(state + plan, (isLate || state === "stopped") && "warn")],
    lines(job.waiters, (one) => line(who(one))),
    last ? resultOf(last) : lines({}),
  ];
}

function resultOf({ outcome, started, duration_s, error }) {
  const took = duration_s === null ? "" : `, took ${brief(duration_s)}`;
  const word = el("span", { class: outcome !== "ok" && "bad" }, outcome);
  return [line(word, note(`${age(started)} ago${took}`)), error && reason(error)];
}

const reason = (text) => el("small", { class: "reason", title: text }, text);

function queueRow({ name, waiting_count, claim_count, dead_count, claims, dead_messages }) {
  const text = keyText(name);
  const idOf = (key) => key.replace(/^.*\/0*/, "#");
  const messageLink = (key) => el("a", { href: addressOfKey(key), class: "id" }, idOf(key));
  const claim = (one) =>
    line(messageLink(keyText(one.key)), one.is_delayed ? note("waits for a retry") : who(one));
  const dead = ({ key, value, attempts, reason: why }) => [
    line(messageLink(keyText(key)), el("span", { class: "text" }, keyText(value))),
    reason(`${counted(attempts, "attempt")}: ${why}`),
  ];
  const all = addressOf({ view: "keys", prefix: `${text}/#dead/` });
  return [
    [folderLink(`${text}/`, text), note(`${counted(waiting_count, "message")} waiting`)],
    lines({ ...claims, count: claim_count }, claim),
    [
      dead_count > 0 && line(el("a", { href: all, class: "bad" }, counted(dead_count, "dead message"))),
      lines({ ...dead_messages, count: dead_count }, dead),
    ],
  ];
}

function leaseRow(lease) {
  // The entry of a lock ends with the id of its lease, and with a label that is shown above.
  const keyLink = (key) =>
    linkTo(addressOfKey(key), key.replace(new RegExp(`/${lease.lease}(-[^/]*)?$`), "/…"));
  const left = `${duration(lease.ttl_s)} of ${duration(lease.granted_ttl_s)} left`;
  return [
    [el("span", { class: "name" }, oneLine(lease.lease)), note(left)],
    lease.host === null ? lines({}) : line(who(lease)),
    lines(lease.keys, (key) => line(keyLink(keyText(key)))),
  ];
}
