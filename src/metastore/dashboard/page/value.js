// Shows a value as JSON, as text, or as a hexadecimal dump.

import { $, el, setText } from "./dom.js";
import { hexDump, indentedJsonOrNull, size, textOrNull } from "./format.js";

const SHOWN_MAX = 65_536; // characters or bytes shown at first; the rest is shown on request
const WIDE_PIXELS = 600; // the width needed for a hex dump with 16 bytes per line

export function valueOf(bytes) {
  if (!bytes.length) return el("p", { class: "quiet" }, "The value is empty.");
  const text = textOrNull(bytes);
  const json = text && indentedJsonOrNull(text);
  const width = $("key").clientWidth < WIDE_PIXELS ? 8 : 16;
  const block = el("pre", { tabindex: 0, class: text === null && "hex" });
  let [isRaw, limit] = [false, SHOWN_MAX];
  const draw = () => {
    const whole = (!isRaw && json) || text;
    setText(block, whole?.slice(0, limit) ?? hexDump(bytes.subarray(0, limit), width));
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
