// The field in which a value is edited. A textarea turns every line ending into LF, so this class
// remembers the value's own, and uses hexadecimal bytes for a value that has no single one.
//
// A browser lays out the whole text of a textarea after each keystroke, so the field shows a large
// value in parts.

import { el, setText } from "./dom.js";
import { fromHexOrNull, number, textOrNull, toBytes, toHex } from "./format.js";

const ENDINGS = { LF: "\n", CRLF: "\r\n" };
const BINARY = "The value is not text, so it is edited as bytes.";
const MIXED = "The value has mixed or CR line endings, which are kept only if it is edited as bytes.";
const PART_CHARACTERS_MAX = 32_768;
const PART_LINES_MAX = 1000;
const PARTS_MIN = 3; // a smaller value is fast enough as a whole
const INSERTED_LINES_MAX = 50;
const WHOLE = -1;

/** Returns the parts of a text as {from, to, line}. The line break between two parts belongs to
 * neither, and a line is divided only if it is longer than a part. */
function partsOf(text) {
  const parts = [];
  for (let from = 0, line = 1; from < text.length; ) {
    const lines = text.slice(from, from + PART_CHARACTERS_MAX).split("\n", PART_LINES_MAX);
    let to = from + lines.join("\n").length;
    const isCut = to < text.length && text[to] !== "\n";
    if (isCut && lines.length > 1) to -= lines.pop().length + 1;
    else if (isCut && lines[0].includes(" ")) to = from + lines[0].lastIndexOf(" ") + 1;
    else if (isCut && text.codePointAt(to - 1) > 0xffff) to--;
    parts.push({ from, to, line });
    const endsLine = text[to] === "\n";
    [from, line] = endsLine ? [to + 1, line + lines.length] : [to, line];
  }
  return parts;
}

/** Returns "LF", "CRLF", "other", or null for a single line. */
function endingOf(text) {
  const found = new Set(text.match(/\r\n?|\n/g));
  if (!found.size) return null;
  const isOnly = (name) => found.size === 1 && found.has(ENDINGS[name]);
  return Object.keys(ENDINGS).find(isOnly) ?? "other";
}

export class ValueInput {
  isHex = false;
  #title = el("span", {}, "Value");
  #area = el("textarea", { rows: 9, spellcheck: "false", autocapitalize: "off" });
  #ending = el(
    "select",
    {},
    Object.keys(ENDINGS).map((name) => el("option", {}, name)),
  );
  #choice = el("label", {}, "Line endings ", this.#ending);
  #note = el("p", { class: "quiet", role: "status" });
  #part = el("select", { onchange: () => this.#show(this.text, Number(this.#part.value)) });
  #partChoice = el("label", {}, "This text is large, so the field shows ", this.#part);
  #before = ""; // the text around the part that the field shows
  #after = "";
  elements = [this.#partChoice, el("label", {}, this.#title, this.#area), this.#choice, this.#note];

  constructor(bytes) {
    const text = textOrNull(bytes);
    if (text === null) this.#useHex(bytes, BINARY);
    else if (endingOf(text) === "other") this.#useHex(bytes, MIXED);
    else [this.text, this.#ending.value] = [text, endingOf(text) ?? "LF"];
    this.#area.addEventListener("paste", (event) => this.isHex || this.#onPaste(event));
    this.#area.addEventListener("keydown", (event) => this.#onKey(event));
    this.#area.addEventListener("beforeinput", (event) => this.#onInsert(event));
    this.#area.addEventListener("input", ({ inputType }) => {
      if (inputType === "insertFromPaste" && this.#isWhole) this.#offer(partsOf(this.text), WHOLE);
    });
  }

  /** The whole text, with LF as its line ending. */
  get text() {
    return this.#before + this.#area.value + this.#after;
  }

  set text(text) {
    this.#show(text.replaceAll("\r\n", "\n"), 0);
  }

  /** The bytes to store, or null if the hexadecimal digits are invalid. */
  get bytes() {
    if (this.isHex) return fromHexOrNull(this.text);
    return toBytes(this.text.replaceAll("\n", ENDINGS[this.#ending.value]));
  }

  focus() {
    this.#area.focus();
  }

  get #isWhole() {
    return !this.#before && !this.#after;
  }

  /** Puts the part with this index into the field. */
  #show(text, index) {
    const parts = partsOf(text);
    const shown = parts.length < PARTS_MIN ? WHOLE : Math.min(index, parts.length - 1);
    const { from, to } = parts[shown] ?? { from: 0, to: text.length };
    [this.#before, this.#after] = [text.slice(0, from), text.slice(to)];
    this.#area.value = text.slice(from, to);
    if (shown !== WHOLE) this.#area.setSelectionRange(0, 0);
    this.#area.scrollTop = 0;
    this.#offer(parts, shown);
  }

  #offer(parts, shown) {
    const option = ({ line }, value) =>
      el("option", { value }, `part ${value + 1} of ${parts.length}, from line ${number(line)}`);
    const whole = el("option", { value: WHOLE }, "all of it, which is slower");
    this.#part.replaceChildren(...parts.map(option), whole);
    this.#part.value = shown;
    this.#partChoice.hidden = parts.length < PARTS_MIN;
  }

  /** Whoever selects all wants to copy or replace the value, and not a part of it. */
  #onKey({ key, ctrlKey, metaKey, altKey }) {
    const selectsAll = (ctrlKey || metaKey) && !altKey && key.toLowerCase() === "a";
    if (selectsAll && !this.#isWhole) this.#show(this.text, WHOLE);
  }

  /** Chromium lays out the field again for each line that an input method inserts, as it does not
   * for pasted lines. Few lines are left to it, because it can undo only its own changes. */
  #onInsert(event) {
    if (event.inputType !== "insertText" || !event.cancelable) return;
    if ((event.data ?? "").split("\n").length <= INSERTED_LINES_MAX) return;
    event.preventDefault();
    const { selectionStart: from, selectionEnd: to } = this.#area;
    this.#area.setRangeText(event.data, from, to, "end");
    if (this.#isWhole) this.#offer(partsOf(this.text), WHOLE);
  }

  #useHex(bytes, reason) {
    this.isHex = this.#choice.hidden = true;
    this.text = toHex(bytes);
    setText(this.#title, "Value, as hexadecimal bytes");
    setText(this.#note, reason);
  }

  /** Pasted lines keep their endings, unless they join lines that have other ones. */
  #onPaste(event) {
    const pasted = event.clipboardData.getData("text/plain");
    const ending = endingOf(pasted);
    const { selectionStart: from, selectionEnd: to } = this.#area;
    const before = this.#before + this.#area.value.slice(0, from);
    const after = this.#area.value.slice(to) + this.#after;
    setText(this.#note, "");
    if (ending === null || ending === this.#ending.value) return;
    if (endingOf(before + after)) {
      setText(this.#note, "The pasted lines now have the same line endings as the others.");
    } else if (ending === "other") {
      event.preventDefault();
      this.#useHex(toBytes(before + pasted + after), MIXED);
    } else {
      this.#ending.value = ending;
    }
  }
}
