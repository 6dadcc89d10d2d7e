// The view "Jobs & queues": the findings, the jobs and the queues, and the actions on them.
// The page does not judge them. The findings are those of `metastore jobs` and `metastore queues`.

import { act } from "./actions.js";
import { $, el, update, withCode } from "./dom.js";
import { counted, keyBase64, keyText, list, sentence } from "./format.js";
import { JOB_HEADINGS, jobRow } from "./job_row.js";
import { NO_SELECTION, readSelected } from "./messages.js";
import { Poll } from "./poll.js";
import { QUEUE_HEADINGS, queueRow } from "./queue_row.js";
import { addressOf, followInput, route } from "./route.js";
import { adviceOf, findingText, lines, linkTo, section } from "./rows.js";
import { spaceFindingOf } from "./space.js";

const BADGE_INTERVAL_MS = 10_000;

const isShown = () => route().view === "jobs";

export class Jobs {
  #gateways;
  #poll;
  // The badge counts all namespaces, so it has its own poll unless the view shows all of them.
  #badgePoll;
  #isBadgePolled = false;
  #parameters = { prefix: "" }; // the parameters of the view when it was last shown
  #unrevealed = ""; // selects what the next reply must scroll into view
  #reply = null;
  #standstill = ""; // why the cluster lets no work flow

