/**
 * Reads and writes keys. Behind a proxy, each request may reach another node.
 *
 * A listed key is a pair with a `key`, a `value` and an `index`. Its `kind` is "lock", "presence" or "etcd", or
 * undefined for an ordinary key. If it has a `ttl`, it `expires` at that time of day.
 */
import { EtcdKeys, LAST, RECORD } from "./etcd.js";
import { request } from "./http.js";
import { isInDoubt } from "./words.js";

const isSame = (one, other) => JSON.stringify(one) === JSON.stringify(other);
const withDeadline = (pair) =>
  ({ ...pair, expires: pair.ttl === undefined ? undefined : Date.now() + 1000 * pair.ttl });

export class Store {
  /** The highest index that any node has reported, and its cluster. */
  index = 0;
  cluster = null;
  /** The attempts that may have been carried out, or may yet be, although no response has said so. */
  doubts = [];
  /** The prefixes whose history is kept. */
  kept = [];

  constructor(node) {
    Object.assign(this, { node, etcd: new EtcdKeys(node) });
  }

  take({ kind, cluster, index }) {
    if (kind !== "status") return;
    this.index = cluster === this.cluster ? Math.max(this.index, index) : index;
    this.cluster = cluster;
  }

  mayRead({ kind, key, name }) {
    return kind === "etcd" ? this.etcd.mayRead(name) : this.node.may("read", key);
  }

  /** Return the response to a GET, from a state that is no older than any that the page has seen. */
  async read(path, parameters, headers) {
    const { index: seen, node: { user } } = this;
    const get = (more) =>
      request(`${path}?${new URLSearchParams({ ...parameters, ...more })}`, undefined, { ...user, ...headers });
    let answer = await get();
    if (answer.index < seen && !parameters.at) answer = await get({ level: "linearizable" });
    this.index = Math.max(this.index, answer.index ?? 0);
    return answer;
  }

  /** Read which prefixes are kept. If the node cannot tell, the last answer has to do. */
  async refreshKept() {
    if (!this.node.rights.read.length) this.kept = [];
    else this.kept = await this.read("kept-prefixes").then(({ prefixes }) => prefixes, () => this.kept);
  }

  isKept(name) {
    return this.kept.some((prefix) => name.startsWith(prefix));
  }

  /** Return whether there is a history of a whole prefix that the user may read. */
  hasHistory(prefix) {
    const { node } = this;
    return this.isKept(prefix) && node.may("read", prefix) && !node.rights.deny.some((it) => it.startsWith(prefix));
  }

  /** Read a listed key again; undefined if it is gone. */
  async get({ kind, key, name }) {
    const pair = kind === "etcd" ? await this.etcd.get(name) : (await this.listOwn(key, 1)).keys[0];
    return pair?.key === key ? withDeadline(pair) : undefined;
  }

  /** List the readable keys with a prefix that follow the pair `after`: first hraftd's own, and then etcd's. */
  async list(prefix, limit, after) {
    const { node, etcd } = this;
    const mayListOwn = [prefix, ...node.rights.read].some((it) => it.startsWith(prefix) && node.may("read", it));
    const ranges = etcd.ranges(prefix, after?.name);
    // Only the names of etcd's keys can hold bytes that are not text.
    const hasOwn = mayListOwn && prefix.isWellFormed() && after?.kind !== "etcd";
    const own = hasOwn ? await this.listOwn(prefix, limit, after?.key) : { keys: [] };
    const rest = await etcd.list(own.more ? [] : ranges, limit - own.keys.length);
    const keys = [...own.keys, ...rest.keys].map(withDeadline);
    return { ...own, keys, more: own.more || rest.more, isDenied: !mayListOwn && !ranges.length };
  }

  /** List keys in one state. A response ends early after a long value, so this may take several requests. */
  async listOwn(prefix, limit, start) {
    const { node } = this;
    const headers = (node.rights.deny.length || !node.may("read", prefix)) && { "Hraftd-Partial": "true" };
    const keys = [];
    let position = start ? { after: start } : {};
    for (let rounds = limit / 10; ; rounds -= 1) {
      const page = await this.read("key", { prefix, limit: limit - keys.length, ...position }, headers);
      const { more, index, cluster, left_out: leftOut, isFallback } = page;
      keys.push(...page.keys.filter(({ key }) => !RECORD.test(key)).map((pair) => ({ ...pair, kind: pair.ephemeral })));
      if (!more || keys.length >= limit || rounds < 1) return { keys, more, leftOut, isFallback };
      const last = page.keys.at(-1).key;
      const [folder = ""] = last.match(RECORD) ?? [];
      position = { after: folder.endsWith("/") ? folder + LAST : last, at: index, cluster };
    }
  }

  /**
   * Run a conditional transaction. If the same one is in doubt, repeat that attempt, which is carried out only once.
   *
   * The response or the error says whether it `isRetry`, and has the `rivals`: other transactions in doubt with the
   * same conditions. Only a response settles a doubt, since an error describes no more than the latest request.
   */
  async transact(body) {
    const related = this.doubts.filter((doubt) => isSame(doubt.body.if, body.if));
    const retry = related.find((doubt) => isSame(doubt.body, body) && !doubt.isForgotten);
    const attempt = retry ?? { body, id: crypto.getRandomValues(new Uint32Array(4)).join("-"), since: this.index };
    const facts = { isRetry: Boolean(retry), rivals: related.filter((it) => it !== retry).map((it) => it.body) };
    try {
      const response = await this.send(attempt, facts.isRetry);
      // The conditions no longer hold, so no rival can take effect from now on.
      this.doubts = this.doubts.filter((doubt) => !related.includes(doubt));
      this.index = Math.max(this.index, response.index);
      return { ...response, ...facts };
    } catch (error) {
      if (isInDoubt(error) && !retry) this.doubts.push(attempt);
      // No later retry could learn any more, but the attempt stays in doubt, as a rival of the next.
      if (error.answer?.code === "attempt_too_old") attempt.isForgotten = true;
      throw Object.assign(error, facts);
    }
  }

  /** Send an attempt. A first attempt cannot have been forgotten, so it may be repeated with the cluster's index. */
  async send(attempt, isRetry) {
    const post = () => request("txn?forward", attempt.body,
      { ...this.node.user, "Idempotency-Key": attempt.id, "Hraftd-Since": attempt.since });
    try {
      return await post();
    } catch (error) {
      if (isRetry || error.answer?.code !== "attempt_too_old") throw error;
      attempt.since = error.answer.index;
      return post();
    }
  }
}
