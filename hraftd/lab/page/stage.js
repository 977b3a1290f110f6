/** The laboratory: a live or recorded cluster at one time, as a ring, as logs and in the time diagram. */
import { get, h, say } from "./dom.js";
import { Film } from "./film.js";
import { History } from "./history.js";
import { Logs } from "./logs.js";
import { Node } from "./node.js";
import { Tour, verdict } from "./questions.js";
import { Ring } from "./ring.js";
import { failure, time, tolerance } from "./words.js";

/** Milliseconds between frames. */
const FRAME_TIME = 50;
/** The page runs this many milliseconds behind, so that every node's report has arrived. */
const DISPLAY_LAG = 200;
/** How many pixels of the time diagram a replay advances per frame. */
const REPLAY_SPEED = 1.6;
/** How many events can be saved: enough for a lesson. */
const MAX_SAVED_EVENTS = 30_000;

/** A saved page contains its events. */
const recording = JSON.parse(get("content")?.textContent ?? "null");
const history = new History(recording ? Infinity : undefined);
const source = new Node();
const events = [];

/** The actions on the cluster, as requests to `hraftd dev`. */
const actions = {
  process: (node, state) => post("process", { node, state }),
  wires: (node, others, state) => post("wires", { node, others, state }),
  disk: (node, state) => post("disk", { node, state }),
  speed: (times) => post("speed", { times }),
  /** Write x, optionally at a given node, even one that only believes that it leads. */
  write: (value, node) => post(node ? `nodes/${node}/txn` : "txn?forward", { then: [{ set: "x", value }] }),
};

/** Send an action, return to the present, and show the error if the action fails. */
async function post(path, content) {
  say(get("error"), "");
  film.held = null;
  await source.post(path, content).catch((error) => say(get("error"), failure(error, "done")));
}

const film = new Film(document.querySelector("#film canvas"), history, () => draw());
const ring = new Ring(get("ring"), recording ? null : actions);
const logs = new Logs(document.querySelector("#logs table"));
const tour = new Tour(get("caption"), history, actions);
const [playButton, nowButton] = document.querySelectorAll("#film button");
const [speedInput, saveButton] = document.querySelectorAll("header :is(input, button)");
let isPlaying = false;

/** Draw the whole page, for the present or for the time that is selected in the diagram. */
function draw() {
  if (!history.statuses.length) return;
  const present = recording?.end ?? Date.now() - DISPLAY_LAG;
  const at = film.held ?? present;
  const isPast = film.held != null;
  const status = history.status(at);
  const { leader, term, tolerates, times = 1 } = status;
  film.draw(present);
  logs.draw(status);
  if (!recording) tour.draw(history.status(present), present);
  document.body.classList.toggle("past", isPast);
  const headline = leader
    ? `${leader} leads term ${term}. ${tolerance(tolerates)}`
    : "There is no leader, so writes are not possible.";
  say(get("headline"), headline);
  const age = isPast ? `${((present - at) / 1000).toFixed(1)} s ago` : "";
  say(get("time"), recording ? time(at) : age);
  if (speedInput !== document.activeElement) speedInput.value = times;
  isPlaying &&= isPast;
  say(playButton, isPlaying ? "Stop" : "Replay");
  playButton.disabled = nowButton.disabled = !isPast;
  // Last, because the ring fills whatever space the texts above it leave.
  ring.draw(history, at, !isPast);
}

/** Add a live or recorded event to the history. */
function handleEvent(event) {
  if (event.kind === "connection") {
    const isLost = event.state === "lost";
    film.held = isLost ? event.at - DISPLAY_LAG : null;
    say(get("error"), isLost ? "hraftd dev is not responding." : "");
    return;
  }
  // Skip a status from before any node has reported.
  if (event.members?.every((member) => member.role === "unknown")) return;
  history.keep(events, event, MAX_SAVED_EVENTS);
  history.take(event);
  film.take(event);
}

/** Download the events so far as a self-contained page. */
async function download() {
  const text = `Saved on ${new Date().toLocaleString("en-GB")}.`;
  const content = { text, begin: events[0].at, end: Date.now() - DISPLAY_LAG, events };
  const data = JSON.stringify(content).replaceAll("<", "\\u003c");
  const page = await (await fetch("save")).text();
  const file = new Blob([page.replace(">null<", () => `>${data}<`)], { type: "text/html" });
  h("a", { href: URL.createObjectURL(file), download: "raft.html" }).click();
}

/** Show a recording's description, and its question if it has one. */
function showPuzzle({ text, choices = [], answer, why, at }) {
  const judge = (guess) => {
    tour.show(verdict(`“${guess}”`, `“${answer}”`, why), []);
    film.held = at;
  };
  tour.show(text, choices.map((choice) => [choice, () => judge(choice)]));
}

playButton.addEventListener("click", () => (isPlaying = !isPlaying));
nowButton.addEventListener("click", () => film.hold(Infinity));
speedInput.addEventListener("change", () => actions.speed(Number(speedInput.value)));
saveButton.addEventListener("click", download);
get("logs").querySelector("form").addEventListener("submit", (event) => {
  event.preventDefault();
  actions.write(event.target.value.value);
});
if (recording) {
  recording.events.forEach(handleEvent);
  film.held = recording.begin;
  isPlaying = !matchMedia("(prefers-reduced-motion: reduce)").matches;
  say(nowButton, "End");
  showPuzzle(recording);
} else {
  source.start(handleEvent);
}
setInterval(() => {
  if (isPlaying) film.hold(film.x(film.held) + REPLAY_SPEED);
  else if (!document.hidden) draw();
}, FRAME_TIME);
