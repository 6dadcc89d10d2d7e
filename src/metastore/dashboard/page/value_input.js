// The field in which a value is edited. A textarea turns every line ending into LF, so this class
// remembers the value's own, and uses hexadecimal bytes for a value that has no single one.

import { el, setText } from "./dom.js";
import { fromHexOrNull, textOrNull, toBytes, toHex } from "./format.js";

const ENDINGS = { LF: "\n", CRLF: "\r\n" };
const BINARY = "The value is not text, so it is edited as bytes.";
const MIXED = "The value has mixed or CR line endings, which are kept only if it is edited as bytes.";

// The page's security policy refuses HTML. This exception can only produce plain text.
const ESCAPING = { createHTML: (text) => text.replaceAll("&", "&amp;").replaceAll("<", "&lt;") };
const plainText = window.trustedTypes?.createPolicy("plain-text", ESCAPING) ?? ESCAPING;

/** Chromium runs an editing command for each line that an input method inserts, which takes seconds
 * in a large value. "insertHTML" is a single command, and unlike setRangeText() it can be undone. */
function insertLinesAtOnce(event) {
  const { inputType, cancelable, data, target: area } = event;
  if (inputType !== "insertText" || !cancelable || !data?.includes("\n")) return;
  if (data.includes("\0")) return; // HTML cannot express it
  const following = area.value.length - area.selectionEnd;
  if (!document.execCommand("insertHTML", false, plainText.createHTML(data))) return;
  event.preventDefault();
  const caret = area.value.length - following; // the command can leave it before a last line break
  area.setSelectionRange(caret, caret);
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
  #switches = []; // {inputType, text, ending}: undoing or redoing to this text restores this ending
  elements = [el("label", {}, this.#title, this.#area), this.#choice, this.#note];

  constructor(bytes) {
    const text = textOrNull(bytes);
    if (text === null) this.#useHex(bytes, BINARY);
    else if (endingOf(text) === "other") this.#useHex(bytes, MIXED);
    else [this.text, this.#ending.value] = [text, endingOf(text) ?? "LF"];
    this.#area.addEventListener("paste", (event) => this.isHex || this.#onPaste(event));
    this.#area.addEventListener("beforeinput", insertLinesAtOnce);
    this.#area.addEventListener("input", (event) => this.#restoreEnding(event));
  }

  /** The content of the field, with LF as its line ending. */
  get text() {
    return this.#area.value;
  }

  set text(text) {
    this.#area.value = text;
  }

  /** The bytes to store, or null if the hexadecimal digits are invalid. */
  get bytes() {
    if (this.isHex) return fromHexOrNull(this.text);
    return toBytes(this.text.replaceAll("\n", ENDINGS[this.#ending.value]));
  }

  focus() {
    this.#area.focus();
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
    const [before, after] = [this.text.slice(0, from), this.text.slice(to)];
    setText(this.#note, "");
    if (ending === null || ending === this.#ending.value) return;
    if (endingOf(before + after)) {
      setText(this.#note, "The pasted lines now have the same line endings as the others.");
    } else if (ending === "other") {
      event.preventDefault();
      this.#useHex(toBytes(before + pasted + after), MIXED);
    } else {
      const text = before + pasted.replaceAll("\r\n", "\n") + after;
      this.#switches.push(
        { inputType: "historyUndo", text: this.text, ending: this.#ending.value },
        { inputType: "historyRedo", text, ending },
      );
      this.#ending.value = ending;
    }
  }

  /** The browser undoes only the text of a paste, and not the line ending that came with it. */
  #restoreEnding({ inputType }) {
    const found = this.#switches.findLast(
      (one) => one.inputType === inputType && one.text === this.text,
    );
    if (found) this.#ending.value = found.ending;
  }
}
