// One click changes only the thing that the user was looking at, and only once. To make that true:
//
// * An update leaves the row under the pointer where it is.
// * An action ignores clicks while it is pending, and for a moment after it has appeared, moved or
//   changed its meaning, because nobody can have seen that and reacted yet.
// * The second click of a double click presses no button, whichever is there by then.
// * An Enter key that is held down presses a button or submits a form only once.

import { reportIgnoredClick } from "./outcome.js";

const REACTION_MS = 500;
const ACTIONS = "[data-request]";

let pointer = null; // the last position of the mouse or the finger in the window
let gapPixels = 0; // the space that replaces what has gone from above the row under the pointer
const holds = new WeakMap(); // button -> the number of reasons for which it ignores clicks

/** Makes a button ignore clicks until `promise` has settled, and for a moment afterwards. Unlike a
 * disabled button, it keeps the focus. */
export function hold(button, promise = Promise.resolve()) {
  const count = (step) => {
    holds.set(button, (holds.get(button) ?? 0) + step);
    button.ariaDisabled = holds.get(button) ? "true" : null;
  };
  const release = () => setTimeout(count, REACTION_MS, -1);
  count(1);
  promise.then(release, release);
}

/** Holds all actions, which a dialog has covered until now. */
export const holdActions = () => document.querySelectorAll(ACTIONS).forEach((one) => hold(one));

/** Calls `change()`, which changes the page although the user may be about to click. */
export function steadily(change) {
  const [actions, rows] = [placesOfActions(), rowsUnderPointer()];
  change();
  const anchor = rows.find(({ row }) => row.isConnected);
  if (anchor) moveTo(anchor);
  else setSpace(0, 0);
  for (const [button, { x, y, request }] of placesOfActions()) {
    const old = actions.get(button);
    const isSame = old?.request === request && Math.hypot(old.x - x, old.y - y) < 2;
    if (!isSame) hold(button);
  }
}

function placesOfActions() {
  const placeOf = (button) => {
    const { x, y } = button.getBoundingClientRect();
    return [button, { x, y, request: button.dataset.request }];
  };
  return new Map(Array.from(document.querySelectorAll(ACTIONS), placeOf));
}

/** Returns the parts of a table under the pointer with their positions, the innermost first. */
function rowsUnderPointer() {
  const rows = [];
  let row = pointer && document.elementFromPoint(pointer.x, pointer.y);
  for (; (row = row?.closest(".lists [data-key]")); row = row.parentElement)
    rows.push({ row, top: row.getBoundingClientRect().top });
  return rows;
}

/** Scrolls a row back to `top`. Where the page is too short for that, blank space is added. */
function moveTo({ row, top }) {
  const offset = row.getBoundingClientRect().top - top;
  if (Math.abs(offset) < 1) return;
  const wantedY = scrollY + offset - gapPixels; // the scroll position that would need no gap
  const y = Math.max(0, wantedY);
  setSpace(y - wantedY, y + innerHeight);
  scrollTo(scrollX, y);
}

function setSpace(gap, pageHeight) {
  gapPixels = gap;
  document.body.style.setProperty("--gap", `${gap}px`);
  document.body.style.minHeight = `${pageHeight}px`;
}

function ignoreUnintended(event) {
  const button = event.target.closest("button");
  if (!button || (event.detail < 2 && !holds.get(button))) return;
  event.preventDefault();
  event.stopPropagation();
  if (event.detail < 2 && button.matches(ACTIONS) && !button.ariaBusy) reportIgnoredClick();
}

function ignoreRepeatedEnter(event) {
  if (event.repeat && event.key === "Enter" && !event.target.matches("textarea"))
    event.preventDefault();
}

addEventListener("keydown", ignoreRepeatedEnter);
addEventListener("click", ignoreUnintended, { capture: true });
for (const type of ["pointermove", "pointerdown"])
  addEventListener(type, ({ clientX: x, clientY: y }) => (pointer = { x, y }));
document.documentElement.addEventListener("pointerleave", ({ pointerType }) => {
  if (pointerType === "mouse") pointer = null; // a finger leaves after each tap
});
