// Repeats a request while its view is visible, and dims the view when its data are not current.

import { steadily } from "./clicks.js";
import { update, withCode } from "./dom.js";
import { time } from "./format.js";
import { Refused, otherPagesOf, outageOf, reasonOf } from "./gateway.js";

const LATE_MS = 4000; // a view is marked as stale if a reply is this late
const INTERVAL_MS_MAX = 30_000;
// The interval is a multiple of the request's duration, so a page cannot overload a large store.
const INTERVAL_FACTOR = 10;

export class Poll {
  /** Is called with the error if the page has no valid token. */
  static onSignedOut = () => {};

  #options;
  #run = 0; // replies to the requests of an earlier run are dropped
  #timers = [];
  #shownAt = 0;
  #outage = null; // the error of the last request, if a later one may succeed

  /** `read()` returns a reply, and `show(reply)` shows it in `element`. `refused(error)` removes the
   * data after a lasting refusal. `notice` is the element that explains why data are dimmed.
   * `intervalMs()` replaces the interval that depends on the duration of the request, and
   * `intervalMsMin()` is a lower limit for it. */
  constructor(options) {
    this.#options = options;
  }

  /** Asks at once, and then regularly. */
  start() {
    this.stop();
    if (this.#shownAt && Date.now() - this.#shownAt > LATE_MS)
      steadily(() => this.#mark(true, ""));
    this.#ask(this.#run);
  }

  stop() {
    this.#run++;
    this.#timers.splice(0).forEach(clearTimeout);
  }

  async #ask(run) {
    const { read, intervalMs, intervalMsMin } = this.#options;
    const began = Date.now();
    const late = setTimeout(steadily, LATE_MS, () => this.#dim());
    this.#timers = [late];
    const { reply, error } = await read().then(
      (reply) => ({ reply }),
      (error) => ({ error }),
    );
    clearTimeout(late);
    if (run !== this.#run) return;
    if (error?.isUnauthenticated) return Poll.onSignedOut(error);
    const tookMs = reply && reply.is_current !== false ? Date.now() - began : 0;
    const leastMs = Math.max(2000, intervalMsMin?.() ?? 0);
    const restMs = Math.min(INTERVAL_MS_MAX, Math.max(leastMs, INTERVAL_FACTOR * tookMs));
    this.#timers = [setTimeout(() => this.#ask(run), intervalMs?.(reply) ?? restMs)];
    this.#outage = null;
    steadily(() => (error ? this.#fail(error) : this.#show(reply)));
  }

  #show(reply) {
    this.#shownAt = Date.now();
    const isOld = reply.is_current === false;
    this.#mark(isOld, isOld ? "No leader has confirmed this data, so it may be outdated." : "");
    this.#options.show(reply);
  }

  #fail(error) {
    if (error instanceof Refused && !error.isTemporary) {
      this.#shownAt = 0;
      this.#mark(false, error.isDenied ? "" : reasonOf(error));
      this.#options.refused?.(error);
    } else {
      this.#outage = error;
      this.#dim();
    }
  }

  #dim() {
    const reason = this.#outage ? outageOf(this.#outage) : "The reply is late.";
    this.#mark(
      true,
      this.#shownAt ? `${reason} Last updated at ${time(this.#shownAt)}.` : reason,
      otherPagesOf(this.#outage),
    );
  }

  #mark(isStale, text, links = []) {
    const { element, notice, onMark } = this.#options;
    element.classList.toggle("stale", isStale);
    if (notice) update(notice, text !== "" && withCode(text), links);
    onMark?.(isStale);
  }
}
