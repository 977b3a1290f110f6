/** The logs, as in figure 6 of the Raft paper. */
import { h, mark } from "./dom.js";

/** The widths in pixels of an entry, of one in a narrow table, and of the nodes' names. */
const CELL_WIDTH = 80;
const NARROW_CELL_WIDTH = 64;
const NAME_WIDTH = 70;
/** A table is narrow if it has room for fewer entries than this. */
const FEW = 6;

/**
 * Choose which indexes to show: first the end of every log, so that no row is blank. Then, as far as there is room,
 * the index after the longest log, and the entries before it.
 */
function chooseIndexes(members, room) {
  const ends = members.map((member) => member.last).filter(Boolean);
  const last = Math.max(0, ...ends);
  const chosen = new Set(ends);
  for (let index = last + 1; index > 0 && chosen.size < room; index -= 1) chosen.add(index);
  for (let index = last + 2; chosen.size < room; index += 1) chosen.add(index);
  return [...chosen].sort((a, b) => a - b);
}

export class Logs {
  constructor(table) {
    this.table = table;
  }

  /** Draw the end of each member's log, with as many entries as fit. */
  draw({ members, leader: leaderId }) {
    const width = this.table.parentElement.clientWidth - NAME_WIDTH;
    // With many nodes, an entry's term and text share one line, which cannot be narrower.
    const isFlat = members.length > 3;
    const cellWidth = width < FEW * CELL_WIDTH && !isFlat ? NARROW_CELL_WIDTH : CELL_WIDTH;
    const indexes = chooseIndexes(members, Math.floor(width / cellWidth));
    const leader = members.find((member) => member.id === leaderId);
    // Rebuild the cells only if one of them has changed.
    const logs = members.map(({ last, tail, texts, commit, stable, state }) =>
      [last, tail, texts, commit, stable, state]);
    const signature = JSON.stringify([indexes, cellWidth, leader?.next, leader?.match, logs]);
    if (signature === this.signature) return;
    this.signature = signature;
    mark(this.table, "class", isFlat ? "flat" : "");
    this.table.style.setProperty("--cell", `${cellWidth}px`);
    const headings = [h("th", { scope: "col" }, "entry"), ...indexes.map((index, place) =>
      h("th", { scope: "col", class: index > indexes[place - 1] + 1 && "gap" }, String(index)))];
    const rows = members.map((member) => this.row(member, indexes, member === leader ? null : leader));
    this.table.replaceChildren(h("thead", {}, h("tr", {}, headings)), h("tbody", {}, rows));
  }

  /** Build one member's row. If `leader` is given, mark its matchIndex and nextIndex for that member. */
  row({ id, tail, texts, last, commit, stable = last, state, outside }, indexes, leader) {
    const firstInTail = last - tail.length + 1;
    const cells = indexes.map((index) => {
      const term = tail[index - firstInTail];
      const text = texts[index - firstInTail];
      const isCommitted = index <= commit;
      const isSaved = index <= stable;
      const remarks = `${isCommitted ? ", committed" : ""}${isSaved ? "" : ", not on this disk yet"}`;
      const marks = `${leader?.match[id] === index ? "match " : ""}${leader?.next[id] === index ? "next" : ""}`;
      const entry = term !== undefined && h("div", {
        class: `${isCommitted ? "done" : "open"} t${term % 6}${isSaved ? "" : " unsaved"}`,
        title: `entry ${index}, term ${term}: ${text}${remarks}`,
      }, h("b", {}, String(term)), h("span", {}, text));
      const why = outside ? "runs in another terminal, and does not report its entries" : "has this entry";
      const unknown = !entry && index <= last && h("span", { title: `${id} ${why}` }, outside ? "?" : "…");
      const classes = `${marks} ${index === commit ? "commit" : ""}`;
      return h("td", { class: classes }, entry, unknown, h("small", {}, marks));
    });
    return h("tr", { class: state }, h("th", { scope: "row" }, id), cells);
  }
}
