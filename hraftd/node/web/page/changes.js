/** The lasting history of a key or a prefix: who changed what and when, and undoing a write. */
import { diff } from "./diff.js";
import { h, say } from "./dom.js";
import { failure, isInDoubt, number, time, visible } from "./words.js";

/** How many of the newest changes are shown, and how many of an undo's keys. */
const MAX_SHOWN = 50;

/** The second click of a double click would reach a button that the user has not seen yet. */
const button = (label, action) =>
  h("button", { type: "button", onclick: ({ detail }) => detail > 1 || action() }, label);

const asSentence = ({ message }) => `${message[0].toUpperCase()}${message.slice(1)}.`;

function verb({ old_value: before, value, temporary }) {
  if (value === null) return "deleted";
  if (temporary) return "set a temporary value for";
  if (before === value) return "rewrote";
  return before === null ? "created" : "changed";
}

function completeness({ complete_after: index, complete_after_time: since, changes, count }) {
  const start = `index ${index}${since ? ` (${time(Date.parse(since))})` : ""}`;
  if (count > changes.length) return `These are the newest ${changes.length} of ${number(count)} recorded changes.`;
  return count ? `The history is complete after ${start}.` : `No change has been recorded since ${start}.`;
}

export class Changes {
  /** What is shown: a `key` or a `prefix`, or null for nothing. */
  scope = null;
  /** The element of each change. */
  items = new Map();
  /** The latest undo that was asked for: its `write`, its elements, and the transaction that is `inDoubt`, if any. */
  undoing = null;

  /** `report` receives the outcome of an undo that has succeeded or is no longer shown, and the keys as written. */
  constructor(container, store, report) {
    Object.assign(this, { store, report, note: h("p", { class: "note" }), list: h("ol", { class: "changes" }) });
    container.append(this.note, this.list);
  }

  /** Show the history of other keys, or read that of the same keys again. */
  async show(scope) {
    if (JSON.stringify(scope) !== JSON.stringify(this.scope)) this.clear();
    this.scope = scope;
    const turn = (this.lastTurn = Symbol());
    if (!scope) return;
    try {
      const history = await this.read(scope);
      if (turn !== this.lastTurn) return;
      this.draw(history);
      await this.reviewUndo();
    } catch (error) {
      if (turn !== this.lastTurn) return;
      // Changes outlast an outage, but not a refusal.
      if (error.status < 500) this.clear();
      say(this.note, `The history cannot be read: ${error.message}.`);
    }
  }

  clear() {
    this.items = new Map();
    say(this.note, "");
    this.list.replaceChildren();
  }

  /** Read all pages, which come oldest first, and keep the newest changes. */
  async read(scope) {
    let history = { changes: [], count: 0, more: true };
    while (history.more) {
      const page = await this.store.read("history", { ...scope, after: history.changes.at(-1)?.index ?? 0 });
      const changes = [...history.changes, ...page.changes].slice(-MAX_SHOWN);
      history = { ...page, changes, count: history.count + page.changes.length };
    }
    return history;
  }

  /** Add and remove only what differs, so that the focus and an undo's question stay. */
  draw(history) {
    say(this.note, completeness(history));
    const earlier = this.items;
    this.items = new Map(history.changes.toReversed().map((change) => {
      const id = JSON.stringify([change, this.store.node.may("write", change.key)]);
      return [id, earlier.get(id) ?? this.item(change)];
    }));
    for (const [id, item] of earlier) if (!this.items.has(id)) item.remove();
    for (const [place, item] of [...this.items.values()].entries())
      if (!item.isConnected) this.list.insertBefore(item, this.list.children[place] ?? null);
  }

  item(change) {
    const { key, write, user, address, old_value: before, value } = change;
    const when = change.time ? time(Date.parse(change.time)) : "time unknown";
    const what = h("span", {}, h("b", {}, visible(user ?? address ?? "someone")), ` ${verb(change)} ${visible(key)}`);
    const undo = this.store.node.may("write", key) && button("Undo …", () => this.askToUndo(write, item));
    const heading = h("div", {}, h("time", {}, `${when}, write ${write}`), what, undo);
    const item = h("li", {}, heading, before !== value && diff(before, value));
    return item;
  }

  /** Show below a change what undoing its write would do, which may concern further keys. */
  async askToUndo(write, item) {
    this.undoing?.box.remove();
    const box = item.appendChild(h("div", { class: "undoing", role: "alert" }));
    const undoing = (this.undoing = { write, box, outcome: h("p"), effects: [] });
    try {
      const { changes } = await this.plan(write);
      undoing.effects = changes.slice(0, MAX_SHOWN).flatMap(({ key, old_value: before, value }) =>
        [h("p", {}, `${before === null ? "Delete" : "Restore"} ${visible(key)}:`), diff(value, before)]);
      const keys = changes.length === 1 ? "one key" : `${number(changes.length)} keys`;
      say(undoing.outcome, `Undo write ${write} on all nodes? This changes ${keys}.`);
      const cancel = button("Cancel", () => {
        box.remove();
        item.querySelector("button").focus();
      });
      const confirm = button("Yes, undo it", () => this.undo(undoing));
      box.replaceChildren(...undoing.effects, undoing.outcome, h("div", {}, cancel, confirm));
      cancel.focus();
    } catch (error) {
      say(box, asSentence(error));
    }
  }

  plan(write) {
    return this.store.read("undo", { write, level: "linearizable" });
  }

  /** Withdraw an open question that the node would now refuse, since it may show a value that has been erased. */
  async reviewUndo() {
    const { undoing } = this;
    if (!undoing?.effects.some((effect) => effect.isConnected)) return;
    const error = await this.plan(undoing.write).then(() => null, (refusal) => refusal);
    if (!(error?.status < 500)) return;
    // The undo itself may be the reason, and its outcome has yet to be shown.
    if (this.isSending || undoing.inDoubt) for (const effect of undoing.effects) effect.remove();
    else say(undoing.box, asSentence(error));
  }

  /**
   * Carry out an undo. After a failure its question stays, so that an attempt in doubt can be repeated.
   *
   * Any other attempt is planned afresh, because a transaction's conditions cannot notice an erasure.
   */
  async undo(undoing) {
    const { write, box, outcome } = undoing;
    if (this.isSending) return;
    this.isSending = true;
    say(outcome, "Undoing …");
    let transaction = undoing.inDoubt;
    try {
      transaction ??= (await this.plan(write)).transaction;
      const { ran, index, isRetry, rivals } = await this.store.transact(transaction);
      undoing.inDoubt = null;
      if (ran === "then") {
        box.remove();
        const written = transaction.then.map((it) => ({ key: it.set ?? it.delete, value: it.value ?? null, index }));
        return void this.report(`Write ${write}: undone.`, isRetry ? [] : written);
      }
      say(outcome, `${rivals.length ? "Perhaps" : "Not"} undone: one of its keys has just changed.`);
    } catch (error) {
      if (isInDoubt(error)) undoing.inDoubt = transaction;
      say(outcome, transaction ? failure(error, "undone") : `Not undone: ${error.message}.`);
    } finally {
      this.isSending = false;
    }
    if (!outcome.isConnected) this.report(`Write ${write}: ${outcome.textContent}`, []);
  }
}
