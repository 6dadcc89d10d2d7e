// Draws the nodes, and a line from the leader to each node that follows it.

import { svg } from "./dom.js";
import { hasLongId } from "./model.js";

const RADIUS = 27;
const LABEL_HEIGHT = 42;
const calm = matchMedia("(prefers-reduced-motion: reduce)");

export class Picture {
  #container;
  #parts = new Map(); // node ID -> the node's part of the picture
  #shape = "";
  #commit = 0;
  #model = null;

  constructor(container) {
    this.#container = container;
    new ResizeObserver(() => this.#model && this.show(this.#model)).observe(container);
  }

  show(model) {
    this.#model = model;
    const width = Math.max(260, Math.min(this.#container.clientWidth, 520));
    const ids = model.nodes.map((node) => node.id);
    const shape = `${width} ${ids}`;
    if (shape !== this.#shape) this.#build(model.nodes, width);
    this.#shape = shape;
    const at = new Map(model.nodes.map((node) => [node.id, this.#parts.get(node.id).at]));
    const commit = Math.max(0, ...model.nodes.map((node) => node.reply.commit ?? 0));
    const moves = commit > this.#commit && this.#commit > 0 && !calm.matches;
    this.#commit = commit;
    for (const node of model.nodes) {
      const part = this.#parts.get(node.id);
      part.group.setAttribute("class", `node ${kindOf(node, model)}`);
      part.state.textContent = stateOf(node, model);
      const target = at.get(node.follows);
      part.line.setAttribute("class", target ? "link" : "link cut");
      if (!target) continue;
      const [from, to] = between(target, part.at);
      for (const [name, value] of Object.entries({ x1: from.x, y1: from.y, x2: to.x, y2: to.y }))
        part.line.setAttribute(name, value);
      if (moves) send(part.dot, from, to);
    }
  }

  #build(nodes, width) {
    const height = nodes.length === 1 ? 130 : nodes.length === 2 ? 150 : 250;
    const positions = nodes.map((_, index) => positionOf(index, nodes.length, width, height));
    this.#parts.clear();
    const lines = svg("g");
    const groups = svg("g");
    nodes.forEach((node, index) => {
      const at = positions[index];
      const line = svg("line", { class: "link cut" });
      const dot = svg("circle", { class: "entry-dot", r: 4 });
      const state = svg("text", { x: at.x, y: at.y + RADIUS + 34, class: "state" });
      const short = /\d{1,3}$/.exec(node.name)?.[0] ?? node.name.slice(0, 3);
      const number = hasLongId(node.member) ? short : node.id.slice(-3);
      const group = svg(
        "g",
        {},
        svg("circle", { cx: at.x, cy: at.y, r: RADIUS }),
        svg("text", { x: at.x, y: at.y + 7, class: "id" }, number),
        svg("text", { x: at.x, y: at.y + RADIUS + 18, class: "name" }, node.name),
        state,
      );
      lines.append(line, dot);
      groups.append(group);
      this.#parts.set(node.id, { at, line, dot, state, group });
    });
    // The headline and the table contain the same facts as text.
    const drawing = { viewBox: `0 0 ${width} ${height}`, width, height, "aria-hidden": "true" };
    this.#container.replaceChildren(svg("svg", drawing, lines, groups));
  }
}

function positionOf(index, count, width, height) {
  const middle = { x: width / 2, y: (height - LABEL_HEIGHT) / 2 + 2 };
  if (count === 1) return middle;
  const angle = count === 2 ? Math.PI * (1 + index) : -(2 * Math.PI * index) / count - Math.PI / 2;
  const across = width / 2 - 62;
  // The points of a triangle do not use the lower part of a circle.
  const down = (height - LABEL_HEIGHT) / 2 - RADIUS - 4;
  const sink = count === 3 ? down * 0.25 : 0;
  const stretch = count === 3 ? 1.25 : 1;
  return {
    x: middle.x + across * Math.cos(angle),
    y: middle.y + sink + down * stretch * Math.sin(angle),
  };
}

/** Returns the ends of a line that touches both circles. */
function between(from, to) {
  const [x, y] = [to.x - from.x, to.y - from.y];
  const gap = (RADIUS + 7) / Math.hypot(x, y);
  return [
    { x: from.x + x * gap, y: from.y + y * gap },
    { x: to.x - x * gap, y: to.y - y * gap },
  ];
}

function send(dot, from, to) {
  const translate = ({ x, y }) => `translate(${x}px, ${y}px)`;
  dot.animate(
    [
      { transform: translate(from), opacity: 1 },
      { transform: translate(to), opacity: 1, offset: 0.9 },
      { transform: translate(to), opacity: 0 },
    ],
    { duration: 700, easing: "ease-in-out" },
  );
}

function kindOf(node, model) {
  if (node.isMissing) return "missing";
  if (node.isLeader) return "leader";
  return model.leader && (node.follows || node.isAwaited) ? "follower" : "candidate";
}

function stateOf(node, model) {
  if (node.isLeader) return "leader";
  if (node.isMissing) return "not responding";
  if (node.member.state !== "member") return node.member.state;
  if (!model.leader) return "waiting";
  if (!node.follows) return "no leader";
  return node.member.role === "voter" ? "follower" : node.member.role;
}
