// The view "Keys": the keys and the subfolders of one folder. key_details.js shows one key.

import { $, el, oneLine, setText, update } from "./dom.js";
import { KeyDetails } from "./key_details.js";
import { counted, keyBase64, keyText, number } from "./format.js";
import { Poll } from "./poll.js";
import { addressOf, folderOf, followInput, route } from "./route.js";

const at = (parameters) => addressOf({ view: "keys", ...parameters });

const linksTo = (view, prefixes) =>
  prefixes.map((prefix) => el("a", { href: addressOf({ view, prefix }) }, oneLine(prefix)));

/** Returns the explanation for a user who may not read a prefix, with links to those allowed. */
export function denial(view, prefixes) {
  const advice = prefixes.length ? "You can read these prefixes:" : "Enter a prefix that you can read.";
  return el(
    "div",
    { class: "denial" },
    `You do not have permission to read these keys. ${advice}`,
    linksTo(view, prefixes),
  );
}

export class Keys {
  #session;
  #poll;
  #details;
  #listed = null; // the prefix and the start of the rows that are shown
  #reply = null;

  /** `session.prefixes` are the prefixes that the user may read. */
  constructor(gateways, session) {
    this.#session = session;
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
        // A folder can be listed if the user may read a part of it.
        const isReadable = (folder) => session.prefixes.some((one) => one.startsWith(folder));
        if (error.isDenied) update($("path"), pathOf(route().prefix, isReadable));
      },
    });
    followInput($("prefix"), "keys");
    $("rows").addEventListener("keydown", moveFocus);
  }

  start() {
    const { prefix, start, key, create } = route();
    if (document.activeElement !== $("prefix")) $("prefix").value = prefix;
    $("create").href = at({ prefix, start, create: "1" });
    $("back").href = at({ prefix, start });
    $("browser").classList.toggle("has-key", Boolean(key || create));
    const listed = at({ prefix, start });
    if (listed !== this.#listed) {
      this.#clear(el("p", { class: "quiet" }, "Loading …"));
      update($("path"), pathOf(prefix));
    } else if (this.#reply) this.#show(this.#reply);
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
    update($("path"), pathOf(prefix));
    update($("rows"), reply.rows.map(row));
    setText($("found"), counted(reply.count, "key"));
    const page = (text, start) => el("a", { class: "plain", href: at({ prefix, start }) }, text);
    update(
      $("pages"),
      reply.is_restricted
        ? this.#restriction(reply, prefix)
        : !reply.rows.length && el("p", { class: "quiet" }, "There are no keys here."),
      start && page("First page"),
      reply.next && page("Next page", keyText(reply.next)),
    );
  }

  /** Without keys, no row leads to the prefixes that the user may read, so they get links. */
  #restriction({ rows }, prefix) {
    if (rows.length)
      return el("p", { class: "quiet" }, "Only the keys that you have permission to read are shown.");
    const within = this.#session.prefixes.filter((one) => one.startsWith(prefix));
    const text = "There are no keys here that you have permission to read.";
    const advice = within.length > 0 && " You can read these prefixes:";
    return el("div", { class: "denial" }, text, advice, linksTo("keys", within));
  }
}

/** Returns the folders above a prefix, as links if they can be read. */
function pathOf(prefix, isReadable = () => true) {
  const names = prefix.split("/").slice(0, -1).map((name) => `${name}/`);
  const link = (text, folder) => el("a", { href: isReadable(folder) && at({ prefix: folder }) }, text);
  const links = names.map((name, index) => link(oneLine(name), names.slice(0, index + 1).join("")));
  return [link("All keys", ""), links];
}

function moveFocus(event) {
  const row = event.target.closest("li");
  const next = { ArrowDown: row?.nextSibling, ArrowUp: row?.previousSibling }[event.key];
  if (!next) return;
  event.preventDefault();
  next.firstChild.focus();
}
