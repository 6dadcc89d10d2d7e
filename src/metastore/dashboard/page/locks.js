// The view "Locks": the locks, leaders and leases of applications.

import { $, el, oneLine, update } from "./dom.js";
import { duration, keyBase64, keyText, number } from "./format.js";
import { denial } from "./keys.js";
import { Poll } from "./poll.js";
import { addressOf, folderOf, followInput, route } from "./route.js";
import { adviceOf, age, findingText, line, lines, linkTo, none, note, processOf, section } from "./rows.js";

export class Locks {
  #poll;

  constructor(gateways, session) {
    this.#poll = new Poll({
      element: $("locks-lists"),
      notice: $("locks-notice"),
      read: () => gateways.ask("/dashboard/api/locks", { prefix: keyBase64(route().prefix) }),
      show: (reply) => update($("locks-lists"), listsOf(reply)),
      refused: (error) =>
        update($("locks-lists"), error.isDenied && denial("locks", session.prefixes)),
    });
    followInput($("names"), "locks");
  }

  start() {
    if (document.activeElement !== $("names")) $("names").value = route().prefix;
    this.#poll.start();
  }

  stop() {
    this.#poll.stop();
  }
}

function listsOf({ findings, locks, leaders, leases, searched_keys, is_restricted, readable }) {
  const prefixes = readable.map(keyText);
  const limit = `Only the first ${number(searched_keys)} keys were searched, so the lists may be`;
  const partial = searched_keys ? `${limit} incomplete. Enter a prefix to search other keys.` : "";
  return [
    el("p", { class: "notice" }, partial),
    is_restricted && el("p", { class: "quiet" }, "You see only what you have permission to read."),
    el("div", { id: "locks-findings" }, findings.count > 0 && lines(findings, finding)),
    section("Locks", locks, ["Name", "Held by", "Waiting"], lockRow),
    section("Leaders", leaders, ["Election", "Leader", "Waiting"], lockRow),
    section("Leases", leases, ["Lease", "Held by", "Keys"], (one) => leaseRow(one, prefixes), {
      isCollapsed: true,
    }),
  ];
}

const finding = ({ text, advice }) =>
  el("p", { class: "finding" }, findingText(text), " ", adviceOf(advice));
const who = (one) => oneLine(processOf(one));
const participant = (one) => line(who(one), one.since !== null && note(`for ${age(one.since)}`));

function lockRow({ namespace, name, kind, prefix, holders, waiters }) {
  const text = keyText(namespace) + keyText(name);
  const kinds = {
    semaphore: "semaphore",
    barrier: "barrier",
    ratelimit: "rate limit",
    etcd: "etcd client",
  };
  const folder = addressOf({ view: "keys", prefix: keyText(prefix) });
  const title = [linkTo(folder, text), Object.hasOwn(kinds, kind) && note(kinds[kind])];
  return { key: prefix, cells: [title, lines(holders, participant), lines(waiters, participant)] };
}

/** Returns the address that shows a key in its folder, or in the part of it that is `readable`. */
function addressWithin(readable, key) {
  const widest = readable.find((prefix) => key.startsWith(prefix)) ?? ""; // they are sorted
  const folder = folderOf(key);
  return addressOf({ view: "keys", prefix: widest.length > folder.length ? widest : folder, key });
}

function leaseRow(lease, readable) {
  // The key of a lock ends with the id of its lease, and with a label that is shown above.
  const keyLink = (key) =>
    linkTo(addressWithin(readable, key), key.replace(new RegExp(`/${lease.lease}(-[^/]*)?$`), "/…"));
  const left = `${duration(lease.ttl_s)} of ${duration(lease.granted_ttl_s)} left`;
  const cells = [
    [el("span", { class: "name" }, oneLine(lease.lease)), note(left)],
    lease.host === null ? none() : line(who(lease)),
    lines(lease.keys, (key) => line(keyLink(keyText(key)))),
  ];
  return { key: lease.lease, cells };
}
