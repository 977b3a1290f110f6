/**
 * Reads the keys of etcd's clients through etcd's API, which knows their real names, their leases and who may see them.
 *
 * Bytes are strings with one character per byte, as in the stored names; see layout.py.
 */
import { request } from "./http.js";
import { FIRST_BYTE } from "./words.js";

/** Matches the names of the records in which etcd's data is stored, up to the end of their folder. */
export const RECORD = /^etcd\/(key\/|leased?\/|(paused|created|compacted|members)$)/;
/** Sorts after every character of a name. */
export const LAST = "\u{10ffff}";

/** How many keys one request asks for, and after how many bytes of values a listing ends early. */
const BATCH = 25;
const MAX_BYTES = 10_000_000;
/** For how many leases a listing asks how long they have left. Each takes a request. */
const MAX_LEASES = 10;

/** Reverse `textOf`. */
function bytesOf(text) {
  const encode = (character) =>
    (character.isWellFormed() ? new TextEncoder().encode(character) : [character.charCodeAt(0) - FIRST_BYTE]);
  return Array.from(text, (character) => String.fromCharCode(...encode(character))).join("");
}

/** Decode UTF-8. In anything else, bytes beyond ASCII become lone surrogates, which `visible` spells as bytes. */
function textOf(bytes) {
  try {
    return decodeURIComponent(escape(bytes));
  } catch {
    return bytes.replace(/[\x80-\xff]/g, (byte) => String.fromCharCode(FIRST_BYTE + byte.charCodeAt(0)));
  }
}

/** Return the first possible key that does not sort before a bound, or LAST if there is none. */
function roundUp(bound) {
  const end = bound.search(/[^\0-\xff]/);
  if (end < 0) return bound;
  const stem = bound.slice(0, end).replace(/\xff+$/, "");
  return stem ? stem.slice(0, -1) + String.fromCharCode(stem.charCodeAt(stem.length - 1) + 1) : LAST;
}

export class EtcdKeys {
  constructor(node) {
    this.node = node;
  }

  /** Return the parts of the range from `first` to before `end` that the user may read, in order. */
  readable(first, end) {
    const parts = [];
    for (const range of this.node.rights.etcd) {
      const from = roundUp([first, range[0], parts.at(-1)?.[1] ?? ""].sort().at(-1));
      const to = roundUp([end, range[1]].sort()[0]);
      if (from < to) parts.push([from, to]);
    }
    return parts;
  }

  mayRead = (name) => this.readable(name, `${name}\0`).length > 0;

  /** Return the readable ranges with a prefix, after a name. The prefix may also be written as in access rights. */
  ranges(prefix, after) {
    if (!this.node.status.hasEtcdKeys) return [];
    const bytes = bytesOf(prefix.replace(/^etcd\/(key\/|$)/, ""));
    return this.readable(after === undefined ? bytes : `${after}\0`, bytes + LAST);
  }

  async get(name) {
    return (await this.list([[name, `${name}\0`]], 1)).keys[0];
  }

  /** List the first keys in some ranges. */
  async list(ranges, limit) {
    const keys = [];
    let size = 0;
    let more = false;
    for (const [first, end] of ranges) {
      for (let from = first; from !== null && !more; ) {
        const page = await this.range(from, end, Math.min(BATCH, limit + 1 - keys.length));
        keys.push(...page.keys);
        size += page.keys.reduce((sum, pair) => sum + pair.value.length, 0);
        from = page.more ? `${keys.at(-1).name}\0` : null;
        more = keys.length > limit || (page.more && size > MAX_BYTES);
      }
    }
    return { keys: await this.withDeadlines(keys.slice(0, limit)), more };
  }

  async range(first, end, limit) {
    const bounds = { key: btoa(first || "\0"), range_end: btoa(end === LAST ? "\0" : end) };
    const body = { ...bounds, limit, serializable: !this.node.status.leader };
    const { kvs = [], more = false } = await request("v3/kv/range", body, this.node.user);
    const keys = kvs.map(({ key, value = "", mod_revision: index, lease }) => {
      const name = atob(key);
      return { kind: "etcd", name, key: textOf(name), value: textOf(atob(value)), index: Number(index), lease };
    });
    return { keys, more };
  }

  async withDeadlines(keys) {
    const leases = this.node.rights.leases ? [...new Set(keys.flatMap((pair) => pair.lease ?? []))] : [];
    // If the node cannot tell, a lease is shown without its TTL.
    const ask = (ID) => request("v3/lease/timetolive", { ID }, this.node.user)
      .then(({ TTL = 0 }) => [ID, Math.max(0, TTL)], () => [ID]);
    const ttls = new Map(this.node.status.leader ? await Promise.all(leases.slice(0, MAX_LEASES).map(ask)) : []);
    return keys.map((pair) => ({ ...pair, ttl: ttls.get(pair.lease) }));
  }
}
