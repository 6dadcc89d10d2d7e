// The last hour, from the records of the nodes: who led, plots of the load, and what happened.

import { $, el, setText, svg, update } from "./dom.js";
import { brief, counted, list, short, size, time } from "./format.js";
import { addressOf, route } from "./route.js";
import { within } from "./story.js";

const SPANS = { 5: "5 min", 15: "15 min", 60: "1 hour" }; // minutes -> label
const SPAN_S_MIN = 60; // the shortest time axis, used while the cluster is new
const TICKS_S = [15, 30, 60, 120, 300, 600, 900, 1200, 1800];
const TICK_PIXELS = 80;
const START_S = 10; // nodes do not all start at once, so none is named as missing in this time
const EVENTS_MAX = 200;
const EVENTS_OPEN = 8; // the number of events shown; older ones are collapsed
const EVENTS_OPEN_MAX = 30;
const FIRST_ELECTION_S = 5; // every node starts without a leader
const BRIEF_S = 0.5; // a shorter time without a leader is normal in a leadership transfer

const stopsWrites = ({ kind }) => ["leaderless", "stalled", "alarm"].includes(kind);
// A higher layer covers a lower one, so a leader that was elected during an alarm cannot hide it.
const layerOf = ({ kind }) => ({ responding: 0, leader: 1, silent: 3 })[kind] ?? 2;
const withUnit = (unit) => (value) => `${short(value)}${unit}`;
const entries = (count) => `${short(count)} ${count === 1 ? "entry" : "entries"}`;
// A plot that `needsAll` shows only a lower bound if the records of a node are missing.
const LATENCY = { text: withUnit(" ms"), least: 5, needsAll: true };
const PLOTS = [
  { name: "changes_per_s", title: "Key changes", text: withUnit(" per s"), least: 10 },
  { name: "requests_per_s", title: "Requests", text: withUnit(" per s"), least: 10, needsAll: true },
  { name: "size_bytes", title: "Size with history", text: size, least: 1024, base: 1024 },
  { name: "request_ms", title: "Request latency", ...LATENCY },
  { name: "sync_ms", title: "Disk sync latency", ...LATENCY },
  { name: "lag_entries", title: "Largest follower lag", text: entries, least: 10 },
];

export class TimeSeries {
  #reply = null;
  #at = 0; // when the reply arrived
  #model = null;
  #pointed = null; // the position of the pointer in a plot, from 0 to 1

  constructor() {
    const point = (event) => {
      const box = event.target.closest(".plot")?.getBoundingClientRect();
      this.#pointed = box ? (event.clientX - box.left) / box.width : null;
      this.draw();
    };
    $("plots").addEventListener("pointermove", point);
    $("plots").addEventListener("pointerleave", point);
    addEventListener("resize", () => this.draw());
  }

