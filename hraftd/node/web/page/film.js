/**
 * The time diagram: a lane for each node, and the messages between them. Dragging it goes back in time.
 * Time is stretched around messages, so that an election of a few milliseconds can be followed.
 */
import { mark } from "./dom.js";
import { countUpTo, isLost } from "./history.js";
import { sentence, time, tone } from "./words.js";

/** The minimum width of a message, in pixels. */
const STEP = 26;
/** The number of label rows above the lanes, and how many pixels a label may be from its event. */
const ROWS = 2;
const FAR = 160;
/** Pixels between two time labels, and the width of the nodes' names. */
const TIMES = 150;
const NAMES = 100;
/** Pixels per millisecond: the maximum, and the minimum when a long history has to fit. */
const FASTEST = 0.03;
const SLOWEST = 0.0025;
/** How many pixels each keyboard key scrolls. */
const KEYS = { ArrowLeft: -12, ArrowRight: 12, PageUp: -200, PageDown: 200, Home: -Infinity, End: Infinity };
/** Shorten a name in the middle, since names often differ only at the end. */
const short = (name) => (name.length > 10 ? `${name.slice(0, 4)}…${name.slice(-5)}` : name);
const FONT = "16px Helvetica, Arial, system-ui, sans-serif";
const THICKNESS = { leader: 20, candidate: 12, "pre-candidate": 12, learner: 2, nonvoter: 2 };
const STRIPES = { candidate: 5, "pre-candidate": 8 };

export class Film {
  /** With `isCalm`, no messages are drawn, and the scale shrinks to fit the history. */
  constructor(canvas, history, changed, { isCalm = false } = {}) {
    Object.assign(this, { canvas, history, changed, isCalm, points: [], held: null, rate: FASTEST });
    this.paint = canvas.getContext("2d");
    this.style = getComputedStyle(canvas);
    addEventListener("resize", changed);
    canvas.addEventListener("pointerdown", (event) => {
      canvas.setPointerCapture(event.pointerId);
      this.drag = { from: event.clientX, x: this.x(this.held ?? this.now) };
    });
    canvas.addEventListener("pointermove", ({ clientX, pointerId }) =>
      canvas.hasPointerCapture(pointerId) && this.hold(this.drag.x - (clientX - this.drag.from)));
    canvas.addEventListener("keydown", (event) => {
      const by = KEYS[event.key];
      if (!by) return;
      this.hold(this.x(this.held ?? this.now) + by);
      event.preventDefault();
    });
  }

  /** Freeze the view at a position, or follow the present if the position has reached it. */
  hold(x) {
    const [first] = this.isCalm ? this.points : this.history.statuses;
    this.held = x >= this.x(this.now) ? null : Math.max(first.at, this.time(x));
    this.changed();
  }

  /** Forget all events, before the history is read again. */
  reset() {
    this.points = [];
  }

  take(event) {
    const { points } = this;
    if (!points.length) points.push({ at: event.sent ?? event.at, x: 0 });
    if (event.kind !== "message" || !event.words) return;
    const from = Math.max(event.sent, points.at(-1).at);
    if (event.at <= from) return;
    const x = this.x(from);
    points.push({ at: from, x }, { at: event.at, x: x + Math.max(STEP, (event.at - from) * this.rate) });
  }

  /** Convert between a time and a position. */
  x = (at) => this.convert(at, "at", "x");
  time = (x) => this.convert(x, "x", "at");

  convert(value, from, to) {
    const place = Math.max(0, countUpTo(this.points, from, value) - 1);
    const a = this.points[place];
    const b = this.points[place + 1] ?? { at: a.at + 1, x: a.x + this.rate };
    return a[to] + ((value - a[from]) / (b[from] - a[from])) * (b[to] - a[to]);
  }

  /** Return a colour from the style sheet, for the current light or dark theme. */
  colour = (name) => this.style.getPropertyValue(`--${name}`);

  /** Clear and resize the canvas, and return its width. */
  clear(height) {
    const { canvas, paint } = this;
    const [width, scale] = [canvas.parentElement.clientWidth, devicePixelRatio * (canvas.currentCSSZoom ?? 1)];
    Object.assign(canvas, { width: width * scale, height: height * scale });
    Object.assign(paint, { font: FONT, textBaseline: "middle" });
    paint.scale(scale, scale);
    return width;
  }

