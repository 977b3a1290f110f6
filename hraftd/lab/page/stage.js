/** The laboratory: one moment of a live or recorded cluster, as a ring, as logs and in the time diagram. */
import { get, h, say } from "./dom.js";
import { Film } from "./film.js";
import { History } from "./history.js";
import { Logs } from "./logs.js";
import { Node } from "./node.js";
import { Tour, verdict } from "./questions.js";
import { Ring } from "./ring.js";
import { failure, time, tolerance } from "./words.js";

const FRAME = 50;
/** The page runs this many milliseconds behind, so that every node's report has arrived. */
const BEHIND = 200;
/** How many pixels of the time diagram a replay advances per frame. */
const REPLAY = 1.6;
/** How many events can be saved: enough for a lesson. */
const SAVED = 30_000;

/** A saved page contains its events. */
const recorded = JSON.parse(get("content")?.textContent ?? "null");
const history = new History(recorded ? Infinity : undefined);
const source = new Node();
const events = [];

/** The actions on the cluster, as requests to `hraftd dev`. */
const act = {
  process: (node, state) => post("process", { node, state }),
  wires: (node, others, state) => post("wires", { node, others, state }),
  disk: (node, state) => post("disk", { node, state }),
  speed: (times) => post("speed", { times }),
  /** Write x, optionally at a given node, even one that only believes that it leads. */
  write: (value, at) => post(at ? `nodes/${at}/txn` : "txn?forward", { then: [{ set: "x", value }] }),
};

async function post(path, content) {
  say(get("trouble"), "");
  film.held = null;
  await source.post(path, content).catch((error) => say(get("trouble"), failure(error, "done")));
}

const film = new Film(document.querySelector("#film canvas"), history, () => draw());
const ring = new Ring(get("ring"), recorded ? null : act);
const logs = new Logs(document.querySelector("#logs table"));
const tour = new Tour(get("caption"), history, act);
const [play, now] = document.querySelectorAll("#film button");
const [speed, save] = document.querySelectorAll("header :is(input, button)");
let isPlaying = false;

function draw() {
  if (!history.statuses.length) return;
  const present = recorded?.end ?? Date.now() - BEHIND;
  const at = film.held ?? present;
  const isPast = film.held != null;
  const status = history.status(at);
  const { leader, term, tolerates, times = 1 } = status;
  film.draw(present);
  logs.draw(status);
  if (!recorded) tour.draw(history.status(present), present);
  document.body.classList.toggle("past", isPast);
  const words = leader
    ? `${leader} leads term ${term}. ${tolerance(tolerates)}`
    : "There is no leader, so writes are not possible.";
  say(get("headline"), words);
  say(get("pace"), recorded ? time(at) : isPast ? `${((present - at) / 1000).toFixed(1)} s ago` : "");
  if (speed !== document.activeElement) speed.value = times;
  isPlaying &&= isPast;
  say(play, isPlaying ? "Stop" : "Replay");
  play.disabled = now.disabled = !isPast;
  // Last, because the ring fills whatever space the texts above it leave.
  ring.draw(history, at, !isPast);
}

function take(event) {
  const { kind, members, state } = event;
  if (kind === "connection") film.held = state === "lost" ? event.at - BEHIND : null;
  if (kind === "connection") return say(get("trouble"), state === "lost" ? "hraftd dev is not responding." : "");
  if (members?.every((one) => one.role === "unknown")) return null;
  history.keep(events, event, SAVED);
  history.take(event);
  return film.take(event);
}

/** Download the events so far as a self-contained page. */
async function download() {
  const text = `Saved on ${new Date().toLocaleString("en-GB")}.`;
  const content = { text, begin: events[0].at, end: Date.now() - BEHIND, events };
  const data = JSON.stringify(content).replaceAll("<", "\\u003c");
  const page = await (await fetch("save")).text();
  const file = new Blob([page.replace(">null<", () => `>${data}<`)], { type: "text/html" });
  h("a", { href: URL.createObjectURL(file), download: "raft.html" }).click();
}

/** Show a recording's description, and its question if it has one. */
function pose({ text, choices = [], answer, why, at }) {
  const judge = (said) => {
    tour.say(verdict(`“${said}”`, `“${answer}”`, why), []);
    film.held = at;
  };
  tour.say(text, choices.map((one) => [one, () => judge(one)]));
}

play.addEventListener("click", () => (isPlaying = !isPlaying));
now.addEventListener("click", () => film.hold(Infinity));
speed.addEventListener("change", () => act.speed(Number(speed.value)));
save.addEventListener("click", download);
get("logs").querySelector("form").addEventListener("submit", (event) => {
  event.preventDefault();
  act.write(event.target.value.value);
});
if (recorded) {
  recorded.events.forEach(take);
  film.held = recorded.begin;
  isPlaying = !matchMedia("(prefers-reduced-motion: reduce)").matches;
  say(now, "End");
  pose(recorded);
} else source.start(take);
setInterval(() => {
  if (isPlaying) film.hold(film.x(film.held) + REPLAY);
  else if (!document.hidden) draw();
}, FRAME);
