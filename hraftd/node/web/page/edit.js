/** One edit of one key, from when the editor opens until its last response has arrived. It knows no DOM. */
import { visible } from "./words.js";

const LINE_ENDING = /\r\n?|\n/g;
/** A key that is gone this many milliseconds before its deadline counts as expired, since clocks differ. */
const EXPIRY_MARGIN = 1000;

const lineEndings = (text) => text.match(LINE_ENDING) ?? [];
const normalize = (text) => text.replace(LINE_ENDING, "\n");

/** A value in a textarea, which turns every line ending into LF. This keeps the original of each. */
class Draft {
  constructor(value) {
    this.original = value;
    this.reset();
  }

  reset() {
    this.text = normalize(this.original);
    this.endings = lineEndings(this.original);
  }

  get value() {
    return this.slice(0);
  }

  /** Return a part of the text, with its line endings. */
  slice(start, end) {
    const endings = this.endings.slice(lineEndings(this.text.slice(0, start)).length).values();
    return this.text.slice(start, end).replaceAll("\n", () => endings.next().value);
  }

  /** Apply a change that ends at `caret`. `pasted` is what it inserted, if that came from outside. */
  change(text, caret, { pasted, isUndo }) {
    if (isUndo && text === normalize(this.original)) return this.reset();
    const old = this.text;
    const isPaste = Boolean(pasted) && text.endsWith(normalize(pasted), caret);
    // Count the untouched characters at both ends.
    let after = 0;
    while (after < text.length - caret && text.at(-1 - after) === old.at(-1 - after)) after += 1;
    const limit = isPaste ? caret - normalize(pasted).length : text.length - after;
    let before = 0;
    while (before < Math.min(limit, old.length - after) && text[before] === old[before]) before += 1;
    const middle = (whole) => lineEndings(whole.slice(before, whole.length - after));
    const usual = this.endings[0] ?? lineEndings(this.original)[0] ?? "\n";
    const added = isPaste ? lineEndings(pasted) : middle(text).map(() => usual);
    const first = lineEndings(old.slice(0, before)).length;
    this.endings = [...this.endings.slice(0, first), ...added, ...this.endings.slice(first + middle(old).length)];
    this.text = text;
  }
}

export class Edit {
  /** The write that awaits confirmation, and the one in flight: "save", "erase" or null. */
  asked = null;
  sending = null;
  /** What the last write led to, and the value that it found instead of the expected one. */
  outcome = "";
  theirs = null;
  /** The key as the last write left it, with a `value` of null if it is deleted; null if it has changed since. */
  written = null;

  /** Begin with a listed key, or with only a name for a new one. */
  constructor(store, { key, value = "", index = null, expires, kind, name, lease }) {
    Object.assign(this, { store, key, index, kind, name, lease, isNew: index === null });
    // Bytes that are not text can only be shown.
    this.draft = new Draft(value.isWellFormed() ? value : visible(value));
    this.setDeadline(expires);
  }

  get isUntouched() {
    return this.draft.value === this.draft.original;
  }

  /** Note when the key expires. If it has to be created again, it gets the longest TTL that was seen. */
  setDeadline(expires) {
    this.expires = expires;
    this.ttl = expires && Math.max(this.ttl ?? 1, Math.ceil((expires - Date.now()) / 1000));
  }

  /** Read the key's TTL again, since a client can change it without changing the index. */
  async refreshDeadline() {
    if (!this.index) return;
    // If the node cannot be read, the last known TTL has to do.
    const pair = await this.store.get(this).catch(() => undefined);
    if (pair) this.setDeadline(pair.expires);
  }

  /** Return the transaction that writes a value, or deletes the key for null, unless the key has changed. */
  transaction(value) {
    const { key, index, ttl } = this;
    const lifetime = ttl && (index ? { keep_ttl: true } : { ttl: `${ttl}s` });
    return {
      if: [index ? { key, index } : { key, exists: false }],
      then: [value === null ? { delete: key } : { set: key, value, ...lifetime }],
      else: [{ get: key }],
    };
  }

  /** Carry out a write. Return null if it is done, or the reason why it is not. Throw if the request fails. */
  async write(value) {
    await this.refreshDeadline();
    const { ran, index, results: [found], isRetry, rivals } = await this.store.transact(this.transaction(value));
    if (ran === "then") return this.finish({ value, index }, isRetry);
    const isOwn = rivals.some(({ then: [operation] }) => (operation.value ?? null) === found.value);
    if (isOwn && found.value === value) return this.finish(found, false);
    if (this.isNew && !isOwn) return "a key with this name already exists";
    Object.assign(this, { index: found.index, isNew: false });
    if (isOwn) return this.write(value);
    this.theirs = found.value ?? null;
    if (found.index) return "someone else has changed it";
    return this.expires - EXPIRY_MARGIN <= Date.now() ? "it has expired" : "someone else has deleted it";
  }

  /** Record a write that is done. The response to a retry may be old, so it does not say what is stored now. */
  async finish({ value, index }, isRetry) {
    this.written = { key: this.key, value, index };
    if (!isRetry) return null;
    const stored = await this.store.get(this).catch(() => this.written);
    if ((stored?.value ?? null) !== value) this.written = null;
    return null;
  }
}