  /** `onProblems(text)` gets a summary of the findings, or "" if there are none. */
  constructor(gateways, onProblems) {
    this.#gateways = gateways;
    this.#badgePoll = new Poll({
      element: $("problems"),
      read: () => this.#read({ prefix: "" }),
      show: (reply) => onProblems(problemsOf(reply)),
      refused: () => onProblems(""),
      intervalMsMin: () => BADGE_INTERVAL_MS,
    });
    this.#poll = new Poll({
      element: $("jobs-lists"),
      notice: $("jobs-notice"),
      read: () => this.#read(this.#parameters),
      show: (reply) => {
        this.#reply = reply;
        update($("jobs-lists"), viewOf(reply, this.#parameters, this.#standstill));
        if (!this.#isBadgePolled) onProblems(problemsOf(reply));
        queueMicrotask(() => this.#reveal()); // later, because an update keeps the rows in place
      },
      refused: (error) => {
        this.#reply = null;
        update($("jobs-lists"), error.isDenied && denialOf(this.#parameters));
        if (!this.#isBadgePolled) onProblems("");
      },
      onMark: (isStale) => this.#isBadgePolled || $("problems").classList.toggle("stale", isStale),
    });
    followInput($("namespace"), "jobs");
    $("jobs-lists").addEventListener("click", ({ target }) => {
      if (target.dataset.request) act(gateways, target, () => this.#refresh());
    });
    $("jobs-lists").addEventListener("submit", (event) => this.#onFind(event));
  }

  /** Unlike the other views, this one is also started while it is not shown, for its badge. */
  start() {
    const needsBadgePoll = !isShown() || route().prefix !== "";
    if (!needsBadgePoll) this.#badgePoll.stop();
    else if (!this.#isBadgePolled) this.#badgePoll.start();
    this.#isBadgePolled = needsBadgePoll;
    if (!isShown()) return this.#poll.stop();
    this.#unrevealed = targetOf(this.#parameters, route());
    this.#parameters = route();
    if (document.activeElement !== $("namespace")) $("namespace").value = route().prefix;
    this.#poll.start();
  }

  stop() {
    this.#isBadgePolled = false;
    this.#badgePoll.stop();
    this.#poll.stop();
  }

  /** "No problems" is false while the cluster refuses writes, whatever the jobs look like. */
  follow(overview) {
    this.#standstill = standstillOf(overview);
    const story = this.#reply && $("jobs-story");
    if (story) update(story, storyOf(this.#reply, this.#parameters, this.#standstill));
  }

  #refresh() {
    this.stop();
    this.start();
  }

  #reveal() {
    if (this.#unrevealed) $("jobs").querySelector(this.#unrevealed)?.scrollIntoView({ block: "nearest" });
    this.#unrevealed = "";
  }

  async #read(parameters) {
    const { prefix, page = "0", open = "" } = parameters;
    const body = { prefix: keyBase64(prefix), page, opened: keyBase64(open) };
    const reply = await this.#gateways.ask("/dashboard/api/jobs", body);
    const opened = reply.queues.rows.find((queue) => keyText(queue.key) === open);
    const selected = opened && (await readSelected(this.#gateways, opened, parameters));
    return { ...reply, selected };
  }

  #onFind(event) {
    event.preventDefault();
    const message = event.target.elements.message.value.trim();
    location.assign(addressOf({ ...this.#parameters, group: "", headers: "", message }));
  }
}

/** Returns a selector for the beginning of what a link has opened, or "". */
function targetOf(before, after) {
  const differs = (name) => (before[name] ?? "") !== (after[name] ?? "");
  if (differs("open") && after.open) return ".opened";
  if (differs("page")) return "#jobs-story";
  return ["state", "start", "message", "group"].some(differs) ? ".opened .message-bar" : "";
}

function standstillOf(overview) {
  if (spaceFindingOf(overview)?.severity === "error") return "The full store refuses new work";
  return overview.health === "unavailable" ? "No work flows, because the store accepts no writes" : "";
}

function denialOf({ prefix }) {
  const where = prefix && ` in the namespace ${prefix}`;
  const all = el("a", { href: addressOf({ view: "jobs" }) }, "Show all that you can read");
  const text = `You do not have permission to read jobs or queues${where}.`;
  return el("div", { class: "denial" }, text, prefix !== "" && all);
}

/** Returns "2 jobs and 1 queue", given the name of a count. */
function subjects({ jobs, queues, locks }, count) {
  const parts = Object.entries({ job: jobs[count], queue: queues[count], lock: locks[count] });
  return list(parts.filter(([, found]) => found).map(([noun, found]) => counted(found, noun)));
}

function problemsOf(reply) {
  const { jobs, queues, locks } = reply;
  const count = jobs.problem_count + queues.problem_count + locks.problem_count;
  if (!count) return "";
  return `${subjects(reply, "problem_count")} ${count === 1 ? "needs" : "need"} attention`;
}

function viewOf(reply, parameters, standstill) {
  const { jobs, queues, findings, omissions, has_next_page } = reply;
  const at = (changes) => addressOf({ ...parameters, view: "jobs", ...changes });
  const selection = { parameters, reply: reply.selected, at };
  const rowsBy = (rowOf) => (row) => {
    const [key, name] = [keyText(row.key), keyText(row.namespace) + keyText(row.name)];
    const isOpen = key === parameters.open;
    const href = at({ ...NO_SELECTION, open: isOpen ? "" : key });
    const title = linkTo(href, name);
    title.setAttribute("aria-expanded", isOpen);
    return rowOf(row, { title, href, isOpen, selection });
  };
  const finding = ({ subject, namespace, name, key, text, advice }) => {
    const href =
      subject === "lock"
        ? addressOf({ view: "locks", prefix: keyText(namespace) + keyText(name) })
        : at({ ...NO_SELECTION, open: keyText(key) });
    const link = el("a", { href }, findingText(text));
    return el("p", { class: "finding" }, link, " ", adviceOf(advice));
  };
  const page = Number(parameters.page ?? 0);
  const pageLink = (text, to) =>
    el("a", { class: "plain", href: at({ page: to, open: "" }) }, text);
  return [
    el("div", { id: "jobs-story" }, storyOf(reply, parameters, standstill)),
    el(
      "p",
      { class: "notice" },
      omissions.map((text) => [withCode(sentence(text)), " "]),
    ),
    el("div", { id: "jobs-findings" }, findings.count > 0 && lines(findings, finding)),
    section("Jobs", jobs, JOB_HEADINGS, rowsBy(jobRow)),
    section("Queues", queues, QUEUE_HEADINGS, rowsBy(queueRow)),
    el(
      "div",
      { class: "buttons pages" },
      page > 0 && pageLink("Previous page", page - 1),
      has_next_page && pageLink("Next page", page + 1),
    ),
  ];
}

function storyOf(reply, { prefix }, standstill) {
  const [problems, all] = [problemsOf(reply), subjects(reply, "count")];
  const isComplete = !reply.is_restricted && !reply.omissions.length;
  const nothing = isComplete ? "There are no jobs or queues" : "No jobs or queues were found";
  const count = reply.stuck_count;
  const stuck = count > 0 && `${counted(count, "queue")} ${count === 1 ? "has" : "have"} a stuck group`;
  const [headline, ...others] = [standstill, problems, stuck].filter(Boolean);
  const isFine = !headline && all && !reply.omissions.length;
  const tone = standstill ? "bad" : headline ? "warn" : isFine ? "good" : "";
  const remarks = [
    ...others.map(sentence),
    prefix && `This view shows only the namespace ${prefix}.`,
    reply.is_restricted && "You see only what you have permission to read.",
    !all &&
      isComplete &&
      "Jobs and queues appear when an application calls every(), once() or consume(), or adds a message.",
  ];
  const detail = remarks.filter(Boolean).join(" ");
  return el(
    "div",
    { class: `story ${tone}`, role: "status" },
    el("p", { class: "headline" }, `${headline ?? (all ? `No problems in ${all}` : nothing)}.`),
    el("p", { class: "detail" }, detail),
  );
}
