/** The nodes in a ring: their roles, the messages between them, and a menu of actions. */
import { get, h, mark, s, say } from "./dom.js";
import { isLost, wireKey } from "./history.js";
import { PROCESS, WIRE } from "./states.js";
import { role } from "./words.js";

/** The minimum time for which a live message is visible, in milliseconds. */
const MIN_FLIGHT_TIME = 250;
/** How long a node shows its response to a vote request, in milliseconds. */
const VOTE_LABEL_TIME = 5000;
/** How long a cross marks a lost message, in milliseconds. */
const LOST_MARK_TIME = 700;
/** How long the pulse of a heartbeat takes to fade, in milliseconds. */
const PULSE_TIME = 600;
/** For how many milliseconds a reported timer runs on. After that, the reports that reset it were left out. */
const MAX_STATUS_AGE = 250;

/** For each state of a wire: the state that a click leads to, and the menu's verb for that change. */
const WIRE_CLICKS = {
  [WIRE.healthy]: { next: WIRE.cut, verb: "cut" },
  [WIRE.cut]: { next: WIRE.slow, verb: "slow down" },
  [WIRE.slow]: { next: WIRE.healthy, verb: "repair" },
};
/** For each state of a disk: the menu item that leads to it, and the label and the symbol at the node. */
const DISKS = {
  healthy: { action: "heal the disk", label: "", symbol: "" },
  slow: { action: "slow down the disk", label: "slow disk", symbol: "M-6,4h0M0,4h0M6,4h0" },
  hung: { action: "hang the disk", label: "hung disk", symbol: "M-4,0l8,8M4,0l-8,8" },
};
const CYLINDER = "M-11,-8v17a11,4 0 0 0 22,0v-17a11,4 0 0 0 -22,0a11,4 0 0 0 22,0";
const CROSS = "M-7,-7L7,7M7,-7L-7,7";

const overlap = (a, b) => a.left < b.right && a.right > b.left && a.top < b.bottom && a.bottom > b.top;

/** Scale values linearly, so that they range from `from` to `to`. */
function rescale(values, from, to) {
  const min = Math.min(...values);
  const max = Math.max(...values);
  return values.map((value) => (max > min ? from + ((value - min) / (max - min)) * (to - from) : (from + to) / 2));
}

/** Return the CSS class for a ring with this many nodes. */
function sizeClass(count) {
  if (count > 5) return "crowded";
  return count > 3 ? "many" : "few";
}

export class Ring {
  /** Without `actions`, as in a recording, the ring does not respond to clicks. */
  constructor(container, actions) {
    Object.assign(this, { container, actions, nodes: new Map(), wires: new Map() });
    this.lines = s("g");
    this.discs = s("g");
    this.messages = s("g", { class: "flights" });
    this.svg = s("svg", { "aria-hidden": "true" }, this.lines, this.discs, this.messages);
    container.append(this.svg);
    if (!actions) return;
    get("menu").addEventListener("click", () => get("menu").hidePopover());
    const changeWire = ({ target }, state) => {
      const wire = [...this.wires.values()].find(({ element }) => element.contains(target));
      if (wire) actions.wires(wire.a.id, [wire.b.id], state ?? this.nextClick(wire.a.id, wire.b.id).next);
    };
    this.lines.addEventListener("click", (event) => changeWire(event));
    // Dragging across several wires cuts them all.
    this.lines.addEventListener("pointerover", (event) => event.buttons && changeWire(event, WIRE.cut));
  }

  /** Return what a click does to a wire. Actions always concern the present, even while the past is shown. */
  nextClick(a, b) {
    return WIRE_CLICKS[this.history.wires(Infinity).get(wireKey(a, b)) ?? WIRE.healthy];
  }

  /** Arrange the nodes in a ring that fills the space, with labels outside it, or below if narrow. */
  layOut(members) {
    const { clientWidth: width, clientHeight: height } = this.container;
    const signature = `${width} ${height} ${members.map((member) => member.id)}`;
    if (signature === this.signature || !width) return;
    this.signature = signature;
    const isNarrow = width < 560;
    const size = sizeClass(members.length);
    mark(this.container, "class", `${isNarrow ? "narrow" : "wide"} ${size}`);
    this.radius = width < 650 ? 36 : 46;
    if (size === "crowded") this.radius = 32;
    this.container.style.setProperty("--radius", `${this.radius}px`);

    let sideMargin = isNarrow ? 62 : 150 + this.radius;
    // A narrow, crowded ring has no labels.
    if (isNarrow && size === "crowded") sideMargin = this.radius + 8;
    let bottomMargin = height > 380 ? 40 : 20;
    if (isNarrow && size !== "crowded") bottomMargin = 112;
    const angles = members.map((_, index) => ((index + 0.5) / members.length) * 2 * Math.PI);
    const xs = rescale(angles.map((angle) => Math.sin(angle)), sideMargin, width - sideMargin);
    const ys = rescale(angles.map((angle) => -Math.cos(angle)), this.radius + 12, height - this.radius - bottomMargin);
    const nodes = members.map(({ id }, index) => this.createNode(id, xs[index], ys[index]));
    this.nodes = new Map(nodes.map((node) => [node.id, node]));
    this.container.replaceChildren(this.svg, ...nodes.flatMap((node) => [node.button, node.labels]));
    this.discs.replaceChildren(...nodes.map((node) => node.disc));
    this.createWires(nodes);
  }

