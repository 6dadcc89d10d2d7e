// One key: its value, its earlier versions, and the buttons that change it.

import { confirmed } from "./dialogs.js";
import { $, el, facts } from "./dom.js";
import { Editor, change } from "./editor.js";
import { fromBase64, keyBase64, lettersOf, number, size } from "./format.js";
import { reasonOf } from "./gateway.js";
import { Poll } from "./poll.js";
import { addressOf, addressOfKey, folderOf, route } from "./route.js";
import { valueOf } from "./value.js";
import { Versions } from "./versions.js";

const TITLE_LETTERS_MAX = 80;

const quiet = (text) => el("p", { class: "quiet" }, text);
const button = (text, onclick) => el("button", { class: "plain", onclick }, text);

export class KeyDetails {
  #gateways;
  #refresh;
  #poll;
  #key = null;
  #shown = null; // the revision and the permission that are shown
  #frame = null; // the parts that stay while the value of the key changes
  #editors = new Map(); // key -> editor, so that a draft survives a visit to another view

  /** `refresh()` is called after a change. */
  constructor(gateways, refresh) {
    this.#gateways = gateways;
    this.#refresh = refresh;
    this.#poll = new Poll({
      element: $("key"),
      read: () => this.#read(this.#key, "0"),
      show: (reply) => this.#show(reply),
      refused: (error) => {
        this.#shown = null;
        this.#replace(titleOf(this.#key), quiet(reasonOf(error)));
      },
    });
  }

  start() {
    const { key, create, prefix } = route();
    if (key !== this.#key) [this.#key, this.#shown] = [key, null];
    if (key) {
      if (this.#shown === null) this.#replace(titleOf(key), quiet("Loading …"));
      return this.#poll.start();
    }
    this.stop();
    $("key").classList.remove("stale");
    if (create) this.#create(prefix);
    else this.#replace(quiet("Select a key to see its value and its earlier versions."));
  }

  stop() {
    this.#poll.stop();
  }

  #read(key, revision) {
    return this.#gateways.ask("/dashboard/api/key", { key: keyBase64(key), revision });
  }

  #replace(...children) {
    this.#frame = null;
    const hadFocus = $("key").contains(document.activeElement);
    $("key").replaceChildren(...children);
    if (hadFocus) $("key").focus({ preventScroll: true });
  }

  #create(prefix) {
    const name = `\n${prefix}`; // cannot collide with the editor of an existing key
    const editor =
      this.#editors.get(name) ??
      new Editor(this.#gateways, { key: prefix }, (key) => {
        this.#editors.delete(name);
        location.hash = key ? addressOfKey(key) : addressOf({ view: "keys", prefix });
      });
    this.#editors.set(name, editor);
    this.#replace(el("h2", {}, "New key"), editor.element);
    editor.focus();
  }

  #edit(item) {
    const key = this.#key;
    const editor = new Editor(this.#gateways, { key, item }, () => {
      this.#editors.delete(key);
      this.#shown = null;
      this.#refresh();
    });
    this.#editors.set(key, editor);
    this.#show({ item });
    editor.focus();
  }

  #show({ item, may_write, may_list_lease }) {
    const key = this.#key;
    const editor = this.#editors.get(key);
    const shown = editor ?? `${item?.mod_revision} ${may_write} ${may_list_lease}`;
    if (shown === this.#shown) return;
    this.#shown = shown;
    if (editor) return this.#replace(titleOf(key), editor.element);
    if (!item)
      return this.#replace(titleOf(key), quiet("This key does not exist, or was deleted."));
    const bytes = fromBase64(item.value);
    const href = addressOf({ view: "locks", prefix: folderOf(key) || key });
    const values = {
      Revision: number(item.mod_revision),
      Created: `revision ${number(item.create_revision)}`,
      Version: number(item.version),
      Size: size(bytes.length),
      ...(item.lease && { Lease: may_list_lease ? el("a", { href }, item.lease) : item.lease }),
    };
    const identity = `${item.create_revision} ${may_write}`;
    if (this.#frame?.identity !== identity) this.#showFrame(key, identity, may_write);
    const { value, list, versions } = this.#frame;
    this.#frame.item = item;
    const shownValue = valueOf(bytes);
    value.replaceWith(shownValue);
    this.#frame.value = shownValue;
    list.replaceChildren(...facts(values));
    versions.show(item);
  }

  #showFrame(key, identity, mayWrite) {
    const edit = button("Edit", () => this.#edit(this.#frame.item));
    const remove = button("Delete", () => this.#delete(key, this.#frame.item));
    const buttons = mayWrite && el("div", { class: "buttons" }, edit, remove);
    const [value, list] = [el("div"), el("dl", { class: "facts" })];
    const versions = new Versions((revision) => this.#read(key, revision));
    this.#replace(el("header", {}, titleOf(key), buttons), value, list, versions.element);
    this.#frame = { identity, value, list, versions };
  }

  #delete(key, item) {
    confirmed({
      title: "Delete this key?",
      text: "This permanently deletes the key.",
      facts: { Key: key }, // in full, because two keys can differ anywhere
      action: "Delete the key",
      perform: async () => {
        const { isDone, present } = await change(this.#gateways, key, item, null);
        this.#refresh();
        if (isDone) return `Deleted the key ${key}.`;
        if (!present) return `The key ${key} was already deleted.`;
        const error = new Error("the key was changed in the meantime, and was not deleted");
        throw Object.assign(error, { isFinal: true });
      },
    });
  }
}

function shortened(key) {
  const letters = lettersOf(key);
  if (letters.length <= TITLE_LETTERS_MAX) return key;
  return `${letters.slice(0, TITLE_LETTERS_MAX - 25).join("")}…${letters.slice(-24).join("")}`;
}

function titleOf(key) {
  const title = el("h2", { class: "name" }, shortened(key));
  if (title.textContent === key) return title;
  const whole = el("details", {}, el("summary", {}, "Full key"), el("pre", {}, key));
  return el("div", {}, title, whole);
}
