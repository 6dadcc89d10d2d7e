// Converts numbers, times and bytes to text and back.

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];

export const number = (value) =>
  value == null ? "–" : whole.format(value).replaceAll(",", "\u202f");

/** Returns a number with about three digits. */
export function short(value) {
  if (value == null) return "–";
  if (Number.isInteger(value) || value >= 100) return number(value);
  return value.toFixed(value >= 10 ? 1 : 2);
}

export function size(bytes) {
  if (bytes == null) return "–";
  let unit = 0;
  for (; bytes >= 1024 && unit < UNITS.length - 1; unit++) bytes /= 1024;
  return `${unit && bytes < 10 ? bytes.toFixed(1) : Math.round(bytes)}\u00a0${UNITS[unit]}`;
}

export function duration(seconds) {
  if (seconds < 120) return `${Math.round(seconds)}\u00a0s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)}\u00a0min`;
  if (seconds < 172_800) return `${Math.floor(seconds / 3600)}\u00a0h`;
  return `${Math.floor(seconds / 86400)}\u00a0d`;
}

/** Returns a duration with fractions of a second, if it is short. */
export function brief(seconds) {
  if (seconds < 1) return `${Math.round(1000 * seconds)}\u00a0ms`;
  return seconds < 10 ? `${seconds.toFixed(1)}\u00a0s` : duration(seconds);
}

export const time = (ms) => new Date(ms).toLocaleTimeString("en-GB");

export const sentence = (text) =>
  `${text.charAt(0).toUpperCase()}${text.slice(1)}${/[.?]$/.test(text) ? "" : "."}`;

/** Returns "1 key" or "2 keys". */
export const counted = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;

/** Returns "1", "1 and 2" or "1, 2 and 3". */
export const list = (items) =>
  items.length < 2 ? items.join("") : `${items.slice(0, -1).join(", ")} and ${items.at(-1)}`;

// Keys and values

export const toBytes = (text) => new TextEncoder().encode(text);

export function fromBase64(text = "") {
  return Uint8Array.from(atob(text), (letter) => letter.charCodeAt(0));
}

export function toBase64(bytes) {
  let text = "";
  for (const byte of bytes) text += String.fromCharCode(byte);
  return btoa(text);
}

/** Returns the text of UTF-8, or null if the bytes are something else. */
export function textOrNull(bytes) {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
    return /[\u0000-\u0008\u000e-\u001f\u007f]/.test(text) ? null : text;
  } catch {
    return null;
  }
}

const hex = (byte) => byte.toString(16).padStart(2, "0");
const escaped = (bytes) => Array.from(bytes, (byte) => `\\x${hex(byte)}`).join("");
// Different names must look different. Invisible characters would break that rule, and so would a
// space beside another one, or at either end of a key or a folder. A backslash could begin an escape.
const UNCLEAR = /(?! )[\p{C}\p{Z}]|(?<=^|\/| ) | (?=$|\/| )|\\(?=x[0-9a-fA-F]{2})/u;

// The invisible characters within a standard emoji are not hidden, because they change its picture.
// An older browser does not know these sequences, and shows their parts.
const EMOJI =
  "unicodeSets" in RegExp.prototype
    ? new RegExp(String.raw`((?=\p{Extended_Pictographic})\p{RGI_Emoji})`, "gv")
    : /(?!)/gu;

/** Returns the matches of a pattern, except those within an emoji. */
export function matchesOutsideEmoji(text, pattern) {
  const inside = new Set();
  for (const { 0: emoji, index } of text.matchAll(EMOJI))
    for (let at = 0; at < emoji.length; at++) inside.add(index + at);
  return [...text.matchAll(new RegExp(pattern, "gu"))].filter(({ index }) => !inside.has(index));
}

/** Replaces the matches of a pattern, except those within an emoji. */
export function outsideEmoji(text, pattern, replace) {
  const places = new Set(matchesOutsideEmoji(text, pattern).map(({ index }) => index));
  return text.replace(new RegExp(pattern, "gu"), (one, at) => (places.has(at) ? replace(one) : one));
}

/** Returns the characters of a text, in which an emoji counts as one, so that no cut divides it. */
export const lettersOf = (text) =>
  text.split(EMOJI).flatMap((part, at) => (at % 2 ? part : Array.from(part)));

/** Returns a key as text, given its base64. Other bytes than printable text become escapes such as
 * \xff. */
export function keyText(base64) {
  const bytes = fromBase64(base64);
  const text = textOrNull(bytes);
  if (text !== null) return outsideEmoji(text, UNCLEAR, (letter) => escaped(toBytes(letter)));
  const isPlain = (byte) => byte > 32 && byte < 127 && byte !== 92;
  return Array.from(bytes, (b) => (isPlain(b) ? String.fromCharCode(b) : escaped([b]))).join("");
}

/** The inverse of `keyText`. */
export function keyBase64(text) {
  const parts = text.split(/\\x([0-9a-fA-F]{2})/);
  return toBase64(parts.flatMap((part, at) => (at % 2 ? parseInt(part, 16) : [...toBytes(part)])));
}

export const toHex = (bytes) => Array.from(bytes, hex).join(" ");

/** Returns the bytes of a text like "00 ff", or null if the text is something else. */
export function fromHexOrNull(text) {
  const digits = text.replace(/\s/g, "");
  if (digits.length % 2 || /[^0-9a-f]/i.test(digits)) return null;
  return Uint8Array.from(digits.match(/../g) ?? [], (pair) => parseInt(pair, 16));
}

/** Returns a hexadecimal dump with `width` bytes in a line. */
export function hexDump(bytes, width) {
  const digits = Math.max(4, bytes.length.toString(16).length);
  const lines = [];
  for (let at = 0; at < bytes.length; at += width) {
    const row = Array.from(bytes.subarray(at, at + width));
    const text = row.map((b) => (b > 31 && b < 127 ? String.fromCharCode(b) : "·")).join("");
    const offset = at.toString(16).padStart(digits, "0");
    lines.push(`${offset}  ${toHex(row).padEnd(3 * width)} ${text}`);
  }
  return lines.join("\n");
}

const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s"{}[\],:]+/g;
const JSON_DEPTH_MAX = 20; // deeper levels get no more indentation

/** Returns an object or an array with indentation, or null if the text is something else. Only
 * white space changes. JSON.stringify would round large numbers, and reorder or drop members. */
export function indentedJsonOrNull(text) {
  try {
    if (!/^\s*[{[]/.test(text) || !JSON.parse(text)) return null;
  } catch {
    return null;
  }
  let depth = 0;
  const line = (step) => `\n${"  ".repeat(Math.min((depth += step), JSON_DEPTH_MAX))}`;
  const placed = (token) => {
    if (token === "{" || token === "[") return token + line(1);
    if (token === "}" || token === "]") return line(-1) + token;
    return token === "," ? token + line(0) : token === ":" ? ": " : token;
  };
  return text.match(JSON_TOKEN).map(placed).join("");
}