  /** The id of the node whose failure made the present leader take over, or null. The records are
   * older than the model, so they count only if they end with the same leadership. */
  formerLeader({ leader, nodes }) {
    const last = this.#reply?.periods.findLast(({ kind }) => kind === "leader");
    const term = nodes.find(({ id }) => id === leader)?.reply.term;
    return (last?.subject === leader && last.term === term && this.#reply.failed_leader) || null;
  }

  show(reply, model) {
    [this.#reply, this.#model, this.#at] = [reply, model, Date.now()];
    const events = eventsOf(reply, model);
    const items = events.map(({ ageS, text, tone }) =>
      el("li", { class: tone }, el("time", {}, time(this.#at - 1000 * ageS)), el("span", {}, text)),
    );
    // The latest outage is never folded away by the events that followed from it.
    const outageAt = events.slice(0, EVENTS_OPEN_MAX).findIndex(({ isOutage }) => isOutage);
    const older = items.splice(Math.max(EVENTS_OPEN, outageAt + 1));
    const summary = el("summary", {}, counted(older.length, "older event"));
    update(
      $("events"),
      el("ol", {}, items.length ? items : el("li", {}, "No events were recorded.")),
      older.length > 0 && el("details", {}, summary, el("ol", {}, older)),
    );
    this.draw();
  }

  draw() {
    const minutes = Object.hasOwn(SPANS, route().minutes) ? route().minutes : "60";
    const link = ([value, text]) => {
      const href = addressOf({ view: "cluster", minutes: value });
      return el("a", { href, "aria-current": value === minutes && "true" }, text);
    };
    update($("spans"), Object.entries(SPANS).map(link));
    if (!this.#reply) return;
    const spanS = Math.max(SPAN_S_MIN, Math.min(60 * minutes, this.#reply.known_s));
    const scale = new Scale(this.#at, spanS);
    const { missing_ages_s: missing, known_s: knownS } = this.#reply;
    const shownS = Math.min(spanS, knownS);
    setText($("since"), `since ${time(this.#at - 1000 * shownS)}`);
    const lost = Object.keys(missing).filter((id) => missing[id] < Math.min(spanS, knownS - START_S));
    const names = list(lost.map((id) => within(this.#model.nameOf(id))));
    const start = knownS < 60 * minutes && `No record is older than ${time(this.#at - 1000 * knownS)}.`;
    const { is_partial: partial, step_s: stepS } = this.#reply;
    const isPartial = partial.slice(-Math.ceil(shownS / stepS)).includes(true);
    const gaps = [
      start,
      names && `Some measurements from ${names} are missing.`,
      isPartial && "Without all measurements, requests and latencies are dotted lower bounds, or have a gap.",
    ];
    setText($("gaps"), gaps.filter(Boolean).join(" "));
    update($("timeline"), this.#bands(scale));
    update(
      $("plots"),
      PLOTS.map((plot) => this.#plot(plot, scale)),
    );
  }

  /** Returns a row for each node, which shows when it led, responded or was silent. The row is
   * hatched where no record shows the node. */
  #bands(scale) {
    const { periods } = this.#reply;
    const band = ({ id, name }) => {
      const own = periods.filter((one) => one.subject === id || stopsWrites(one));
      const shown = own.sort((first, second) => layerOf(first) - layerOf(second));
      const picture = svg("svg", { class: "band" }, scale.boxes(shown));
      return [el("span", {}, name), picture];
    };
    const axis = scale.axis($("timeline").clientWidth - TICK_PIXELS);
    return [this.#model.nodes.map(band), el("span"), axis];
  }

  #plot({ name, title, text, least, base, needsAll }, scale) {
    const { series, is_partial, age_s, step_s, periods } = this.#reply;
    const points = series[name]
      .map((value, at, all) => ({
        value,
        ageS: age_s + step_s * (all.length - 1 - at),
        isBound: needsAll && is_partial[at],
      }))
      .filter(({ ageS }) => ageS <= scale.spanS);
    const top = niceTop(Math.max(least, ...points.map(({ value }) => value ?? 0)), base);
    const pointedS = this.#pointed === null ? null : (1 - this.#pointed) * scale.spanS;
    const chosen = points.find(({ ageS }) => pointedS !== null && ageS < pointedS + step_s / 2);
    const { value, isBound } = chosen ?? points.at(-1) ?? {};
    const only = (isKept) => points.map((one) => (isKept(one) ? one : { value: null }));
    const [exact, bounds] = [only((one) => !one.isBound), only((one) => one.isBound)];
    const { line, area } = paths(exact, scale, top);
    const x = chosen && `${scale.x(chosen.ageS)}%`;
    const view = { viewBox: "0 0 100 100", preserveAspectRatio: "none" };
    return el(
      "figure",
      { id: name },
      el("figcaption", {}, title, chosen && ` at ${time(this.#at - 1000 * chosen.ageS)}`),
      el(
        "p",
        { class: "values" },
        el("strong", {}, value == null ? "–" : `${isBound ? "at least " : ""}${text(value)}`),
        el("small", { title: "Maximum of the axis" }, text(top)),
      ),
      svg(
        "svg",
        { class: "plot", "aria-hidden": "true" },
        svg("g", {}, scale.boxes(periods.filter(stopsWrites))),
        svg(
          "svg",
          view,
          svg("path", { class: "area", d: area }),
          svg("path", { d: line }),
          svg("path", { class: "bound", d: paths(bounds, scale, top).line }),
        ),
        chosen && svg("line", { x1: x, x2: x, y1: 0, y2: "100%" }),
      ),
      scale.axis($("plots").firstChild?.clientWidth ?? 240),
    );
  }
}

/** Converts ages to positions on the time axis, in percent. */
class Scale {
  constructor(nowMs, spanS) {
    this.nowMs = nowMs;
    this.spanS = spanS;
  }

  x(ageS) {
    return Math.max(0, 100 - (100 * ageS) / this.spanS).toFixed(2);
  }

  /** Returns a rectangle for each period. A short one stays visible. */
  boxes(periods) {
    return periods
      .filter(({ end_age_s }) => end_age_s < this.spanS)
      .map(({ kind, begin_age_s, end_age_s }) => {
        const [from, to] = [this.x(begin_age_s), this.x(end_age_s ?? 0)];
        const width = `${Math.max(0.3, to - from)}%`;
        return svg("rect", { class: kind, x: `${from}%`, width, height: "100%" });
      });
  }

  /** Returns the marks for round times of the day. */
  axis(pixels) {
    const fits = (stepS) => (stepS / this.spanS) * pixels >= TICK_PIXELS;
    const stepS = TICKS_S.find(fits) ?? TICKS_S.at(-1);
    const localS = this.nowMs / 1000 - 60 * new Date(this.nowMs).getTimezoneOffset();
    const marks = [];
    for (let ageS = localS % stepS; ageS <= this.spanS; ageS += stepS) {
      const percent = this.x(ageS);
      const x = `${percent}%`;
      const label = time(Math.round(this.nowMs - 1000 * ageS)).slice(0, stepS < 60 ? 8 : 5);
      const fitsLabel = (Math.min(percent, 100 - percent) * pixels) / 100 > 3.5 * label.length;
      marks.push(svg("line", { x1: x, x2: x, y1: 0, y2: 4 }));
      if (fitsLabel) marks.push(svg("text", { x, y: 16 }, label));
    }
    return svg("svg", { class: "axis", "aria-hidden": "true" }, marks);
  }
}

/** Returns the line and the area of a plot. Both have gaps where nothing was measured. */
function paths(points, scale, top) {
  let [line, area] = ["", ""];
  points.forEach(({ value, ageS }, at) => {
    if (value === null) return;
    const x = scale.x(ageS);
    const position = `${x} ${(99 - (98 * value) / top).toFixed(1)}`;
    const [isFirst, isLast] = [-1, 1].map((step) => points[at + step]?.value == null);
    line += `${isFirst ? `M${position}` : ""}L${position}`;
    area += `${isFirst ? `M${x} 100` : ""}L${position}${isLast ? `L${x} 100Z` : ""}`;
  });
  return { line, area };
}

/** Returns the next value of 1, 2, 5, 10, 20 and so on, times a power of `base`. */
function niceTop(value, base = 1000) {
  const unit = base ** Math.floor(Math.log2(value) / Math.log2(base));
  return unit * [1, 2, 5, 10, 20, 50, 100, 200, 500, base].find((step) => step * unit >= value);
}

/** Returns {ageS, text, tone, isOutage} for each change, the newest first. A time or a duration is
 * stated only if records show it; periods.py has the rule. */
function eventsOf({ periods, uptimes_s, known_s }, model) {
  const started = ([id, ageS]) => ({
    ageS,
    text: `${model.isSingle ? "The store" : model.nameOf(id)} started.`,
  });
  const events = Object.entries(uptimes_s).map(started);
  let former = null;
  for (const period of periods) {
    events.push(...(EVENTS[period.kind]?.(period, model, former) ?? []).filter(Boolean));
    if (period.kind === "leader") former = period;
  }
  const recent = events.filter(({ ageS }) => ageS <= known_s).reverse();
  return recent.sort((one, other) => one.ageS - other.ageS).slice(0, EVENTS_MAX);
}

const NO_BEGIN = " No record shows since when.";
const NO_END = " No record shows when that ended.";

function lasted({ begin_age_s: begin, end_age_s: end, is_begin_known, is_end_known }) {
  return `${is_begin_known && is_end_known ? "" : "at least "}${brief(begin - end)}`;
}

const witnessesOf = ({ witnesses }, { nameOf }) => list(witnesses.map((id) => within(nameOf(id))));

/** Returns the events at both ends of a period, given the words for each case. */
function endsOf(period, tone, { began, held, ended }) {
  const { begin_age_s, end_age_s, is_begin_known, is_end_known } = period;
  const time = lasted(period);
  return [
    { ageS: begin_age_s, text: is_begin_known ? `${began}.` : `${held}.${NO_BEGIN}`, tone },
    end_age_s !== null && {
      ageS: end_age_s,
      text: is_end_known ? `${ended} after ${time}.` : `${held} for ${time}.${NO_END}`,
    },
  ];
}

const EVENTS = {
  leader(period, { nameOf, isSingle }, former) {
    const { subject, term, begin_age_s: ageS, is_begin_known, predecessor } = period;
    if (isSingle || term === former?.term) return [];
    let verb = is_begin_known ? "became the leader" : "was already the leader";
    if (is_begin_known && predecessor && predecessor !== subject)
      verb = `took over from ${within(nameOf(predecessor))}`;
    return [{ ageS, text: `${nameOf(subject)} ${verb} in term ${term}.` }];
  },
  leaderless(period, model, former) {
    const { begin_age_s: ageS, end_age_s: end, is_begin_known } = period;
    if (end !== null && ageS - end < (former ? BRIEF_S : FIRST_ELECTION_S)) return [];
    const witnesses = witnessesOf(period, model);
    const [now, past] = model.isSingle
      ? ["The store is not ready", "The store did not respond"]
      : ["The cluster has no leader", "The cluster had no leader"];
    let text = end === null ? now : `${past} for ${lasted(period)}`;
    text += witnesses ? `, as far as ${witnesses} could tell. Other records are missing.` : ".";
    text += is_begin_known ? "" : NO_BEGIN;
    return [{ ageS, text, tone: end === null ? "bad" : "warn", isOutage: true }];
  },
  silent(period, model) {
    if (model.isSingle) return [];
    const [name, others] = [model.nameOf(period.subject), witnessesOf(period, model)];
    return endsOf(period, "warn", {
      began: `${name} stopped responding to ${others || "the other nodes"}`,
      held: `${name} was not responding to ${others || "the other nodes"}`,
      ended: `${name} responded again`,
    });
  },
  // A stall is reported only after a grace period, so it began before its record.
  stalled: (period) =>
    endsOf({ ...period, is_begin_known: false }, "bad", {
      held: "Writes were stalled",
      ended: "Writes resumed",
    }),
  alarm: (period) =>
    endsOf(period, "bad", {
      began: `The alarm ${period.subject} was raised. Writes are refused`,
      held: `The alarm ${period.subject} was active`,
      ended: `The alarm ${period.subject} was cleared`,
    }),
};
