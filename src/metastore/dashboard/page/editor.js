// Changes a key, but only if it still has the revision that the user has seen.

import { hold } from "./clicks.js";
import { el, setText } from "./dom.js";
import { fromBase64, indentedJsonOrNull, keyBase64, keyText, number, toBase64 } from "./format.js";
import { reasonOf } from "./gateway.js";
import { clearOutcome, reportChange } from "./outcome.js";
import { valueOf } from "./value.js";
import { ValueInput } from "./value_input.js";

/** Writes `bytes`, or deletes the key if they are null. `seen` is the item that the user has seen,
 * or undefined if the key must not exist. Returns {isDone, present}: if the key has changed, nothing
 * is written, and `present` is its item or null. */
export async function change(gateways, text, seen, bytes) {
  const request = { key: keyBase64(text), revision: seen?.mod_revision ?? "0" };
  if (bytes) request.value = toBase64(bytes);
  const { is_done, item } = await gateways.write("/dashboard/api/change", request);
  return { isDone: is_done, present: item };
}

/** A save keeps the lease of the present key. Returns a warning if the user does not expect that. */
function leaseChangeOf(seen, present) {
  if (present?.lease)
    return seen?.lease ? "" : "It has a lease, so your value will be deleted when that lease ends.";
  if (!seen?.lease) return "";
  return present
    ? "It no longer has a lease, so your value will never expire."
    : "It had a lease. If you create it again, it has none and never expires.";
}

export class Editor {
  #gateways;
  #seen; // the stored item that the next save expects to replace
  #warned = null; // invalid JSON that the user was warned about; saving it again succeeds
  #end;
  #wasJson;
  #key;
  #value;
  #error = el("p", { class: "error", role: "alert" });
  #present = el("div");
  #save = el("button", { class: "main" }, "Save");
  #cancel;

  /** Without `item`, the editor creates a key, whose name begins with `key`. `end` gets the key
   * that was saved, or nothing. */
  constructor(gateways, { key, item }, end) {
    [this.#gateways, this.#seen, this.#end] = [gateways, item, end];
    this.#value = new ValueInput(fromBase64(item?.value));
    this.#wasJson = indentedJsonOrNull(this.#value.text) !== null;
    this.#key = el("input", { required: true, spellcheck: "false", autocapitalize: "off" });
    this.#key.value = key;
    this.#key.addEventListener("input", () => this.#forgetConflict());
    const plain = (text, onclick) =>
      el("button", { type: "button", class: "plain", onclick }, text);
    this.#cancel = plain("Cancel", () => end());
    this.element = el(
      "form",
      { class: "editor", tabindex: -1, onsubmit: (event) => this.#submit(event) },
      !item && el("label", {}, "Key", this.#key),
      this.#value.elements,
      this.#error,
      this.#present,
      el(
        "div",
        { class: "buttons" },
        this.#save,
        this.#cancel,
        this.#wasJson && plain("Format JSON", () => this.#format()),
      ),
    );
  }

  focus() {
    (this.#seen ? this.#value : this.#key).focus();
  }

  #format() {
    const json = indentedJsonOrNull(this.#value.text);
    setText(this.#error, json === null ? "The value is not valid JSON." : "");
    this.#value.text = json ?? this.#value.text;
  }

  async #submit(event) {
    event.preventDefault();
    const { text, bytes } = this.#value;
    if (bytes === null)
      return setText(this.#error, "Enter two hex digits per byte, such as 0a ff.");
    if (this.#wasJson && indentedJsonOrNull(text) === null && this.#warned !== text) {
      this.#warned = text;
      hold(this.#save);
      return setText(
        this.#error,
        "The value is no longer valid JSON. Save again to store it anyway.",
      );
    }
    clearOutcome();
    this.element.focus({ preventScroll: true }); // a disabled control would lose the focus
    this.#setPending(true);
    try {
      const key = keyText(keyBase64(this.#key.value)); // as the lists spell it
      const { isDone, present } = await change(this.#gateways, key, this.#seen, bytes);
      if (isDone) {
        reportChange(`Saved the key ${key}.`);
        return this.#end(key);
      }
      this.#showConflict(present);
    } catch (error) {
      setText(this.#error, reasonOf(error));
    }
    this.#setPending(false);
  }

  #setPending(isPending) {
    for (const control of [this.#save, this.#cancel, this.#key]) control.disabled = isPending;
  }

  /** A new key with another name must not exist either. */
  #forgetConflict() {
    this.#seen = undefined;
    setText(this.#error, "");
    setText(this.#save, "Save");
    this.#present.replaceChildren();
  }

  /** Shows the present value. The user has then seen it, and the next attempt replaces it. */
  #showConflict(present) {
    const fate = this.#seen ? `was ${present ? "changed" : "deleted"} in the meantime` : "already exists";
    const warning = leaseChangeOf(this.#seen, present);
    this.#seen = present;
    hold(this.#save);
    setText(this.#error, `Nothing was saved, because the key ${fate}. ${warning}`.trim());
    const create = warning ? "Create a permanent key" : "Create the key again";
    setText(this.#save, present ? "Replace this value" : create);
    const title = present && `Current value, at revision ${number(present.mod_revision)}`;
    const shown = present ? [el("h3", {}, title), valueOf(fromBase64(present.value))] : [];
    this.#present.replaceChildren(...shown);
  }
}
