// Says what an action has changed, or why it has failed. The message floats, so no row moves.

import { $, setText } from "./dom.js";

const SHOWN_MS = 10_000;
const READING_MS = 1500;

let timer = 0;
let reportedAt = 0;

function show(text, tone) {
  clearTimeout(timer);
  reportedAt = text ? Date.now() : 0;
  $("outcome").className = tone;
  setText($("outcome"), text);
}

export const clearOutcome = () => show("", "");

export function reportChange(text) {
  show(text, "good");
  timer = setTimeout(clearOutcome, SHOWN_MS);
}

/** A failure stays until the user does something else. */
export const reportFailure = (text) => show(text, "bad");

/** Says nothing about a click that only repeats the one whose outcome has just appeared. */
export function reportIgnoredClick() {
  if (Date.now() - reportedAt > READING_MS)
    reportFailure("That click was ignored, because the list had just changed. Try again.");
}

addEventListener("hashchange", () => $("outcome").className === "bad" && clearOutcome());