  /** Create a line between each pair of nodes. */
  createWires(nodes) {
    this.wires = new Map();
    for (const [index, a] of nodes.entries()) {
      for (const b of nodes.slice(index + 1)) {
        const line = { x1: a.x, y1: a.y, x2: b.x, y2: b.y, pathLength: 100 };
        const element = s("g", {}, s("line", { ...line, class: "hit-area" }), s("line", line));
        this.wires.set(wireKey(a.id, b.id), { a, b, element });
      }
    }
    this.lines.replaceChildren(...[...this.wires.values()].map((wire) => wire.element));
  }

  /** Create the elements of a node whose centre is at (x, y). */
  createNode(id, x, y) {
    const r = this.radius;
    const centre = this.container.clientWidth / 2;
    // The disk is on the side that faces away from the other nodes.
    const outwards = x > centre ? 1 : -1;
    const corner = `translate(${outwards * (0.7 * r + 9)} ${-0.7 * r - 5})`;
    const disc = s("g", { transform: `translate(${x} ${y})` },
      s("circle", { r: r + 7, class: "pulse" }),
      s("circle", { r }),
      s("circle", { r: r + 6, class: "timer", pathLength: 1, transform: "rotate(-90)" }),
      s("g", { transform: corner }, s("path", { d: CYLINDER }), s("path")));
    const button = h("button", { type: "button", disabled: !this.actions, onclick: () => this.openMenu(id) },
      h("b", {}, id), h("span"));
    const fromCentre = Math.round(x - centre);
    const side = fromCentre < 0 ? "left" : "right";
    const labels = h("div", { class: `labels ${side}${fromCentre === 0 ? " low" : ""}` },
      h("b"), h("span"), h("span", { class: "yes" }), h("q"), h("strong"));
    for (const { style } of [button, labels]) Object.assign(style, { left: `${x}px`, top: `${y}px` });
    return { id, x, y, disc, button, labels };
  }

  /** Draw the nodes, wires and messages as they were at the time `at`. */
  draw(history, at, isLive) {
    this.history = history;
    this.status = history.status(at);
    this.layOut(this.status.members);
    const recent = history.flightsBetween(at - VOTE_LABEL_TIME, at);
    for (const member of this.status.members) {
      const sent = recent.filter((message) => message.from === member.id);
      this.drawDisc(member, at, sent);
      this.drawLabels(member, sent);
    }
    const states = history.wires(at);
    for (const [key, wire] of this.wires) mark(wire.element, "class", states.get(key) ?? WIRE.healthy);
    const minTime = isLive ? MIN_FLIGHT_TIME : 0;
    this.messages.replaceChildren(...recent.flatMap((message) => this.createMessage(message, at, minTime) ?? []));
    this.removeOverlaps();
  }

  /** Remove message labels that overlap a node, another label or another message. */
  removeOverlaps() {
    const obstacles = this.container.querySelectorAll(".node, .labels > *, .flights :is(circle, path)");
    const occupied = [...obstacles].map((element) => element.getBoundingClientRect());
    for (const label of this.messages.querySelectorAll("text")) {
      const box = label.getBoundingClientRect();
      if (occupied.some((other) => overlap(box, other))) label.remove();
      else occupied.push(box);
    }
  }

  /** Draw a node's role, term, disk, election timer and heartbeat. `sent` has its recent messages. */
  drawDisc(member, at, sent) {
    const { id, state, term, patience: maxTimeout, timer, disk = "healthy" } = member;
    const { disc, button } = this.nodes.get(id);
    const isRunning = state === PROCESS.running;
    const classes = `${isRunning ? member.role : state} t${term % 6}`;
    mark(disc, "class", classes);
    mark(button, "class", `node ${classes}`);
    say(button.lastChild, `term ${term}`);
    const [pulse, , arc, diskIcon] = disc.children;
    mark(diskIcon, "class", `disk ${disk}-disk`);
    mark(diskIcon.lastChild, "d", DISKS[disk].symbol);
    const hasTimer = isRunning && member.votes && member.role !== "leader";
    // A recording has the timer's deadline, while a live node reports the time left.
    const elapsed = Math.min(at - this.status.at, MAX_STATUS_AGE);
    const remaining = member.due === undefined ? timer - elapsed : member.due - at;
    const timeLeft = hasTimer ? Math.max(0, remaining) : 0;
    mark(arc, "stroke-dasharray", `${(timeLeft / (maxTimeout || 1)).toFixed(3)} 2`);
    const heartbeat = sent.findLast((message) => message.what === "append");
    const age = heartbeat ? (at - heartbeat.start) / PULSE_TIME : 1;
    mark(pulse, "r", (this.radius + 7 + 8 * Math.min(1, age)).toFixed(1));
    mark(pulse, "opacity", Math.max(0, 1 - age).toFixed(2));
  }

