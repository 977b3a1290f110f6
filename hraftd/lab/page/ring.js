/** The nodes in a ring: their roles, the messages between them, and a menu of actions. */
import { get, h, mark, s, say } from "./dom.js";
import { isLost } from "./history.js";
import { role } from "./words.js";

/** The minimum milliseconds for which a message is visible, and for which a vote's reason stays. */
const SEEN = 250;
const SAID = 5000;

/** The state that a click on a wire leads to. */
const NEXT = { whole: "cut", cut: "slow", slow: "whole" };
const WIRE_ACTIONS = { cut: "cut", slow: "slow down", whole: "repair" };
/** For each state of a disk: the menu item that leads to it, and the words and the symbol at the node. */
const DISKS = {
  healthy: { action: "heal the disk", label: "", symbol: "" },
  slow: { action: "slow down the disk", label: "slow disk", symbol: "M-6,4h0M0,4h0M6,4h0" },
  hung: { action: "hang the disk", label: "hung disk", symbol: "M-4,0l8,8M4,0l-8,8" },
};
const CYLINDER = "M-11,-8v17a11,4 0 0 0 22,0v-17a11,4 0 0 0 -22,0a11,4 0 0 0 22,0";
const key = (a, b) => [a, b].sort().join(" ");

export class Ring {
  /** Without `act`, nothing can be done to the nodes. */
  constructor(host, act) {
    Object.assign(this, { host, act, places: new Map(), wires: new Map() });
    [this.lines, this.discs, this.messages] = [s("g"), s("g"), s("g", { class: "flights" })];
    this.svg = s("svg", { "aria-hidden": "true" }, this.lines, this.discs, this.messages);
    host.append(this.svg);
    if (!act) return;
    get("deeds").addEventListener("click", () => get("deeds").hidePopover());
    const change = ({ target }, state) => {
      const wire = [...this.wires.values()].find((one) => one.element.contains(target));
      if (wire) act.wires(wire.a.id, [wire.b.id], state ?? NEXT[wire.state]);
    };
    this.lines.addEventListener("click", (event) => change(event));
    // Dragging across several wires cuts them all.
    this.lines.addEventListener("pointerover", (event) => event.buttons && change(event, "cut"));
  }

  /** Arrange the nodes in a ring that fills the space, with labels outside it, or below if narrow. */
  layOut(members) {
    const { clientWidth: width, clientHeight: height } = this.host;
    const room = `${width} ${height} ${members.map((one) => one.id)}`;
    if (room === this.room || !width) return;
    this.room = room;
    const isNarrow = width < 560;
    const size = members.length > 5 ? "crowded" : members.length > 3 ? "many" : "few";
    mark(this.host, "class", `${isNarrow ? "narrow" : "wide"} ${size}`);
    const radius = (this.radius = size === "crowded" ? 32 : width < 650 ? 36 : 46);
    this.host.style.setProperty("--radius", `${radius}px`);
    const angle = (place) => ((place + 0.5) / members.length) * 2 * Math.PI;
    const points = members.map((_, place) => [Math.sin(angle(place)), -Math.cos(angle(place))]);
    const spread = (values, from, to) => {
      const [least, most] = [Math.min(...values), Math.max(...values)];
      return (value) => (most > least ? from + ((value - least) / (most - least)) * (to - from) : (from + to) / 2);
    };
    const side = isNarrow ? 62 : 150 + radius;
    const x = spread(points.map((one) => one[0]), side, width - side);
    const below = isNarrow && size !== "crowded" ? 112 : height > 380 ? 40 : 20;
    const y = spread(points.map((one) => one[1]), radius + 12, height - radius - below);
    const all = members.map(({ id }, place) => this.node(id, x(points[place][0]), y(points[place][1])));
    this.places = new Map(all.map((one) => [one.id, one]));
    this.host.replaceChildren(this.svg, ...all.flatMap((one) => [one.button, one.words]));
    this.discs.replaceChildren(...all.map((one) => one.disc));
    this.wires = new Map(all.flatMap((a, place) => all.slice(place + 1).map((b) => {
      const ends = { x1: a.x, y1: a.y, x2: b.x, y2: b.y, pathLength: 100 };
      return [key(a.id, b.id), { a, b, element: s("g", {}, s("line", { ...ends, class: "grip" }), s("line", ends)) }];
    })));
    this.lines.replaceChildren(...[...this.wires.values()].map((one) => one.element));
  }

