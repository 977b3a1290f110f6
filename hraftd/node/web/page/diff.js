/** Shows how two values differ, line by line. */
import { h } from "./dom.js";
import { number } from "./words.js";

/** Above this product of their lengths, two runs of lines are not searched for lines in common. */
const MAX_COMPARISONS = 4_000_000;
/** How many unchanged lines surround a change, and how many lines and characters of each line are shown. */
const CONTEXT = 2;
const MAX_LINES = 200;
const MAX_WIDTH = 2000;
/** How many unchanged characters precede the first difference in a line that is too long. */
const LEAD = 40;
const TAGS = { "-": "del", "+": "ins" };

const linesOf = (value) => value?.replaceAll("\r", "␍").split("\n") ?? [];
const signed = (sign, lines) => lines.map((text) => ({ sign, text }));

/** Align two lists of lines along their longest common subsequence. */
function align(before, after) {
  if (before.length * after.length > MAX_COMPARISONS) return [...signed("-", before), ...signed("+", after)];
  // common[i][j] counts the lines that before[i:] and after[j:] have in common.
  const common = Array.from({ length: before.length + 1 }, () => new Uint16Array(after.length + 1));
  for (let i = before.length - 1; i >= 0; i -= 1) {
    for (let j = after.length - 1; j >= 0; j -= 1)
      common[i][j] = before[i] === after[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
  }
  const lines = [];
  let [i, j] = [0, 0];
  while (i < before.length && j < after.length) {
    let sign = common[i + 1][j] >= common[i][j + 1] ? "-" : "+";
    if (before[i] === after[j]) sign = " ";
    lines.push({ sign, text: sign === "+" ? after[j] : before[i] });
    if (sign !== "+") i += 1;
    if (sign !== "-") j += 1;
  }
  return [...lines, ...signed("-", before.slice(i)), ...signed("+", after.slice(j))];
}

/** Return all lines with their signs. Only the part between the first and the last difference needs aligning. */
function compare(before, after) {
  const shorter = Math.min(before.length, after.length);
  let [head, tail] = [0, 0];
  while (head < shorter && before[head] === after[head]) head += 1;
  while (head + tail < shorter && before.at(-1 - tail) === after.at(-1 - tail)) tail += 1;
  const middle = (lines) => lines.slice(head, lines.length - tail);
  const unchanged = (start, end) => signed(" ", before.slice(start, end));
  return [...unchanged(0, head), ...align(middle(before), middle(after)), ...unchanged(before.length - tail)];
}

/** Return the line that replaces a changed line or is replaced by it, if there is one. */
function counterpart(lines, place) {
  let [start, end] = [place, place];
  while (TAGS[lines[start - 1]?.sign]) start -= 1;
  while (TAGS[lines[end]?.sign]) end += 1;
  const sides = Object.groupBy(lines.slice(start, end), ({ sign }) => (sign === lines[place].sign ? "own" : "other"));
  return sides.other?.[sides.own.indexOf(lines[place])];
}

/** Return the text of a line, or the part of a long line that begins just before its first difference. */
function excerpt(lines, place) {
  const { sign, text } = lines[place];
  if (text.length <= MAX_WIDTH) return text;
  const other = (TAGS[sign] && counterpart(lines, place)?.text) || "";
  let same = 0;
  while (same < other.length && text[same] === other[same]) same += 1;
  const start = Math.max(0, same - LEAD);
  const end = start + MAX_WIDTH;
  return `${start ? "… " : ""}${text.slice(start, end)}${end < text.length ? " …" : ""}`;
}

/** Return an element with the changed lines and their context. A missing value is null. */
export function diff(before, after) {
  const lines = compare(linesOf(before), linesOf(after));
  const isNear = (place) =>
    lines.slice(Math.max(0, place - CONTEXT), place + CONTEXT + 1).some(({ sign }) => TAGS[sign]);
  const shown = lines.flatMap((line, place) => {
    if (isNear(place)) return line;
    return place === 0 || isNear(place - 1) ? { sign: "…", text: "" } : [];
  });
  const elements = shown.slice(0, MAX_LINES).map(({ sign }, place) =>
    h(TAGS[sign] ?? "span", {}, `${sign} ${excerpt(shown, place)}`));
  const rest = shown.length > MAX_LINES && h("span", {}, `… and ${number(shown.length - MAX_LINES)} more lines`);
  return h("pre", { class: "diff" }, elements, rest);
}
