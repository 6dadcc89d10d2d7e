// Creates and updates elements. Text always becomes a text node, never HTML.

import { lettersOf } from "./format.js";

export const $ = (id) => document.getElementById(id);

const SVG = "http://www.w3.org/2000/svg";

function filled(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (value === true) element.setAttribute(name, "");
    else if (value !== false && value != null) element.setAttribute(name, value);
  }
  element.append(...children.flat(Infinity).filter((child) => child != null && child !== false));
  return element;
}

/** Returns an HTML element. Attributes that begin with "on" are event handlers. */
export const el = (tag, attributes = {}, ...children) =>
  filled(document.createElement(tag), attributes, children);

/** Returns an SVG element. */
export const svg = (tag, attributes = {}, ...children) =>
  filled(document.createElementNS(SVG, tag), attributes, children);

/** Changes the text only if it differs, so that a screen reader repeats nothing. */
export function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

/** Makes the children of `parent` equal to `children`, and keeps the nodes that exist. So the focus,
 * the selected text and open details survive. The children must have no event handlers.
 *
 * An element with `data-key` always shows the same thing, wherever it moves among its siblings.
 * Details with `data-lasting` stay for as long as they are unfolded, and are then `data-gone`. */
export function update(parent, ...children) {
  const heirs = heirsOfFocus(parent);
  patch(parent, filled(document.createDocumentFragment(), {}, children));
  if (document.activeElement === document.body)
    heirs.find((element) => element.isConnected)?.focus({ preventScroll: true });
}

/** Returns the focused element, and then the rows that get the focus if it goes. The button of
 * another row never gets it, because a repeated Enter would press that button. */
function heirsOfFocus(parent) {
  const focused = document.activeElement;
  if (!parent.contains(focused)) return [];
  const near = [];
  for (let one = focused; one; one = one.parentElement)
    near.push(one, one.nextElementSibling, one.previousElementSibling);
  return [focused, ...near.filter((one) => one?.matches("[tabindex='-1']"))];
}

// The user and clicks.js own these attributes.
const STATES = ["open", "aria-disabled", "aria-busy"];
const keyOf = (node) => node.dataset?.key;
const isLasting = (node) => node.open && node.hasAttribute("data-lasting");

function patch(parent, wanted) {
  const olds = [...parent.childNodes];
  const keyed = new Map(olds.filter(keyOf).map((old) => [keyOf(old), old]));
  const unkeyed = olds.filter((old) => !keyOf(old)).values();
  const pairs = Array.from(wanted.childNodes, (node) => {
    const old = keyOf(node) ? keyed.get(keyOf(node)) : unkeyed.next().value;
    keyed.delete(keyOf(node));
    return { node, old: old?.nodeName === node.nodeName ? old : null };
  });
  const kept = new Set(pairs.map(({ old }) => old));
  for (const old of olds.filter((one) => !kept.has(one))) {
    if (isLasting(old)) old.setAttribute("data-gone", "");
    else old.remove();
  }
  let next = parent.firstChild;
  for (const { node, old } of pairs) {
    if (old) patchNode(old, node);
    // What arrives later is folded, so that it does not displace what the user is reading.
    else if (olds.length && isLasting(node)) node.open = false;
    while (old && next && !kept.has(next)) next = next.nextSibling;
    if (old && old === next) next = next.nextSibling;
    else parent.insertBefore(old ?? node, next);
  }
}

function patchNode(old, node) {
  if (old.nodeType === Node.TEXT_NODE) return setText(old, node.data);
  for (const name of new Set([...old.getAttributeNames(), ...node.getAttributeNames()])) {
    const value = node.getAttribute(name);
    if (STATES.includes(name) || old.getAttribute(name) === value) continue;
    if (value === null) old.removeAttribute(name);
    else old.setAttribute(name, value);
  }
  patch(old, node);
}

/** Returns a text on one line. If it is too long, its middle is left out, because long keys often
 * differ at their end. */
export function oneLine(text) {
  const letters = lettersOf(text);
  const end = letters.length > 24 ? letters.splice(-10) : [];
  const parts = [letters.slice(0, 200), end].map((part) => el("span", {}, part.join("")));
  return el("span", { class: "one-line", title: text.slice(0, 1000) }, parts);
}

/** Returns a text whose commands, which are between backticks, are shown as code. */
export const withCode = (text) =>
  text.split("`").map((part, index) => (index % 2 ? el("code", {}, part) : part));

/** Returns the items of a <dl>, given an object of names and values. */
export const facts = (values) =>
  Object.entries(values).map(([name, value]) =>
    el("div", {}, el("dt", {}, name), el("dd", {}, value)),
  );