  node(id, x, y) {
    const r = this.radius;
    // The disk is on the side that faces away from the other nodes.
    const corner = `translate(${(x > this.host.clientWidth / 2 ? 1 : -1) * (0.7 * r + 9)} ${-0.7 * r - 5})`;
    const disc = s("g", { transform: `translate(${x} ${y})` },
      s("circle", { r: r + 7, class: "pulse" }),
      s("circle", { r }),
      s("circle", { r: r + 6, class: "timer", pathLength: 1, transform: "rotate(-90)" }),
      s("g", { transform: corner }, s("path", { d: CYLINDER }), s("path")));
    const button = h("button", { type: "button", disabled: !this.act, onclick: () => this.open(id) },
      h("b", {}, id), h("span"));
    const fromCentre = Math.round(x - this.host.clientWidth / 2);
    const side = fromCentre < 0 ? "left" : fromCentre > 0 ? "right" : "right low";
    const words = h("div", { class: `words ${side}` },
      h("b"), h("span"), h("span", { class: "yes" }), h("q"), h("strong"));
    for (const one of [button, words]) Object.assign(one.style, { left: `${x}px`, top: `${y}px` });
    return { id, x, y, disc, button, words };
  }

  draw(history, at, isLive) {
    const status = (this.status = history.status(at));
    this.layOut(status.members);
    const recent = history.flights.filter((one) => one.start <= at && one.end >= at - SAID);
    for (const member of status.members) this.drawNode(member, status, at, recent);
    const wires = history.wires(at);
    for (const [ends, wire] of this.wires) mark(wire.element, "class", (wire.state = wires.get(ends) ?? "whole"));
    this.messages.replaceChildren(...recent.flatMap((one) => this.message(one, at, isLive ? SEEN : 0) ?? []));
    this.removeOverlaps();
  }

  /** Remove message labels that overlap a node, another label or another message. */
  removeOverlaps() {
    const others = this.host.querySelectorAll(".node, .words > *, .flights :is(circle, path)");
    const taken = [...others].map((one) => one.getBoundingClientRect());
    for (const words of this.messages.querySelectorAll("text")) {
      const { left, right, top, bottom } = words.getBoundingClientRect();
      const isHere = (one) => one.left < right && one.right > left && one.top < bottom && one.bottom > top;
      if (taken.some(isHere)) words.remove();
      else taken.push({ left, right, top, bottom });
    }
  }

  drawNode(member, status, at, recent) {
    const { id, state, term, vote, patience, timer, disk = "healthy" } = member;
    const { disc, button, words } = this.places.get(id);
    const isUp = state === "up";
    const shape = `${isUp ? member.role : state} t${term % 6}`;
    mark(disc, "class", shape);
    mark(button, "class", `node ${shape}`);
    say(button.lastChild, `term ${term}`);
    const [pulse, , arc, diskIcon] = disc.children;
    mark(diskIcon, "class", `disk ${disk}-disk`);
    mark(diskIcon.lastChild, "d", DISKS[disk].symbol);
    const isVoter = isUp && member.votes;
    // A recording has the timer's deadline, while a live node reports the time left.
    const left = isVoter && member.role !== "leader" ? Math.max(0, (member.due ?? status.at + timer) - at) : 0;
    mark(arc, "stroke-dasharray", `${(left / (patience || 1)).toFixed(3)} 2`);
    const beat = recent.findLast((one) => one.from === id && one.what === "append");
    const age = beat ? (at - beat.start) / 600 : 1;
    mark(pulse, "r", (this.radius + 7 + 8 * Math.min(1, age)).toFixed(1));
    mark(pulse, "opacity", Math.max(0, 1 - age).toFixed(2));
    const [what, voted, yes, said, diskLabel] = words.children;
    mark(diskLabel, "class", `${disk}-disk`);
    say(diskLabel, DISKS[disk].label);
    say(what, role(member));
    const choice = vote ? `voted for ${vote === id ? "itself" : vote}` : "has not voted";
    say(voted, isVoter && vote !== "" ? choice : "");
    const count = isUp && member.role.endsWith("candidate") ? member.yes?.length : 0;
    say(yes, count ? `yes: ${count} of ${status.members.filter((one) => one.votes).length}` : "");
    const answer = isUp && recent.findLast((one) => one.from === id && one.what === "voted" && one.term === term);
    say(said, answer ? `${answer.words}${answer.why ? `: ${answer.why}` : ""}` : "");
  }

