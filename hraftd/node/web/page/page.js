/** The page of a node: one source of events, and several views of them. */
import { Cluster } from "./cluster.js";
import { get, say } from "./dom.js";
import { Film } from "./film.js";
import { History } from "./history.js";
import { Keys } from "./keys.js";
import { Node } from "./node.js";
import { Store } from "./store.js";
import { visible } from "./words.js";

const source = new Node();
const past = new History();
const film = new Film(document.querySelector("#film canvas"), past, () => draw(), { isCalm: true });
const store = new Store(source);
const cluster = new Cluster(source);
const views = [past, film, cluster, store, new Keys(store)];
const form = get("sign-in");
const draw = () => film.now && film.draw(film.now);
/** Why the user of the previous page load was signed out, if it was not by choice. */
const notice = history.state?.notice;
let wasAdmitted = false;

/** Start over. A user's password, keys and requests exist only in this tab's memory, so they all go at once. */
function signOut(reason) {
  document.body.hidden = true;
  history.replaceState({ notice: reason }, "");
  location.reload();
}

/** Show the sign-in form if the node requires a user. */
function connected({ state, error }) {
  if (state === "locked" && wasAdmitted) return signOut("Your access has ended.");
  if (state === "locked") history.replaceState(null, "");
  wasAdmitted ||= state === "up";
  const isNew = form.hidden && state === "locked";
  form.hidden = state !== "locked";
  get("sign-out").hidden = !form.hidden || !source.user;
  say(form.lastElementChild, error ?? notice ?? "");
  if (form.hidden) form.reset();
  if (isNew) form.elements.name.focus();
}

/** Forget what one node has said about the past, before another node tells it. */
function reset() {
  past.clear();
  film.reset();
  film.held = null;
  cluster.reset();
}

form.addEventListener("submit", (event) => {
  event.preventDefault();
  source.signIn(form.elements.name.value, form.elements.password.value);
});
get("sign-out").addEventListener("click", () => signOut());
source.start((event) => {
  if (event.kind === "reset") return void reset();
  for (const view of views) view.take(event);
  say(get("user"), source.rights.user ? `Signed in as ${visible(source.rights.user)}` : "");
  if (event.kind === "connection") connected(event);
  if (event.kind === "status") film.draw(event.at);
});
