// The notice above all views while the store is full or nearly so. It names what fills the store,
// as `metastore doctor` does.

import { steadily } from "./clicks.js";
import { $, el, update } from "./dom.js";
import { keyText } from "./format.js";
import { Poll } from "./poll.js";
import { addressOf } from "./route.js";
import { adviceOf, findingText, note } from "./rows.js";

const INTERVAL_MS_MIN = 5000;

/** Returns the finding of an overview that says that the store is full or nearly so, if any. */
export const spaceFindingOf = ({ findings }) => findings.find(({ rule }) => rule === "store_full");

export class Space {
  #poll;
  #finding;
  #reply = null; // null until the store has been measured

  constructor(gateways) {
    this.#poll = new Poll({
      element: $("space"),
      read: () => gateways.ask("/dashboard/api/space"),
      show: (reply) => this.#show(reply),
      refused: () => this.#show({ uses: [], is_restricted: true }),
      intervalMsMin: () => INTERVAL_MS_MIN,
    });
  }

  /** Measuring reads many keys, so it runs only while the overview has a finding about space. */
  follow(overview) {
    const [before, finding] = [this.#finding, spaceFindingOf(overview)];
    this.#finding = finding;
    if (!finding) this.#poll.stop();
    else if (!before) this.#poll.start();
    this.#show(finding ? this.#reply : null);
  }

  /** The next overview starts it again. */
  stop() {
    steadily(() => this.follow({ findings: [] }));
  }

  #show(reply) {
    this.#reply = reply;
    const finding = this.#finding;
    $("space").classList.toggle("bad", finding?.severity === "error");
    update($("space"), Boolean(finding) && noticeOf(finding, reply));
  }
}

function noticeOf({ severity, text, advice }, reply) {
  const title = severity === "error" ? "The store is full." : "The store is nearly full.";
  const remarks = [
    !reply && "Measuring what fills it …",
    reply?.is_partial && "There are too many prefixes to measure all of them.",
    reply?.is_restricted && "Only the keys that you may read are measured.",
  ].filter(Boolean);
  // The Cluster view has the finding itself, so style.css hides it there.
  const cause = el("span", { class: "cause" }, findingText(text.replace(/^NOSPACE: /, "")), adviceOf(advice));
  return [
    el("p", { class: "finding" }, el("strong", {}, title), " ", cause),
    reply?.uses.map(useOf),
    remarks.length > 0 && note(remarks.join(" ")),
  ];
}

function useOf({ text, advice, prefix, is_queue: isQueue, may_open: mayOpen }) {
  const key = keyText(prefix);
  const href = addressOf(isQueue ? { view: "jobs", open: key } : { view: "keys", prefix: key });
  const title = mayOpen ? el("a", { href }, findingText(text)) : findingText(text);
  return el("p", { class: "finding", "data-key": prefix }, title, adviceOf(advice));
}
