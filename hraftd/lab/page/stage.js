/** The laboratory: a live or recorded cluster at one time, as a ring, as logs and in the time diagram. */
import { listAnswers } from "./answers.js";
import { get, h, say } from "./dom.js";
import { Film } from "./film.js";
import { History } from "./history.js";
import { request } from "./http.js";
import { Logs } from "./logs.js";
import { Ring } from "./ring.js";
import { Session } from "./session.js";
import { Tour, verdict } from "./tour.js";
import { duration, failure, time, tolerance } from "./words.js";

/** Milliseconds between frames. */
const FRAME_TIME = 50;
/** The page runs this many milliseconds behind, so that every node's report has arrived. */
const DISPLAY_LAG = 200;
/** How many pixels of the time diagram a replay advances per frame. */
const REPLAY_SPEED = 1.6;

/** A saved page contains its events. */
const recording = JSON.parse(get("content")?.textContent ?? "null");
const history = new History(Infinity);
const session = new Session({ add, clear });
/** The page as one file. It is fetched now, so that Save still works after `hraftd dev` has stopped. */
const template = recording ? null : fetch("save").then((response) => response.text()).catch(() => null);
/** Why the user's last action failed. */
let error = "";

/** The actions on the cluster, as requests to `hraftd dev`. */
const requests = {
  process: (node, state) => post("process", { node, state }),
  wires: (node, others, state) => post("wires", { node, others, state }),
  disk: (node, state) => post("disk", { node, state }),
  speed: (times) => post("speed", { times }),
  /** Write x, optionally at a given node, even one that only believes that it leads. */
  write: (value, node) => post(node ? `nodes/${node}/txn` : "txn?forward", { then: [{ set: "x", value }] }),
  tour: (progress) => request("tour", { progress }),
};
/** The same for the user's own clicks, whose failures appear at the top of the page. */
const actions = Object.fromEntries(Object.entries(requests).map(([name, send]) =>
  [name, (...values) => send(...values).catch((reason) => (error = failure(reason, "done")))]));

/** Send an action, and return to the present. */
function post(path, content) {
  error = "";
  film.held = null;
  return request(path, content);
}

const film = new Film(document.querySelector("#film canvas"), history, () => draw());
const ring = new Ring(get("ring"), recording ? null : actions);
const logs = new Logs(document.querySelector("#logs table"));
const tour = new Tour(get("caption"), { history, session, actions: requests });
const slider = document.querySelector("#film input");
const [playButton, nowButton] = document.querySelectorAll("#film button");
const [speedInput, saveButton] = document.querySelectorAll("header :is(input, button)");
let isPlaying = false;

/** Return the first and the last time that can be shown. */
function period() {
  const { begin = 0 } = (recording ?? session).thinned ?? {};
  return [Math.max(begin, history.statuses[0].at), recording?.end ?? session.now - DISPLAY_LAG];
}

function headline({ leader, term, tolerates, members }) {
  if (!leader) return "There is no leader, so writes are not possible.";
  const { disk, handover } = members.find((member) => member.id === leader);
  if (disk !== "hung") return `${leader} leads term ${term}. ${tolerance(tolerates)}`;
  if (handover == null) return `${leader} leads term ${term}. Its disk hangs, which it will notice at the next write.`;
  const when = handover ? `within ${Math.ceil(handover / 1000)} s` : "as soon as another node can take over";
  return `${leader} leads term ${term}. Its disk hangs, so it will hand over ${when}.`;
}

/** Say what is missing from the session. */
function omissions({ begin, until } = {}) {
  const start = begin ? `The session before ${time(begin)} is no longer kept. ` : "";
  return until ? `${start}Before ${time(until)}, some messages are left out and the logs are sampled.` : "";
}

/** Draw the whole page, for the present or for the time that is selected in the diagram. */
function draw() {
  say(get("error"), session.isLost ? `hraftd dev is not responding. ${error}` : error);
  if (!history.statuses.length) return;
  const [first, present] = period();
  if (film.held != null) film.held = Math.max(first, film.held);
  const at = film.held ?? present;
  const isPast = film.held != null;
  const status = history.status(at);
  const { times = 1 } = status;
  film.draw(present);
  logs.draw(status);
  if (session.isCurrent) tour.draw(present);
  else if (recording && !recording.choices) tour.replay(at, recording.text);
  say(get("omissions"), omissions((recording ?? session).thinned));
  slider.value = (at - first) / (present - first);
  document.body.classList.toggle("past", isPast);
  say(get("headline"), headline(status));
  const age = isPast ? `${duration(present - at)} ago, at ${time(at)}` : "";
  say(get("time"), recording ? time(at) : age);
  if (speedInput !== document.activeElement) speedInput.value = times;
  isPlaying &&= isPast;
  say(playButton, isPlaying ? "Stop" : "Replay");
  playButton.disabled = nowButton.disabled = !isPast;
  // Last, because the ring fills whatever space the texts above it leave.
  ring.draw(history, at, !isPast);
}

/** Add a live or recorded event to the history. */
function add(event) {
  history.take(event);
  film.take(event);
  tour.take(event);
}

function clear() {
  history.clear();
  film.reset();
}

/** Download the session as a self-contained page. */
async function download() {
  const page = await template;
  if (!page) return void (error = "Not saved: the page was not loaded completely. Reload it, and save again.");
  const [begin, end] = period();
  const { events, thinned } = session;
  const text = `A session that ended on ${new Date(end).toLocaleString("en-GB")}.`;
  const data = JSON.stringify({ text, begin, end, thinned, events }).replaceAll("<", "\\u003c");
  const file = new Blob([page.replace(">null<", () => `>${data}<`)], { type: "text/html" });
  h("a", { href: URL.createObjectURL(file), download: "raft.html" }).click();
}

/** Show a recording's description, and its question if it has one. */
function showPuzzle({ text, choices = [], answer, why, at }) {
  const judge = (guess) => {
    tour.show(verdict(`“${guess}”`, `“${answer}”`, why));
    film.held = at;
  };
  tour.show(text, Object.fromEntries(choices.map((choice) => [choice, () => judge(choice)])));
}

playButton.addEventListener("click", () => (isPlaying = !isPlaying));
nowButton.addEventListener("click", () => film.hold(Infinity));
slider.addEventListener("input", () => {
  const [first, present] = period();
  film.hold(slider.value < 1 ? film.x(first + slider.value * (present - first)) : Infinity);
});
speedInput.addEventListener("change", () => actions.speed(Number(speedInput.value)));
saveButton.addEventListener("click", download);
get("logs").querySelector("form").addEventListener("submit", (event) => {
  event.preventDefault();
  actions.write(event.target.value.value);
});
if (recording) {
  recording.events.forEach(add);
  film.held = recording.begin;
  isPlaying = !matchMedia("(prefers-reduced-motion: reduce)").matches;
  say(nowButton, "End");
  showPuzzle(recording);
  listAnswers(get("answers"), history, (at) => {
    film.hold(film.x(at));
    scrollTo(0, 0);
  });
} else {
  session.follow();
}
setInterval(() => {
  if (isPlaying) film.hold(film.x(film.held) + REPLAY_SPEED);
  else if (!document.hidden) draw();
}, FRAME_TIME);