  /** Draw the text beside a node: its role, its part in the election, and the state of its disk. */
  drawLabels(member, sent) {
    const { id, state, term, vote, disk = "healthy" } = member;
    const [roleLabel, voteLabel, tallyLabel, responseLabel, diskLabel] = this.nodes.get(id).labels.children;
    const isRunning = state === PROCESS.running;
    mark(diskLabel, "class", `${disk}-disk`);
    say(diskLabel, DISKS[disk].label);
    say(roleLabel, role(member));
    const choice = vote ? `voted for ${vote === id ? "itself" : vote}` : "has not voted";
    say(voteLabel, isRunning && member.votes && vote !== "" ? choice : "");
    const voters = this.status.members.filter(({ votes }) => votes).length;
    const tally = isRunning && member.role.endsWith("candidate") ? member.yes?.length : 0;
    say(tallyLabel, tally ? `yes: ${tally} of ${voters}` : "");
    const response = isRunning && sent.findLast((message) => message.what === "voted" && message.term === term);
    const reason = response?.why ? `: ${response.why}` : "";
    say(responseLabel, response ? `${response.words}${reason}` : "");
  }

  /** Create the element of a message, whose flight takes at least `minTime`. Return null if it is not visible. */
  createMessage(message, at, minTime) {
    const { from, to, start, end, lost, what, words: text, term } = message;
    const sender = this.nodes.get(from);
    const receiver = this.nodes.get(to);
    if (!sender || !receiver) return null;
    const arrival = Math.max(end, start + minTime);
    const isDropped = lost ? at >= (start + arrival) / 2 : isLost(message, at);
    if (at > arrival + (isDropped ? LOST_MARK_TIME : 0)) return null;
    let progress = Math.min(1, (at - start) / Math.max(1e-3, arrival - start));
    if (isDropped) progress = lost ? 0.5 : 0.9;
    const length = Math.hypot(receiver.x - sender.x, receiver.y - sender.y);
    const dx = (receiver.x - sender.x) / length;
    const dy = (receiver.y - sender.y) / length;
    const distance = this.radius + (length - 2 * this.radius) * progress;
    // Each direction has its side of the wire.
    const x = sender.x + dx * distance - dy * 9;
    const y = sender.y + dy * distance + dx * 9;
    const transform = `translate(${x.toFixed(1)} ${y.toFixed(1)})`;
    if (isDropped) return s("g", { transform, class: "lost" }, s("path", { d: CROSS }));
    // Labels face the middle, so that they do not cover a node.
    const anchor = x > this.container.clientWidth / 2 ? { x: -12, "text-anchor": "end" } : { x: 12 };
    return s("g", { transform, class: `${what} t${term % 6}` },
      s("circle", { r: text ? 8 : 4 }), text && s("text", { ...anchor, y: 5 }, text));
  }

  /** Open the menu for a node, its disk and its wires, which also works by keyboard. */
  openMenu(id) {
    const { state, disk, http, scheme } = this.history.status(Infinity).members.find((member) => member.id === id);
    const peers = [...this.nodes.keys()].filter((peer) => peer !== id);
    const items = [];
    const add = (label, onclick) => items.push(h("button", { type: "button", onclick }, label));
    const addProcessItem = (label, next) => add(label, () => this.actions.process(id, next));
    const addWireItem = (label, next, ends) => add(label, () => this.actions.wires(id, ends, next));

    if (state === PROCESS.running) {
      addProcessItem("kill -9", PROCESS.stopped);
      if (this.status.pauses) addProcessItem("pause", PROCESS.paused);
      items.push(h("a", { href: `${scheme}//${http}/`, target: "_blank", rel: "noreferrer" }, "open its page"));
    } else if (state === PROCESS.paused) {
      addProcessItem("resume", PROCESS.running);
      addProcessItem("kill -9", PROCESS.stopped);
    } else {
      addProcessItem("start", PROCESS.running);
    }
    for (const [next, { action }] of Object.entries(DISKS)) {
      if (next !== disk) add(action, () => this.actions.disk(id, next));
    }
    if (peers.length > 1) {
      addWireItem("cut all links", WIRE.cut, peers);
      addWireItem("repair all links", WIRE.healthy, peers);
    }
    for (const peer of peers) {
      const { next, verb } = this.nextClick(id, peer);
      addWireItem(`${verb} the link to ${peer}`, next, [peer]);
    }

    const menu = get("menu");
    menu.replaceChildren(h("b", {}, id), ...items);
    menu.showPopover({ source: this.nodes.get(id).button });
    menu.querySelector("button").focus();
  }
}
