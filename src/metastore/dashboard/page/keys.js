// The view "Keys": the keys and the subfolders of one folder. key_details.js shows one key.

import { $, el, oneLine, setText, update } from "./dom.js";
import { KeyDetails } from "./key_details.js";
import { counted, keyBase64, keyText, number } from "./format.js";
import { Poll } from "./poll.js";
import { addressOf, folderOf, followInput, route } from "./route.js";

const at = (parameters) => addressOf({ view: "keys", ...parameters });

/** Returns the explanation for a user who may not read a prefix, with links to those allowed. */
export function denial(view, prefixes) {
  const link = (prefix) => el("a", { href: addressOf({ view, prefix }) }, oneLine(prefix));
  const advice = prefixes.length ? "You can read these prefixes:" : "Enter a prefix that you can read.";
  return el(
    "div",
    { class: "denial" },
    `You do not have permission to read these keys. ${advice}`,
    prefixes.map(link),
  );
}

export class Keys {
  #poll;
  #details;
  #listed = null; // the prefix and the start of the rows that are shown
  #reply = null;

  /** `session.prefixes` are the prefixes that the user may read. */
  constructor(gateways, session) {
    this.#details = new KeyDetails(gateways, () => this.start());
    this.#poll = new Poll({
      element: $("list"),
      notice: $("keys-notice"),
      read: () => {
        const { prefix, start = "" } = route();
        const body = { prefix: keyBase64(prefix), start: keyBase64(start) };
        return gateways.ask("/dashboard/api/folder", body);
      },
      show: (reply) => this.#show(reply),
      refused: (error) => {
        this.#clear(error.isDenied && denial("keys", session.prefixes));
        $("create").hidden = true;
      },
    });
    followInput($("prefix"), "keys");
    $("rows").addEventListener("keydown", moveFocus);
  }

  start() {
    const { prefix, start, key, create } = route();
    if (document.activeElement !== $("prefix")) $("prefix").value = prefix;
    update($("path"), pathOf(prefix));
    $("create").href = at({ prefix, start, create: "1" });
    $("back").href = at({ prefix, start });
    $("browser").classList.toggle("has-key", Boolean(key || create));
    const listed = at({ prefix, start });
    if (listed !== this.#listed) this.#clear(el("p", { class: "quiet" }, "Loading …"));
    else if (this.#reply) this.#show(this.#reply);
    this.#listed = listed;
    this.#poll.start();
    this.#details.start();
  }

  stop() {
    this.#poll.stop();
    this.#details.stop();
  }

  #clear(explanation) {
    this.#reply = null;
    for (const id of ["rows", "found"]) update($(id));
    update($("pages"), explanation);
  }

  #show(reply) {
    this.#reply = reply;
    $("create").hidden = !reply.may_create;
    const { prefix, start, key: selected } = route();
    const skipped = folderOf(prefix).split("/").length - 1;
    const row = ({ key: base64, count, mod_revision, lease }) => {
      const [key, isFolder] = [keyText(base64), count !== undefined];
      const href = at(isFolder ? { prefix: key } : { prefix, start, key });
      const isSelected = !isFolder && key === selected;
      const fact = `${lease ? "lease, " : ""}rev. ${number(mod_revision)}`;
      const link = el(
        "a",
        { href, class: isFolder ? "folder" : "key", "aria-current": isSelected && "true" },
        oneLine(key.split("/").slice(skipped).join("/") || key),
        el("small", {}, isFolder ? counted(count, "key") : fact),
      );
      return el("li", { "data-key": href }, link);
    };
    update($("rows"), reply.rows.map(row));
    setText($("found"), counted(reply.count, "key"));
    const page = (text, start) => el("a", { class: "plain", href: at({ prefix, start }) }, text);
    update(
      $("pages"),
      !reply.rows.length && el("p", { class: "quiet" }, "There are no keys here."),
      start && page("First page"),
      reply.next && page("Next page", keyText(reply.next)),
    );
  }
}

/** Returns a link to each folder above a prefix. */
function pathOf(prefix) {
  const names = prefix.split("/").slice(0, -1).map((name) => `${name}/`);
  const link = (name, index) =>
    el("a", { href: at({ prefix: names.slice(0, index + 1).join("") }) }, oneLine(name));
  return [el("a", { href: at({}) }, "All keys"), names.map(link)];
}

function moveFocus(event) {
  const row = event.target.closest("li");
  const next = { ArrowDown: row?.nextSibling, ArrowUp: row?.previousSibling }[event.key];
  if (!next) return;
  event.preventDefault();
  next.firstChild.focus();
}
