// The tables of the views "Jobs" and "Locks", and the parts of their rows.

import { el, oneLine, withCode } from "./dom.js";
import { duration, number, outsideEmoji, sentence } from "./format.js";

const LINES_OPEN = 3; // lines shown of a list in a table cell; the rest are collapsed

/** Returns the attributes of a part of a list, which can get the focus when a button has gone. */
export const part = (key) => ({ "data-key": key, tabindex: -1 });

/** Returns a titled table. `rowOf(row)` returns {key, cells}, and for an opened row also `details`.
 * With `isCollapsed`, the table appears only when the user selects the title. */
export function section(title, { count, rows }, headings, rowOf, { isCollapsed = false } = {}) {
  const cell = (content, at) =>
    at
      ? el("td", { role: "cell", "data-label": headings[at] }, content)
      : el("th", { role: "rowheader" }, content);
  const heading = (text) =>
    el("th", { role: "columnheader", "aria-label": text || "Actions" }, text);
  const group = ({ key, cells, details }) =>
    el(
      "tbody",
      { ...part(key), class: Boolean(details) && "opened" },
      el("tr", { role: "row" }, cells.map(cell)),
      details && el("tr", { class: "details" }, el("td", { colspan: cells.length }, details)),
    );
  const head = el("thead", {}, el("tr", { role: "row" }, headings.map(heading)));
  const total = count > rows.length ? `${rows.length} of ${number(count)}` : number(count);
  const caption = el("h2", {}, title, " ", el("small", {}, count ? total : "none"));
  const table = rows.length > 0 && el("table", { role: "table" }, head, rows.map(rowOf).map(group));
  return el(
    "section",
    { ...part(title), id: `list-of-${title.toLowerCase()}`, "aria-label": title },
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

/** Returns the text of a finding. It quotes a name as Python does, which escapes the joiners of an
 * emoji. */
export const findingText = (text) =>
  outsideEmoji(sentence(text).replaceAll("\\u200d", "\u200d"), /\u200d/u, () => "\\u200d");

export const adviceOf = (advice) => el("small", {}, withCode(sentence(advice)));

/** Returns the lines of a list, of which only the first ones are open. */
export function lines({ count, rows }, lineOf) {
  if (!count) return none();
  const all = rows.map(lineOf);
  if (count <= LINES_OPEN + 1) return all;
  const rest = count > rows.length && note(`and ${number(count - rows.length)} more`);
  const summary = el("summary", {}, `${number(count - LINES_OPEN)} more`);
  return [all.slice(0, LINES_OPEN), el("details", {}, summary, all.slice(LINES_OPEN), rest)];
}

/** Returns a button for an action on a job or a queue. actions.js performs it. `id` selects a
 * message, and `about` has the facts that the question or the report needs. */
export function actionButton(text, action, subject, { id, about = {} } = {}) {
  const { namespace, name, kind, may_write } = subject;
  const request = JSON.stringify({ action, namespace, name, kind, id });
  const key = action === "resume" ? "pause" : action; // one button, which keeps the focus
  const data = { "data-key": key, "data-request": request, "data-about": JSON.stringify(about) };
  return may_write && el("button", { class: "plain", ...data }, text);
}

/** Returns a failed run or attempt. Its traceback, if it has one, is folded unless `isOpen` is
 * true, and stays while it is unfolded. `facts` are its label, its age and its process. */
export function failure({ key, title, facts: [label, when, where], traceback, isOpen }) {
  const about = note([label, el("span", { class: "age" }, when), where]);
  const summary = [el("span", { class: "bad" }, title), " ", about];
  if (!traceback) return el("p", { class: "failure" }, summary);
  return el(
    "details",
    { class: "failure", "data-key": `failure ${key}`, "data-lasting": true, open: isOpen },
    el("summary", {}, summary),
    el("pre", { tabindex: 0 }, traceback),
  );
}
