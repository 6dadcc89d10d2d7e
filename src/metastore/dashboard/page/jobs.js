// The view "Jobs & queues": the findings, the jobs and the queues, and the actions on them.
// The page does not judge them. The findings are those of `metastore jobs` and `metastore queues`.

import { confirmed } from "./dialogs.js";
import { $, el, setText, update } from "./dom.js";
import { counted, keyBase64, keyText, list, sentence } from "./format.js";
import { reasonOf } from "./gateway.js";
import { JOB_HEADINGS, jobRow } from "./job_row.js";
import { denial } from "./keys.js";
import { NO_SELECTION, readSelected } from "./messages.js";
import { Poll } from "./poll.js";
import { QUEUE_HEADINGS, queueRow } from "./queue_row.js";
import { addressOf, followInput, route } from "./route.js";
import { lines, linkTo, section } from "./rows.js";

const HIDDEN_INTERVAL_MS = 10_000; // poll slowly while this view is hidden, to update its badge

const isShown = () => route().view === "jobs";

export class Jobs {
  #gateways;
  #poll;
  #parameters = { prefix: "" }; // the parameters of the view when it was last shown
  #isStarted = false;
  #isRevealed = true; // whether the opened row was scrolled into view

  /** `onProblems(text)` gets a summary of the findings, or "" if there are none. */
  constructor(gateways, session, onProblems) {
    this.#gateways = gateways;
    this.#poll = new Poll({
      element: $("jobs-lists"),
      notice: $("jobs-notice"),
      read: () => this.#read(this.#parameters),
      show: (reply) => {
        update($("jobs-lists"), viewOf(reply, this.#parameters));
        onProblems(problemsOf(reply));
        if (!this.#isRevealed)
          $("jobs").querySelector(".opened")?.scrollIntoView({ block: "nearest" });
        this.#isRevealed = true;
      },
      refused: (error) => {
        update($("jobs-lists"), error.isDenied && denial("jobs", session.prefixes));
        onProblems("");
      },
      intervalMsMin: () => (isShown() ? 0 : HIDDEN_INTERVAL_MS),
      onMark: (isStale) => $("problems").classList.toggle("stale", isStale),
    });
    followInput($("namespace"), "jobs");
    $("jobs-lists").addEventListener("click", (event) => this.#onClick(event));
    $("jobs-lists").addEventListener("submit", (event) => this.#onFind(event));
  }

  /** Unlike the other views, this one also runs while it is not shown. */
  start() {
    if (isShown()) {
      this.#isRevealed = route().open === this.#parameters.open;
      this.#parameters = route();
      if (document.activeElement !== $("namespace")) $("namespace").value = route().prefix;
    }
    setText($("jobs-error"), "");
    if (isShown() || !this.#isStarted) this.#poll.start();
    this.#isStarted = true;
  }

  stop() {
    this.#isStarted = false;
    this.#poll.stop();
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
    location.assign(addressOf({ ...this.#parameters, message }));
  }

  async #onClick({ target }) {
    if (!target.dataset.request) return;
    const request = JSON.parse(target.dataset.request);
    const perform = async () => {
      await this.#gateways.write(`/dashboard/api/${request.kind ? "job" : "queue"}`, request);
      this.start();
    };
    const question = questionOf(request);
    if (question) return confirmed({ ...question, perform });
    target.disabled = true;
    await perform().catch((error) => setText($("jobs-error"), reasonOf(error)));
    target.disabled = false;
  }
}

/** Returns the confirmation for an action that loses something, or undefined. */
function questionOf({ action, namespace, name, kind, id }) {
  const shown = keyText(namespace) + keyText(name);
  const again = kind === "once" ? " The job will run again when an application calls it." : "";
  return {
    remove: {
      title: `Remove the job ${shown}?`,
      text: `This deletes its record and its recent runs.${again}`,
      action: "Remove the job",
    },
    cancel: {
      title: `Delete the message ${id} of ${shown}?`,
      text: "This permanently deletes the message, so that it is never delivered again.",
      action: "Delete the message",
    },
    discard: {
      title: id
        ? `Discard the message ${id} of ${shown}?`
        : `Discard all dead letters of ${shown}?`,
      text: id
        ? "This permanently deletes the message."
        : "This permanently deletes them, including any that are not shown here.",
      action: id ? "Discard the message" : "Discard the messages",
    },
  }[action];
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

function viewOf(reply, parameters) {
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
    const link = el("a", { href }, sentence(text));
    return el("p", { class: "finding" }, link, " ", el("small", {}, sentence(advice)));
  };
  const page = Number(parameters.page ?? 0);
  const pageLink = (text, to) =>
    el("a", { class: "plain", href: at({ page: to, open: "" }) }, text);
  return [
    storyOf(reply),
    el(
      "p",
      { class: "notice" },
      omissions.map((text) => [sentence(text), " "]),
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

function storyOf(reply) {
  const [problems, all] = [problemsOf(reply), subjects(reply, "count")];
  const headline =
    problems || (all ? `No problems in ${all}` : "There are no jobs or queues");
  const tone = problems ? "warn" : all && !reply.omissions.length ? "good" : "";
  const detail = all
    ? ""
    : "They appear when an application calls every(), once() or consume(), or adds a message.";
  return el(
    "div",
    { class: `story ${tone}`, role: "status" },
    el("p", { class: "headline" }, `${headline}.`),
    el("p", { class: "detail" }, detail),
  );
}