  draw(now) {
    this.now = now;
    const { canvas, paint, history, points } = this;
    const { members } = history.status(now);
    const row = members.length > 5 ? 16 : members.length > 3 ? 22 : 28;
    const top = ROWS * 20 + 4;
    const bottom = top + members.length * row;
    const width = this.clear(bottom + 22);
    if (this.isCalm) this.rate = Math.min(FASTEST, Math.max(SLOWEST, (width - NAMES) / (now - points[0].at)));
    // A short history starts at the left edge and grows to the right.
    const head = Math.min(width - 14, NAMES + this.x(now));
    const shown = this.held ?? now;
    const shift = head - this.x(shown);
    const view = { shown, place: (at) => this.x(at) + shift, first: this.time(Math.max(0, NAMES - shift)) };
    const lanes = new Map(members.map(({ id }, place) => [id, top + (place + 0.5) * row]));
    mark(canvas, "aria-valuenow", Math.round((100 * this.x(shown)) / this.x(now)));
    mark(canvas, "aria-valuetext", this.held === null ? "now" : time(shown));
    this.messages(lanes, view);
    for (const [id, y] of lanes) this.lane(id, y, view);
    // The names cover whatever scrolls past the left edge.
    paint.fillStyle = this.colour("paper");
    paint.fillRect(0, top, NAMES - 6, bottom - top);
    for (const [id, y] of lanes) this.write(short(id), 2, y, this.colour("ink"), NAMES - 10);
    this.words(lanes, view, top);
    this.times(shift, { head, bottom });
    paint.fillStyle = this.colour("ink");
    paint.fillRect(head, top - 4, 2, bottom - top + 8);
  }

  write(words, x, y, colour, room) {
    this.paint.fillStyle = colour;
    this.paint.fillText(words, x, y, room);
  }

  /** Draw a lane: thick for a leader, striped for a candidate, thin for a follower, dotted if silent. */
  lane(id, y, { place, shown, first }) {
    const { paint } = this;
    const spans = [{ at: -Infinity, state: "up" }];
    for (const one of this.history.events)
      if (one.node === id && (one.kind === "role" || one.kind === "process") && one.at <= shown)
        spans.push({ ...spans.at(-1), ...one, state: one.state ?? spans.at(-1).state });
    spans.forEach(({ at, state, role, term }, index) => {
      const until = spans[index + 1]?.at ?? shown;
      if (until < first || !role || role === "unknown" || state === "down") return;
      const [x, end] = [place(Math.max(at, first)), place(until)];
      const isUp = state === "up";
      const thick = isUp ? THICKNESS[role] ?? 4 : 3;
      const stripe = isUp ? STRIPES[role] : STRIPES.candidate;
      paint.fillStyle = this.colour(isUp ? `t${term % 6}` : "quiet");
      for (let from = x; from < end; from += stripe ?? Infinity)
        paint.fillRect(from, y - thick / 2, stripe ? Math.min(3, end - from) : end - from, thick);
      const from = Math.max(x, NAMES);
      if (role === "leader" && isUp && end - from > 116)
        this.write(`leads term ${term}`, from + 6, y + 1, this.colour(`on${term % 6}`));
    });
  }

  messages(lanes, { place, shown, first }) {
    const { paint } = this;
    for (const flight of this.history.flightsBetween(first, shown)) {
      const { from, to, start, end, arrived, lost, words, term, what } = flight;
      if (!words || !lanes.has(from) || !lanes.has(to)) continue;
      const [y1, y2] = [lanes.get(from), lanes.get(to)];
      const isGone = isLost(flight, shown);
      let part = Math.min(1, (shown - start) / Math.max(end - start, 1e-6));
      if (isGone) part = lost ? 0.5 : 0.9;
      const [x1, x2, y] = [place(start), place(start + (end - start) * part), y1 + (y2 - y1) * part];
      paint.strokeStyle = paint.fillStyle = this.colour(isGone ? "bad" : `t${term % 6}`);
      paint.lineWidth = what === "voted" ? 2.5 : 1.5;
      paint.stroke(new Path2D(`M${x1},${y1}L${x2},${y}`));
      if (isGone) this.write("×", x2 - 5, y, this.colour("bad"));
      if (part < 1 || !arrived) continue;
      paint.beginPath();
      paint.arc(x2, y, 4, 0, 7);
      // A refused vote is a ring.
      if (words === "no") paint.stroke();
      else paint.fill();
    }
  }

  /** Label events at their position or a little to the left, newest first, as far as space allows. */
  words(lanes, { place, shown, first }, top) {
    const starts = Array(ROWS).fill(this.canvas.clientWidth);
    for (const moment of this.history.events.toReversed()) {
      const words = moment.at >= first && moment.at <= shown && tone(moment) && sentence(moment);
      if (!words) continue;
      const [at, { width }] = [place(moment.at), this.paint.measureText(words)];
      const wanted = Math.min(at, this.canvas.clientWidth - width);
      const row = starts.findIndex((start) => start - width >= Math.max(0, wanted - FAR));
      if (row < 0) continue;
      const x = Math.min(starts[row] - width, wanted);
      this.write(words, x, 10 + row * 20, this.colour(tone(moment) || "ink"));
      this.paint.fillRect(at - 1, top - 4, 1, (lanes.get(moment.node) ?? top) - top);
      starts[row] = x - 14;
    }
  }

  times(shift, { head, bottom }) {
    let before = "";
    for (let x = TIMES * Math.ceil((NAMES - shift) / TIMES); x + shift < head - 60; x += TIMES) {
      const words = x >= 0 ? time(this.time(x)) : "";
      if (words !== before) this.write(words, x + shift, bottom + 13, this.colour("quiet"));
      before = words;
    }
  }
}