  message(flight, at, least) {
    const { from, to, start, end, lost, what, words, term } = flight;
    const [a, b] = [this.places.get(from), this.places.get(to)];
    if (!a || !b) return null;
    const until = Math.max(end, start + least);
    const isGone = lost ? at >= (start + until) / 2 : isLost(flight, at);
    if (at > until + (isGone ? 700 : 0)) return null;
    const length = Math.hypot(b.x - a.x, b.y - a.y);
    const [dx, dy] = [(b.x - a.x) / length, (b.y - a.y) / length];
    const part = Math.min(1, (at - start) / Math.max(1e-3, until - start));
    let travelled = part;
    if (isGone) travelled = lost ? 0.5 : 0.9;
    const way = this.radius + (length - 2 * this.radius) * travelled;
    // Each direction has its side of the wire.
    const [x, y] = [a.x + dx * way - dy * 9, a.y + dy * way + dx * 9];
    const where = { transform: `translate(${x.toFixed(1)} ${y.toFixed(1)})` };
    if (isGone) return s("g", { ...where, class: "lost" }, s("path", { d: "M-7,-7L7,7M7,-7L-7,7" }));
    // Labels face the middle, so that they do not cover a node.
    const side = x > this.host.clientWidth / 2 ? { x: -12, "text-anchor": "end" } : { x: 12 };
    return s("g", { ...where, class: `${what} t${term % 6}` },
      s("circle", { r: words ? 8 : 4 }), words && s("text", { ...side, y: 5 }, words));
  }

  /** Open the menu for a node, its disk and its wires, which also works by keyboard. */
  open(id) {
    const { state, disk, http, scheme } = this.status.members.find((one) => one.id === id);
    const others = [...this.places.keys()].filter((one) => one !== id);
    const menu = get("deeds");
    const item = (words, onclick) => h("button", { type: "button", onclick }, words);
    const to = (wanted, words) => item(words, () => this.act.process(id, wanted));
    const wire = (wanted, words, ends) => item(words, () => this.act.wires(id, ends, wanted));
    const deeds = {
      up: () => [to("down", "kill -9"), this.status.pauses && to("still", "pause"),
        h("a", { href: `${scheme}//${http}/`, target: "_blank", rel: "noreferrer" }, "open its page")],
      still: () => [to("up", "resume"), to("down", "kill -9")],
      down: () => [to("up", "start")],
    };
    const each = others.map((other) => {
      const wanted = NEXT[this.wires.get(key(id, other)).state];
      return wire(wanted, `${WIRE_ACTIONS[wanted]} the link to ${other}`, [other]);
    });
    const all = [wire("cut", "cut all links", others), wire("whole", "repair all links", others)];
    const disks = Object.entries(DISKS).map(([wanted, { action }]) =>
      wanted !== disk && item(action, () => this.act.disk(id, wanted)));
    const some = [...deeds[state](), ...disks, ...(others.length > 1 ? all : []), ...each];
    menu.replaceChildren(h("b", {}, id), ...some.filter(Boolean));
    menu.showPopover({ source: this.places.get(id).button });
    menu.querySelector("button").focus();
  }
}
