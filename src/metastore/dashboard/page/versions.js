// The earlier versions of a key, the newest first. The list stays as it is while the key changes.

import { el, setText } from "./dom.js";
import { counted, fromBase64, number } from "./format.js";
import { reasonOf } from "./gateway.js";
import { valueOf } from "./value.js";

const VERSIONS = 10; // the number of versions loaded at a time

export class Versions {
  #read;
  #current; // the item that the page shows above the list
  #listed = null; // {newest, oldest}: the items at the ends of the list, unless it is empty
  #oldestStored = null; // the revision before which the versions have been compacted, if known
  #failure = "";
  #list = el("ol", { class: "versions" });
  #end = el("p", { class: "quiet", role: "status" });
  #more = el("button", { class: "plain", onclick: () => this.#load() }, "Show earlier versions");
  #newer = el("button", { class: "link", onclick: () => this.#restart() });

  /** `read(revision)` returns the reply with the key as of that revision. */
  constructor(read) {
    this.#read = read;
    const parts = [this.#newer, this.#list, this.#end, this.#more];
    this.element = el("section", { class: "earlier", "aria-label": "Earlier versions" }, parts);
  }

  show(current) {
    this.#current = current;
    const count = this.#listed ? current.version - this.#listed.newest.version - 1 : 0;
    setText(this.#newer, `Show ${counted(count, "newer version")}`);
    this.#newer.hidden = count === 0;
    const oldest = this.#listed?.oldest ?? current;
    const isGone = oldest.mod_revision === this.#oldestStored;
    this.#more.hidden = isGone || oldest.version === 1;
    setText(this.#end, isGone ? "Older versions are no longer stored." : this.#failure);
    this.element.hidden = current.version === 1;
  }

  #restart() {
    this.#listed = null;
    this.#list.replaceChildren();
    this.#load();
  }

  async #load() {
    this.#more.disabled = this.#newer.disabled = true;
    this.#failure = "";
    this.show(this.#current);
    let item = this.#listed?.oldest ?? this.#current;
    try {
      for (let left = VERSIONS; left > 0 && item.version > 1; left--) {
        ({ item } = await this.#read(String(BigInt(item.mod_revision) - 1n)));
        this.#listed = { newest: this.#listed?.newest ?? item, oldest: item };
        const title = `Version ${number(item.version)}, revision ${number(item.mod_revision)}`;
        this.#list.append(el("li", {}, el("h3", {}, title), valueOf(fromBase64(item.value))));
      }
    } catch (error) {
      if (error.isOutOfRange) this.#oldestStored = item.mod_revision;
      else this.#failure = reasonOf(error);
    }
    this.#more.disabled = this.#newer.disabled = false;
    this.show(this.#current);
  }
}
