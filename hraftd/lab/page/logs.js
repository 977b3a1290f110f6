/** The logs, as in figure 6 of the Raft paper. */
import { h, mark } from "./dom.js";

/** The widths of an entry and of the nodes' names, in pixels. */
const CELL_WIDTH = 80;
const NAME_WIDTH = 70;

export class Logs {
  constructor(table) {
    this.table = table;
  }

  /** Draw the end of each member's log, with as many entries as fit. */
  draw({ members, leader: leaderId }) {
    const last = Math.max(...members.map((member) => member.last));
    const columns = Math.floor((this.table.parentElement.clientWidth - NAME_WIDTH) / CELL_WIDTH);
    // The last column is for the index after the longest log.
    const count = Math.max(2, columns - 1);
    const first = Math.max(1, last - count + 1);
    const leader = members.find((member) => member.id === leaderId);
    // Rebuild the cells only if one of them has changed.
    const logs = members.map(({ last, tail, texts, commit, stable, state }) =>
      [last, tail, texts, commit, stable, state]);
    const signature = JSON.stringify([first, count, leader?.next, leader?.match, logs]);
    if (signature === this.signature) return;
    this.signature = signature;
    mark(this.table, "class", members.length > 3 ? "flat" : "");
    const indexes = Array.from({ length: count + 1 }, (_, offset) => first + offset);
    const headings = ["entry", ...indexes].map((text) => h("th", { scope: "col" }, String(text)));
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
      const unknown = outside && index <= last
        && h("span", { title: `${id} runs in another terminal, and does not report its entries` }, "unknown");
      const classes = `${marks} ${index === commit ? "commit" : ""}`;
      return h("td", { class: classes }, entry, unknown, h("small", {}, marks));
    });
    return h("tr", { class: state }, h("th", { scope: "row" }, id), cells);
  }
}
