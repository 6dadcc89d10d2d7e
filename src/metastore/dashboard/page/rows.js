// The tables of the views "Jobs" and "Locks", and the parts of their rows.

import { el, oneLine } from "./dom.js";
import { duration, number } from "./format.js";

const LINES_OPEN = 3; // lines shown of a list in a table cell; the rest are collapsed

/** Returns a titled table. `rowOf(row)` returns {cells}, and for an opened row also `details`.
 * With `isCollapsed`, the table appears only when the user selects the title. */
export function section(title, { count, rows }, headings, rowOf, { isCollapsed = false } = {}) {
  const cell = (content, at) =>
    at
      ? el("td", { role: "cell", "data-label": headings[at] }, content)
      : el("th", { role: "rowheader" }, content);
  const heading = (text) =>
    el("th", { role: "columnheader", "aria-label": text || "Actions" }, text);
  const group = ({ cells, details }) =>
    el(
      "tbody",
      { class: Boolean(details) && "opened" },
      el("tr", { role: "row" }, cells.map(cell)),
      details && el("tr", { class: "details" }, el("td", { colspan: cells.length }, details)),
    );
  const head = el("thead", {}, el("tr", { role: "row" }, headings.map(heading)));
  const total = count > rows.length ? `${rows.length} of ${number(count)}` : number(count);
  const caption = el("h2", {}, title, " ", el("small", {}, count ? total : "none"));
  const table = rows.length > 0 && el("table", { role: "table" }, head, rows.map(rowOf).map(group));
  return el(
    "section",
    { id: `list-of-${title.toLowerCase()}`, "aria-label": title },
    isCollapsed && table ? el("details", {}, el("summary", {}, caption), table) : [caption, table],
  );
}

export const line = (...content) => el("div", { class: "line" }, content);
export const note = (text, tone) => el("small", { class: tone }, text);
export const none = () => el("span", { class: "none" }, "–");
export const linkTo = (href, text) => el("a", { href, class: "name" }, oneLine(text));
export const processOf = ({ host, pid, lease }) =>
  host === null ? `lease ${lease}` : `${host}:${pid}`;
// The clock of another machine can be ahead.
export const age = (seconds) => duration(Math.max(0, seconds));

/** Returns the lines of a list, of which only the first ones are open. */
export function lines({ count, rows }, lineOf) {
  if (!count) return none();
  const all = rows.map(lineOf);
  if (count <= LINES_OPEN + 1) return all;
  const rest = count > rows.length && note(`and ${number(count - rows.length)} more`);
  const summary = el("summary", {}, `${number(count - LINES_OPEN)} more`);
  return [all.slice(0, LINES_OPEN), el("details", {}, summary, all.slice(LINES_OPEN), rest)];
}

/** Returns a button for an action on a job or a queue. jobs.js handles the click. */
export function actionButton(text, action, { namespace, name, kind, may_write }, id) {
  const request = JSON.stringify({ action, namespace, name, kind, id });
  return may_write && el("button", { class: "plain", "data-request": request }, text);
}

/** Returns a failure. Its traceback, if it has one, is folded unless `isOpen` is true. */
export function failure(title, facts, traceback, isOpen) {
  const summary = [el("span", { class: "bad" }, title), " ", note(facts)];
  if (!traceback) return el("p", { class: "failure" }, summary);
  const block = el("pre", { tabindex: 0 }, traceback);
  if (isOpen) return el("div", { class: "failure" }, el("p", {}, summary), block);
  return el("details", { class: "failure" }, el("summary", {}, summary), block);
}
