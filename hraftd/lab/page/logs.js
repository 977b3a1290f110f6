/** The logs, as in figure 6 of the Raft paper. */
import { h, mark } from "./dom.js";

/** The width of an entry and of the nodes' names, in pixels. */
const CELL = 80;
const NAME = 70;

export class Logs {
  constructor(host) {
    this.host = host;
  }

  draw({ members, leader }) {
    const last = Math.max(...members.map((one) => one.last));
    const count = Math.max(2, Math.floor((this.host.parentElement.clientWidth - NAME) / CELL) - 1);
    const first = Math.max(1, last - count + 1);
    const leads = members.find((one) => one.id === leader);
    // Rebuild the cells only if one of them has changed.
    const shown = members.map((one) => [one.last, one.tail, one.texts, one.commit, one.stable, one.state]);
    const signature = JSON.stringify([first, count, leads?.next, leads?.match, shown]);
    if (signature === this.signature) return;
    this.signature = signature;
    mark(this.host, "class", members.length > 3 ? "flat" : "");
    const indexes = Array.from({ length: count + 1 }, (_, place) => first + place);
    const titles = ["entry", ...indexes].map((one) => h("th", { scope: "col" }, String(one)));
    this.host.replaceChildren(h("thead", {}, h("tr", {}, titles)),
      h("tbody", {}, members.map((one) => this.row(one, indexes, one.id === leader ? null : leads))));
  }

  row({ id, tail, texts, last, commit, stable = last, state }, indexes, leads) {
    const cells = indexes.map((index) => {
      const place = index - (last - tail.length + 1);
      const term = tail[place];
      const isCommitted = index <= commit;
      const isSaved = index <= stable;
      const remarks = `${isCommitted ? ", committed" : ""}${isSaved ? "" : ", not on this disk yet"}`;
      const marks = `${leads?.match[id] === index ? "match " : ""}${leads?.next[id] === index ? "next" : ""}`;
      const entry = term !== undefined && h("div", {
        class: `${isCommitted ? "done" : "open"} t${term % 6}${isSaved ? "" : " unsaved"}`,
        title: `entry ${index}, term ${term}: ${texts[place]}${remarks}`,
      }, h("b", {}, String(term)), h("span", {}, texts[place]));
      return h("td", { class: `${marks} ${index === commit ? "commit" : ""}` }, entry, h("small", {}, marks));
    });
    return h("tr", { class: state }, h("th", { scope: "row" }, id), cells);
  }
}
