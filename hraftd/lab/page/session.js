/** This tab's copy of the session that `hraftd dev` keeps; see session.py. */
import { RECONNECT_DELAY, eventBatches, pause, visibilityChange } from "./http.js";

/** How many milliseconds the present may be ahead of the last status. */
const MAX_LEAD = 500;

export class Session {
  events = [];
  /** Changes before `begin` are missing, and details before `until`; both are 0 in a complete session. */
  thinned = { begin: 0, until: 0 };
  /** Whether the copy is up to date, and if not, whether `hraftd dev` has failed to respond. */
  isCurrent = false;
  isLost = false;

  /** `add` receives each event. `clear` is called before they are all given to it again. */
  constructor({ add, clear }) {
    Object.assign(this, { add, clear });
  }

  /** The time on the clock of `hraftd dev`, which stands still while it is silent. */
  get now() {
    return Math.min(performance.now() + this.offset, this.reportedAt + MAX_LEAD);
  }

  /** Follow the session while the tab is visible. A hidden tab keeps no stream open, as browsers allow only six. */
  async follow() {
    for (;;) {
      await this.listen().catch(() => null);
      this.isCurrent = false;
      this.isLost = !document.hidden;
      await (document.hidden ? visibilityChange() : pause(RECONNECT_DELAY));
    }
  }

  async listen() {
    // The old copy stays until the new one is complete.
    const past = [];
    for await (const events of eventBatches()) {
      for (const event of events) {
        if (this.isCurrent) this.take(event);
        else if (event.kind === "ready") this.begin(past.splice(0));
        else past.push(event);
      }
      if (this.isCurrent && document.hidden) return;
    }
  }

  begin(past) {
    const { begin, until } = past.pop();
    Object.assign(this, { thinned: { begin, until }, isCurrent: true, isLost: false, offset: -Infinity });
    this.setClock(past.findLast((event) => event.kind === "status"));
    this.replace(past);
  }

  take(event) {
    if (event.kind === "thinned") {
      const { begin, until, ids } = event;
      const dropped = new Set(ids);
      this.thinned = { begin, until };
      return this.replace(this.events.filter(({ id }) => !dropped.has(id)));
    }
    if (event.kind === "status") this.setClock(event);
    this.events.push(event);
    return this.add(event);
  }

  replace(events) {
    this.events = events;
    this.clear();
    for (const event of events) this.add(event);
  }

  /** Estimate the other clock from the status that was delayed least. */
  setClock({ at }) {
    this.reportedAt = at;
    this.offset = Math.max(this.offset, at - performance.now());
  }
}
