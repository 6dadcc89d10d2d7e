// Creates and updates elements. Text always becomes a text node, never HTML.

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
 * the selected text and open details survive. The children must have no event handlers. */
export function update(parent, ...children) {
  patch(parent, filled(document.createDocumentFragment(), {}, children));
}

function patch(parent, wanted) {
  const nodes = [...wanted.childNodes];
  while (parent.childNodes.length > nodes.length) parent.lastChild.remove();
  nodes.forEach((node, at) => {
    const old = parent.childNodes[at];
    if (!old) return parent.append(node);
    if (old.nodeName !== node.nodeName) return old.replaceWith(node);
    if (old.nodeType === Node.TEXT_NODE) return setText(old, node.data);
    for (const name of old.getAttributeNames())
      if (name !== "open" && !node.hasAttribute(name)) old.removeAttribute(name);
    for (const { name, value } of node.attributes)
      if (old.getAttribute(name) !== value) old.setAttribute(name, value);
    patch(old, node);
  });
}

/** Returns a text on one line. If it is too long, its middle is left out, because long keys often
 * differ at their end. */
export function oneLine(text) {
  const letters = Array.from(text);
  const end = letters.length > 24 ? letters.splice(-10) : [];
  const parts = [letters.slice(0, 200), end].map((part) => el("span", {}, part.join("")));
  return el("span", { class: "one-line", title: text.slice(0, 1000) }, parts);
}

/** Returns the items of a <dl>, given an object of names and values. */
export const facts = (values) =>
  Object.entries(values).map(([name, value]) =>
    el("div", {}, el("dt", {}, name), el("dd", {}, value)),
  );
