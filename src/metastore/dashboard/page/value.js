// Shows a value as JSON, as text, or as a hexadecimal dump.

import { $, el, setText } from "./dom.js";
import { hexDump, indentedJsonOrNull, matchesOutsideEmoji, size, textOrNull } from "./format.js";

const SHOWN_MAX = 65_536; // characters or bytes shown at first; the rest is shown on request
const WIDE_PIXELS = 600; // the width needed for a hex dump with 16 bytes per line
const MARKS_MAX = 2000; // at each end of a text; many more would make the page slow
// Spaces at the start of a text or the end of a line, its last line break, and invisible characters
const INVISIBLE = /^[ \t]+|(?<![ \t])[ \t]+(?=[\r\n]|$)|\n$|(?![ \t\n])[\p{Cc}\p{Cf}\p{Z}]/gu;
const MARKS = { " ": "·", "\t": "\\t", "\r": "\\r", "\n": "\\n" };

const markOf = (letter) =>
  MARKS[letter] ?? `U+${letter.codePointAt(0).toString(16).toUpperCase().padStart(4, "0")}`;

/** Returns a text with marks for what could not be seen. CSS draws them, so they are not copied. */
export function marked(text) {
  const found = matchesOutsideEmoji(text, INVISIBLE);
  found.splice(MARKS_MAX, Math.max(0, found.length - 2 * MARKS_MAX));
  const parts = [];
  let end = 0;
  for (const { 0: letters, index } of found) {
    const mark = el("span", { "data-mark": Array.from(letters, markOf).join("") }, letters);
    parts.push(text.slice(end, index), mark);
    end = index + letters.length;
  }
  // Without a line after the last line break, the mouse could not select that line break.
  return [...parts, text.slice(end), ...(/[\r\n]$/.test(text) ? [el("br")] : [])];
}

/** Copies exactly what is selected in a block of text. A browser would drop or add a last line
 * break, and replace non-breaking spaces. */
function copyExactly(event) {
  const selection = getSelection();
  if (selection.isCollapsed) return;
  const range = selection.getRangeAt(0).cloneRange();
  const block = [...document.querySelectorAll("pre")].find((one) => range.intersectsNode(one));
  if (!block) return;
  if (!block.contains(range.startContainer)) range.setStart(block, 0);
  if (!block.contains(range.endContainer)) range.setEnd(block, block.childNodes.length);
  const visible = (text) => String(text).replace(/\s/g, "");
  if (visible(range) !== visible(selection)) return; // more than the block is selected
  event.clipboardData.setData("text/plain", String(range));
  event.preventDefault();
}

addEventListener("copy", copyExactly);

export function valueOf(bytes) {
  if (!bytes.length) return el("p", { class: "quiet" }, "The value is empty.");
  const text = textOrNull(bytes);
  const json = text && indentedJsonOrNull(text);
  const width = $("key").clientWidth < WIDE_PIXELS ? 8 : 16;
  const block = el("pre", { tabindex: 0, class: text === null && "hex" });
  let [isRaw, limit] = [false, SHOWN_MAX];
  const draw = () => {
    const whole = (!isRaw && json) || text;
    if (whole === null) setText(block, hexDump(bytes.subarray(0, limit), width));
    else block.replaceChildren(...marked(whole.slice(0, limit)));
    setText(form, isRaw ? "Show formatted" : "Show as stored");
    rest.hidden = (whole ?? bytes).length <= limit;
  };
  const link = (text, act) => el("button", { class: "link", onclick: () => draw(act()) }, text);
  const form = link("", () => (isRaw = !isRaw));
  const rest = link(`Show all ${size(bytes.length)}`, () => (limit = Infinity));
  form.hidden = !json || json === text;
  draw();
  return el("div", { class: "value" }, block, form, rest);
}
