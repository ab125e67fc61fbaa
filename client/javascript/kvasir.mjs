// The JavaScript client of Kvasir, over its HTTP port. It is one file, and needs fetch, as in Node 18, and nothing else.
//
//   const db = new Client(["10.0.0.1:7405", "10.0.0.2:7405"], { namespace: "shop" });
//   await db.put("greeting", "hello", { ttl: 3600000 });
//
// Keys and values are bytes, or text that is sent as UTF-8. Times are milliseconds. kvasir.d.mts has the types for TypeScript.

/** @typedef {Uint8Array | string} Data */
/** @typedef {number | string} Quorum A count, a share such as "40%", "one", "quorum" or "all". */
/** @typedef {number | "keep"} Ttl Milliseconds, Infinity for a value that does not expire, or KEEP. */
/** @typedef {string | ValueCondition} Condition ABSENT, PRESENT, a version, or what equals, atLeast, atMost and between return. */
/** @typedef {{ key: Uint8Array, value: Uint8Array, text: string, version: string, expiresAt: Date | null }} StoredRecord */
/** @typedef {StoredRecord & { keyText: string, type?: string }} ReadRecord */
/** @typedef {{ kind: ReadChange["kind"], record: StoredRecord | null, token: string | null }} Change */
/** @typedef {{ version: string, acknowledged: number, needed: number }} Receipt */
/**
 * @typedef {object} ReadChange
 * @property {"put" | "del" | "expired" | "watermark" | "listing" | "listed"} kind
 * @property {ReadRecord | null} record Of a put or del.
 * @property {string | null} token Of a watermark: where a later watch continues.
 * @property {Date | null} [at] When the change was made, or how far the watermark reaches.
 * @property {boolean} [late] A watermark has passed the time of the change.
 * @property {boolean} [withoutValue] The value of a put was left out: by keysOnly, or because the feed keeps no values.
 * @property {string | null} [stalled] Why a watermark does not advance.
 */
/**
 * @typedef {object} Operation
 * @property {"put" | "delete" | "increment" | "incr" | "append" | "check"} operation
 * @property {Data} key
 * @property {Data} [value]
 * @property {number | bigint} [by]
 * @property {Ttl} [ttl]
 * @property {Condition} [condition]
 * @property {Condition} [if] Another name of condition.
 */
/**
 * A lock ends after its time to live unless it is renewed. Then renew and release fail with LockLost. The token is greater than
 * that of every earlier holder.
 * @typedef {{ token: bigint, renew: () => Promise<Receipt>, release: () => Promise<Receipt> }} Lock
 */
/** @typedef {{ signal?: AbortSignal, timeout?: number }} CallOptions */
/** @typedef {CallOptions & { condition?: Condition, requestId?: string }} WriteOptions */
/** @typedef {{ prefix?: Data, start?: Data, end?: Data }} KeyRange */

export const VERSION = "0.1.0";
/** Conditions. A version is one, too. */
export const ABSENT = "absent", PRESENT = "present";
/** The time to live of a put that leaves the expiry as it is, in a conditional namespace. */
export const KEEP = "keep";

const CLOCK_MARGIN = 500; // how far the clocks of three nodes may be apart
const CALL = ["signal", "timeout"], WRITE = [...CALL, "condition", "requestId"], RANGE = ["prefix", "start", "end"];
const MAX_EQUALS_BYTES = 16 << 10; // escaped, such a value still fits into a URL

// Conditions on values

/** What equals, atLeast, atMost and between return. It is about the value before the write. */
export class ValueCondition {
  /** @param {{ if_equals?: Uint8Array, if_at_least?: bigint, if_at_most?: bigint }} fields */
  constructor(fields) {
    this.fields = fields;
  }
}

/**
 * The key has exactly this value. Outside a transaction, it can have up to 16 KiB.
 * @param {Data} value
 */
export function equals(value) {
  return new ValueCondition({ if_equals: bytes(value) });
}

/**
 * The value is at least this number. A key without a value counts as 0.
 * @param {number | bigint} least
 */
export function atLeast(least) {
  return new ValueCondition({ if_at_least: whole("the bound", least) });
}

/**
 * The value is at most this number. A key without a value counts as 0.
 * @param {number | bigint} most
 */
export function atMost(most) {
  return new ValueCondition({ if_at_most: whole("the bound", most) });
}

/**
 * Both atLeast and atMost.
 * @param {number | bigint} least @param {number | bigint} most
 */
export function between(least, most) {
  return new ValueCondition({ ...atLeast(least).fields, ...atMost(most).fields });
}

// Errors

/** The reason is for programs, such as CONDITION_FAILED. A write had no effect unless the error is an OutcomeUnknown. */
export class KvasirError extends Error {
  /** @param {any} doc @param {number} status */
  constructor(doc, status) {
    super(`${doc.reason}: ${doc.message}`);
    /** @type {string} */
    this.reason = doc.reason;
    /** Of HTTP, or 0 if there was no reply. */
    this.status = status;
    /** @type {Record<string, string>} */
    this.details = doc.details || {};
    /** The record by which a write was refused. */
    this.present = doc.present ? record(doc.present) : null;
    /** The key of a transaction that the error is about. */
    this.key = "key" in doc || "key_base64" in doc ? field(doc, "key") : null;
  }
}
KvasirError.prototype.name = "KvasirError";

/** The request can never succeed as it is. */
export class BadRequest extends KvasirError {}
/** The cluster does not know the user, or the user lacks the right. */
export class NotAllowed extends KvasirError {}
/** There is no such namespace, or the key whose expiry was to change has no value. */
export class NotFound extends KvasirError {}
/** The namespace or the present value does not allow the request. */
export class Refused extends KvasirError {}
/** The condition is not met. If the key has a value, present has its record. */
export class ConditionFailed extends Refused {}
/** Somebody else holds the lock. */
export class LockHeld extends ConditionFailed {}
/** The lock has ended, and somebody else may have held it since. */
export class LockLost extends ConditionFailed {}
/** No node could serve the request in time. It may succeed later. */
export class Unavailable extends KvasirError {}
/** The write may or may not have taken effect. In a conditional namespace, repeat it with details.request_id to find out. */
export class OutcomeUnknown extends KvasirError {}

/** @type {Record<number, typeof KvasirError>} */
const ERRORS = {
  400: BadRequest, 405: BadRequest, 413: BadRequest, 421: BadRequest, 401: NotAllowed, 403: NotAllowed, 404: NotFound, 409: Refused,
  412: ConditionFailed, 0: Unavailable, 429: Unavailable, 502: Unavailable, 503: Unavailable, 507: Unavailable, 504: OutcomeUnknown,
};
const failure = (/** @type {any} */ doc, /** @type {number} */ status) => new (ERRORS[status] || KvasirError)(doc, status);
const mayPass = (/** @type {KvasirError} */ e) => [0, 429, 502, 503, 504].includes(e.status);

const later = (/** @type {bigint} */ a, /** @type {bigint} */ b) => (a > b ? a : b);

/** @param {typeof KvasirError} Kind @param {KvasirError} e @param {string} message */
function reworded(Kind, e, message) {
  return Object.assign(new Kind({ reason: e.reason, message, details: e.details }, e.status), { present: e.present });
}

// The client

/**
 * Each call tries the endpoints in turn until the timeout has passed. Endpoints with https:// use TLS. A call whose signal is aborted
 * fails with the signal's reason, but a write that was sent fails with OutcomeUnknown.
 */
export class Client {
  /**
   * @param {string[] | string} endpoints
   * @param {{ namespace?: string, timeout?: number, token?: string, user?: string, password?: string, fetch?: typeof fetch }} [options]
   */
  constructor(endpoints, options, /** @type {never[]} */ ...more) {
    /** @private */
    this.cluster = new Cluster(endpoints, checked("new Client", options, ["namespace", "timeout", "token", "user", "password", "fetch"], more));
  }

  /**
   * Returns null if the key has no value.
   * @param {Data} key @param {CallOptions & { r?: Quorum }} [options] @returns {Promise<ReadRecord | null>}
   */
  async get(key, options, /** @type {never[]} */ ...more) {
    const o = checked("get", options, ["r", ...CALL], more), wanted = keyOf(key);
    try {
      return await this.cluster.call("kv", { key: wanted, r: o.r, output: "json" }, undefined, o, (text) => recordOf(wanted, text));
    } catch (e) {
      if (e instanceof KvasirError && e.reason === "KEY_NOT_FOUND") return null;
      throw e;
    }
  }

  /**
   * Returns the records of up to 100 keys as they were at one moment. It needs a conditional namespace.
   * @param {Data[]} keys @param {CallOptions} [options] @returns {Promise<(ReadRecord | null)[]>}
   */
  async getAll(keys, options, /** @type {never[]} */ ...more) {
    if (!Array.isArray(keys)) throw new TypeError("getAll takes an array of keys: for one key, use get");
    const body = bytes(JSON.stringify(Array.from(keys, (key) => ({ key_base64: base64(keyOf(key)) }))));
    const parse = (/** @type {string} */ text) => JSON.parse(text).records.map((/** @type {any} */ r) => r && record(r));
    return this.cluster.call("getall", {}, body, checked("getAll", options, CALL, more), parse);
  }

  /** @param {Data} key @param {Data} value @param {WriteOptions & { ttl?: Ttl, w?: Quorum }} [options] @returns {Promise<Receipt>} */
  async put(key, value, options, /** @type {never[]} */ ...more) {
    const o = checked("put", options, ["ttl", "w", ...WRITE], more);
    return this.cluster.call("put", { key: keyOf(key), ttl: ttlOf(o.ttl), w: o.w }, bytes(value), o, receipt);
  }

  /** @param {Data} key @param {WriteOptions & { w?: Quorum }} [options] @returns {Promise<Receipt>} */
  async delete(key, options, /** @type {never[]} */ ...more) {
    const o = checked("delete", options, ["w", ...WRITE], more);
    return this.cluster.call("delete", { key: keyOf(key), w: o.w }, bytes(""), o, receipt);
  }

  /**
   * Changes when a value expires. Infinity means never.
   * @param {Data} key @param {number} ttl @param {WriteOptions & { w?: Quorum, r?: Quorum }} [options] @returns {Promise<Receipt>}
   */
  async setTtl(key, ttl, options, /** @type {never[]} */ ...more) {
    const o = checked("setTtl", options, ["w", "r", ...WRITE], more);
    return this.cluster.call("ttl", { key: keyOf(key), ttl: ttlOf(millis("ttl", ttl)), w: o.w, r: o.r }, bytes(""), o, receipt);
  }

  /**
   * Returns the new number. The ttl is for a key that has no value.
   * @param {Data} key @param {number | bigint} [by] @param {WriteOptions & { ttl?: number }} [options] @returns {Promise<bigint>}
   */
  async increment(key, by = 1, options, /** @type {never[]} */ ...more) {
    const o = checked("increment", options, ["ttl", ...WRITE], more);
    return this.cluster.call("incr", { key: keyOf(key), by: whole("by", by), ttl: ttlOf(o.ttl) }, bytes(""), o, (text) => BigInt(parseExactly(text).value));
  }

  /**
   * Returns the new length of the value. The ttl is for a key that has no value.
   * @param {Data} key @param {Data} suffix @param {WriteOptions & { ttl?: number }} [options] @returns {Promise<number>}
   */
  async append(key, suffix, options, /** @type {never[]} */ ...more) {
    const o = checked("append", options, ["ttl", ...WRITE], more);
    return this.cluster.call("append", { key: keyOf(key), ttl: ttlOf(o.ttl) }, bytes(suffix), o, (text) => Number(BigInt(JSON.parse(text).value)));
  }

  /**
   * Applies all operations or none, and returns the number or length that each increment or append has left.
   * @param {Operation[]} operations @param {CallOptions & { requestId?: string }} [options] @returns {Promise<(bigint | null)[]>}
   */
  async transaction(operations, options, /** @type {never[]} */ ...more) {
    if (!Array.isArray(operations)) throw new TypeError('a transaction is an array of operations, such as [{ operation: "put", key, value }]');
    const body = bytes(`[${Array.from(operations, operationOf).join(",")}]`);
    const parse = (/** @type {string} */ text) => parseExactly(text).results.map((/** @type {any} */ r) => ("value" in r ? BigInt(r.value) : null));
    return this.cluster.call("transaction", {}, body, checked("transaction", options, ["requestId", ...CALL], more), parse);
  }

  /**
   * Yields records in the order of their keys, all of them or an error. The timeout counts for each page.
   * @param {KeyRange & CallOptions & { r?: Quorum, limit?: number, keysOnly?: boolean, reverse?: boolean }} [range]
   * @returns {AsyncGenerator<ReadRecord, void>}
   */
  scan(range, /** @type {never[]} */ ...more) {
    const o = checked("scan", range, [...RANGE, "r", "limit", "keysOnly", "reverse", ...CALL], more), { limit = Infinity } = o;
    if (!(limit === Infinity || (Number.isInteger(limit) && limit > 0))) throw new TypeError(`limit is ${limit}: want a whole number above 0`);
    return this.cluster.scan({ ...rangeOf(o), r: o.r, keys_only: o.keysOnly || false, reverse: o.reverse || undefined }, limit, o);
  }

  /**
   * Yields every change at least once, for as long as it is iterated. It has begun with its first watermark.
   * @param {KeyRange & { token?: string | null, fromStart?: boolean, keysOnly?: boolean, inOrder?: boolean, expiries?: boolean, signal?: AbortSignal }} [options]
   * @returns {AsyncGenerator<ReadChange, void>}
   */
  watch(options, /** @type {never[]} */ ...more) {
    const o = checked("watch", options, [...RANGE, "token", "fromStart", "keysOnly", "inOrder", "expiries", "signal"], more);
    const flags = { from_start: o.fromStart || false, keys_only: o.keysOnly || false, in_order: o.inOrder || o.expiries || false };
    return this.cluster.watch({ ...rangeOf(o), token: o.token, expiries: o.expiries || undefined, ...flags }, o.signal);
  }

  /**
   * Acquires a lock. It fails with LockHeld if somebody else still holds the lock after wait.
   * @param {Data} key @param {number} ttl @param {{ wait?: number, signal?: AbortSignal }} [options] @returns {Promise<Lock>}
   */
  async lock(key, ttl, options, /** @type {never[]} */ ...more) {
    const { wait = 0, signal } = checked("lock", options, ["wait", "signal"], more), time = millis("the time to live of the lock", ttl);
    const lost = (/** @type {string} */ message) => (/** @type {unknown} */ e) => {
      throw e instanceof ConditionFailed ? reworded(LockLost, e, message) : e;
    };
    for (const end = performance.now() + millis("wait", wait); ; await sleep(50 + 200 * Math.random(), signal)) {
      try {
        const began = performance.now();
        const condition = (await this.put(key, "a JavaScript program", { ttl: time, condition: ABSENT, signal })).version;
        const renew = () => this.setTtl(key, time, { condition }).catch(lost("the lock ended before it was renewed"));
        const release = () => this.delete(key, { condition }).catch(lost("the lock ended before it was released"));
        if (performance.now() - began > time / 2) await renew(); // the answer was late, so the lock may have ended
        return { token: order(condition)[0], renew, release };
      } catch (e) {
        if (!(e instanceof ConditionFailed)) throw e;
        if (performance.now() < end) continue;
        if (!e.present) throw e;
        throw reworded(LockHeld, e, "the lock is held " + (e.present.expiresAt ? "until " + e.present.expiresAt.toISOString() : "without an expiry"));
      }
    }
  }

  /**
   * Runs a function while it holds a lock. It fails with LockLost if the lock ended before the function did.
   * @template T @param {Data} key @param {number} ttl @param {(lock: Lock) => T | Promise<T>} run
   * @param {{ wait?: number, signal?: AbortSignal }} [options] @returns {Promise<T>}
   */
  async withLock(key, ttl, run, options, /** @type {never[]} */ ...more) {
    if (typeof run !== "function") throw new TypeError("withLock takes a key, a time to live, a function, and then options");
    const held = await this.lock(key, ttl, options, ...more);
    /** @type {Receipt | undefined} */
    let released;
    let result;
    const lock = { ...held, release: async () => released || held.release().then((receipt) => (released = receipt)) }; // the function may do it, too
    try {
      result = await run(lock);
    } catch (e) {
      await lock.release().catch(() => {}); // the error of the function says more
      throw e;
    }
    await lock.release();
    return result;
  }

  /**
   * Copies a range into memory, and keeps the copy up to date until close, or until the signal is aborted. The namespace needs a feed.
   * @param {KeyRange & CallOptions} [range] @returns {Promise<Mirror>}
   */
  async mirror(range, /** @type {never[]} */ ...more) {
    const o = checked("mirror", range, [...RANGE, ...CALL], more);
    return new Promise((listed, failed) => new Mirror(this, { ...o, timeout: this.cluster.timeoutOf(o) }, listed, failed));
  }
}

// Mirrors

/**
 * A copy of a range of keys in memory: see Client.mirror. Reading it takes no request, and also works while the cluster cannot be
 * reached: watermark says how old it may be.
 */
export class Mirror {
  /** @param {Client} db @param {KeyRange & CallOptions} options @param {(m: Mirror) => void} listed @param {(e: unknown) => void} failed */
  constructor(db, { timeout = 0, signal, ...range }, listed, failed) {
    /** @type {Date | null} Every write that was acknowledged before this time is in the mirror. */
    this.watermark = null;
    /**
     * @private The last change of each key. A deletion stays until the watermark has passed it, because older changes may come again.
     * @type {Map<string, ReadChange>}
     */
    this.changes = new Map();
    /** @private Its reason says why the mirror has ended. */
    this.ending = new AbortController();
    const unlink = link(signal, this.ending);
    this.follow(db, range, timeout, listed).catch((e) => {
      unlink();
      this.ending.abort(e);
      failed(e);
    });
  }

  /**
   * Returns null if the key has no value. Values expire by the clock of this machine.
   * @param {Data} key @returns {ReadRecord | null}
   */
  get(key) {
    this.ending.signal.throwIfAborted();
    return live(this.changes.get(latin1(keyOf(key))), Date.now());
  }

  /**
   * Returns the records in the order of their keys.
   * @returns {ReadRecord[]}
   */
  all() {
    this.ending.signal.throwIfAborted();
    return [...this.changes.keys()].sort().flatMap((key) => live(this.changes.get(key), Date.now()) || []);
  }

  close() {
    this.ending.abort(new Error("the mirror is closed"));
  }

  /** @private @param {Client} db @param {KeyRange} range @param {number} timeout @param {(m: Mirror) => void} listed */
  async follow(db, range, timeout, listed) {
    const { signal } = this.ending, message = "no endpoint has sent the records of the mirror in time";
    const wait = () => setTimeout(() => this.ending.abort(failure({ reason: "NOT_REACHABLE", message }, 0)), Math.min(timeout, 1e9));
    let timer = wait(), first = true, changes = this.changes, swept = performance.now();
    try {
      for await (const change of db.watch({ ...range, fromStart: true, signal })) {
        clearTimeout(timer);
        if (change.kind === "listing") {
          changes = new Map(); // readers keep the former records until the list is complete
        } else if (change.kind === "listed") {
          [this.changes, first] = [changes, false];
          listed(this);
        } else if (change.record) {
          apply(changes, change.withoutValue ? await withValue(db, change, change.record, signal) : change);
        } else if (change.at && changes === this.changes) {
          this.watermark = change.at;
          if (performance.now() > swept + 60000) swept = sweep(changes, change.at);
        }
        if (first) timer = wait();
      }
    } finally {
      clearTimeout(timer);
    }
  }
}

/** @param {ReadChange | undefined} change @param {number} now */
function live(change, now) {
  const stored = change && change.kind === "put" ? change.record : null;
  return stored && stored.expiresAt && stored.expiresAt.getTime() <= now ? null : stored;
}

/**
 * A change with the version that the key has is not skipped: it may have another expiry.
 * @param {Map<string, ReadChange>} changes @param {any} change
 */
function apply(changes, change) {
  const key = latin1(change.record.key), former = changes.get(key);
  if (former && former.record) {
    const [had, got] = [order(former.record.version), order(change.record.version)], differs = had.findIndex((n, i) => n !== got[i]);
    if (had[differs] > got[differs]) return;
  }
  changes.set(key, change);
}

/**
 * Forgets the deleted and expired keys that the watermark has passed, and returns the time.
 * @param {Map<string, ReadChange>} changes @param {Date} at
 */
function sweep(changes, at) {
  for (const [key, change] of changes) {
    if (change.at && change.at < at && !live(change, at.getTime())) changes.delete(key);
  }
  return performance.now();
}

/**
 * A node sends a change once a majority has it, so a read of a majority finds it, or a later one.
 * @param {Client} db @param {ReadChange} change @param {ReadRecord} told @param {AbortSignal} signal @returns {Promise<ReadChange>}
 */
async function withValue(db, change, told, signal) {
  for (;;) {
    try {
      const found = await db.get(told.key, { r: "quorum", signal });
      return { ...change, kind: found ? "put" : "del", record: found || told };
    } catch (e) {
      if (!(e instanceof Unavailable) || signal.aborted) throw e;
    }
  }
}

// Requests, and how they are repeated

/** Sends requests to the endpoints in turn. */
class Cluster {
  /** @param {any} endpoints @param {any} options */
  constructor(endpoints, { namespace = "default", timeout = 10000, token, user, password, fetch: send }) {
    if (typeof endpoints !== "string" && !Array.isArray(endpoints)) throw new TypeError('the endpoints are a list such as ["127.0.0.1:7405"]');
    if ((user === undefined) !== (password === undefined) || (token && user)) throw new TypeError("want a token, or a user with a password, or neither");
    if (send !== undefined && typeof send !== "function") throw new TypeError("the option fetch must be a function");
    const authorization = token ? "Bearer " + token : user !== undefined && "Basic " + base64(bytes(`${user}:${password}`));
    this.endpoints = (typeof endpoints === "string" ? endpoints.split(",") : endpoints).map(endpointOf);
    if (this.endpoints.length === 0 || (authorization && this.endpoints.some((e) => !e.startsWith("https:")))) {
      throw new TypeError("want at least one endpoint, and https:// for each one if there is a token or a password");
    }
    this.namespace = escape(bytes(namespace));
    this.timeout = millis("timeout", timeout);
    this.headers = new Headers(authorization ? { Authorization: authorization } : {});
    /** @type {typeof fetch} */
    this.fetch = (url, request) => (send || fetch)(url, request);
    this.current = 0;
    /** The clock of the cluster, and performance.now() when it was heard. */
    this.clock = { cluster: 0, heard: -Infinity };
    this.timestamp = 0n; // later than the versions of this client's writes
    /** @type {Map<string, number>} Until when an aborted write of a key may still begin. */
    this.abandoned = new Map();
  }

  /** @param {CallOptions} options */
  timeoutOf({ timeout }) {
    return timeout === undefined ? this.timeout : millis("timeout", timeout);
  }

  /**
   * Repeats a request, which is a GET if it has no body. A write has an identifier, by which a conditional namespace carries it out once.
   * In others it has a time by which it must begin, and the next attempt waits for that time, so that a late attempt never wins.
   * @template T @param {string} operation @param {any} query @param {Uint8Array | undefined} body
   * @param {WriteOptions & { prefer?: string }} options @param {(text: string, headers: Headers) => T} parse @returns {Promise<T>}
   */
  async call(operation, query, body, options, parse) {
    const { signal } = options, writes = body !== undefined && operation !== "getall", identified = options.requestId !== undefined;
    const headers = headersOf(this.headers, options), key = latin1(query.key || bytes("")), count = this.endpoints.length;
    query = { ...query, ...conditionQuery(options) };
    if (writes && this.abandoned.has(key)) await sleep(Number(this.abandoned.get(key)) - performance.now(), signal);
    const end = performance.now() + this.timeoutOf(options);
    const method = body ? "POST" : "GET"; // proxies repeat a PUT or DELETE, but no POST
    let quiet = 0; // above 0 once an attempt may have taken effect: the time from which it can no longer begin
    try {
      for (let attempts = 1, previous; ; attempts++) {
        const at = this.current, wanted = 600 * Math.min(Math.ceil(attempts / count), 8) + (body ? body.length / 1000 : 0);
        const window = Math.max(100, Math.min(wanted, end - performance.now() - CLOCK_MARGIN));
        const limit = () => Math.ceil(Math.max(10, Math.min(window + 1500, end - performance.now())));
        let began = 0, error;
        try {
          if (writes && performance.now() - this.clock.heard > 60000) await this.ready(at, limit(), signal);
          if (signal) signal.throwIfAborted();
          began = performance.now();
          if (writes && !identified) {
            const now = Math.floor(this.clock.cluster + began - this.clock.heard);
            if (!headers.has("Idempotency-Key")) headers.set("Idempotency-Key", `${now}.${random()}${random()}`);
            headers.set("Kvasir-Start-By", String(now + Math.floor(window)));
            // A repeat says since when the key must not have changed, so that it does not undo a later write.
            if (quiet) headers.set("Kvasir-Again", "true");
            else headers.set("Kvasir-Since", String(later(this.timestamp, BigInt(now) << 16n)));
          }
          const target = this.target(operation, { ...query, timeout: ttlOf(limit()) });
          return await this.exchange(at, target, { method, headers, body, signal }, limit(), end, parse);
        } catch (e) {
          error = asFailure(e);
        }
        if (writes && began > 0 && ([500, 502, 504].includes(error.status) || error.status < 400)) quiet = began + window + CLOCK_MARGIN;
        if (error.reason === "CONTENDED" && operation === "transaction") { // no attempt with this identifier can succeed
          if (identified) throw error;
          quiet = 0;
          headers.delete("Idempotency-Key");
        }
        const pause = Math.max(attempts % count ? 0 : 50 + 200 * Math.random(), quiet - performance.now());
        if ([409, 412].includes(error.status)) quiet = 0; // that holds for all attempts
        if (error.reason === "CLOCK_SKEW") this.timestamp = 0n; // it may be from a clock that was wrong
        if (!mayPass(error) || error.details.final || performance.now() + pause >= end) {
          const cutShort = error.reason === "NOT_REACHABLE" && performance.now() + 10 >= end; // by the deadline, which must not hide the cause
          await sleep(quiet - performance.now(), signal);
          throw cutShort && previous ? previous : error;
        }
        previous = error;
        await sleep(pause, signal);
        this.current = (at + 1) % count;
      }
    } catch (e) {
      const unsettled = identified && !(e instanceof KvasirError && (!mayPass(e) || e.reason === "CONTENDED")); // an earlier call may have had the identifier
      if (!quiet && !unsettled) throw e;
      for (const [other, time] of this.abandoned) if (time < performance.now()) this.abandoned.delete(other);
      if (quiet > performance.now()) this.abandoned.set(key, quiet);
      const message = "the write may or may not have taken effect; " + (e instanceof Error ? e.message : e);
      throw Object.assign(failure({ reason: "OUTCOME_UNKNOWN", message, details: { request_id: headers.get("Idempotency-Key") } }, 504), { cause: e });
    }
  }

  /** @param {any} query @param {number} left @param {CallOptions} options @returns {AsyncGenerator<ReadRecord, void>} */
  async *scan(query, left, { signal, timeout }) {
    const bound = query.reverse ? "end" : "start";
    for (let after = { last: "", start: query[bound], more: true, resume: "" }; after.more && left > 0; ) {
      const { last, start, resume } = after;
      const limit = Math.min(left + (last ? 1 : 0), 1000); // a page may begin with the last key again
      const prefer = resume ? "page=" + resume : "page";
      const page = await this.call("scan", { ...query, [bound]: start, limit }, undefined, { signal, timeout, prefer }, pageOf);
      const records = page.records.filter((r, i) => i > 0 || latin1(r.key) !== last).slice(0, left), final = records[records.length - 1];
      [after, left] = [{ ...page, last: final ? latin1(final.key) : last, start: final ? bytes(final.key) : start }, left - records.length];
      for (const stored of records) {
        if (signal) signal.throwIfAborted();
        yield stored;
      }
    }
  }

  /** @param {any} query @param {AbortSignal} [signal] @returns {AsyncGenerator<ReadChange, void>} */
  async *watch(query, signal) {
    const silence = Math.max(3000, Math.min(this.timeout, 10000)); // nodes send every second
    // A proxy that buffers shows from the start: the watch is silent again and again, while its endpoint answers other requests in between.
    for (let begun = false, silent = 0, answers = 0; ; await sleep(100 + 200 * Math.random(), signal)) {
      const at = this.current, reply = new Reply(silence, Infinity, signal);
      try {
        const { status, headers } = await reply.open(this.fetch, this.endpoints[at] + this.target("watch", query), { headers: this.headers });
        if (status !== 200 || !headers.has("Kvasir-Clock")) throw errorOf(status, headers, status === 200 ? "no events" : await reply.text());
        /** @type {ReadChange[]} Ordered changes wait for their watermark, since the stream may break within a transaction. */
        const held = [];
        let listing = false;
        for await (const line of reply.lines()) {
          if (!line.startsWith("data: ")) continue;
          const doc = JSON.parse(line.slice(6));
          if (doc.kind === "error") break; // if it lasts, the next request gets it with its status
          if (doc.kind === "listing") query = { ...query, token: undefined, from_start: true }; // a list that breaks off has to begin again
          [query, begun] = [{ ...query, token: doc.token || query.token }, true];
          held.push(changeOf(doc));
          if (doc.kind === "listing" || doc.kind === "listed") listing = doc.kind === "listing";
          if (query.in_order && !listing && "version" in doc) continue;
          for (const change of held.splice(0)) {
            if (signal) signal.throwIfAborted();
            yield change;
          }
        }
      } catch (e) {
        if (signal) signal.throwIfAborted();
        if (!mayPass(asFailure(e))) throw asFailure(e);
        silent = reply.silent ? silent + 1 : 0;
      } finally {
        reply.close();
      }
      const answered = !begun && silent >= 2 && (await this.ready(at, silence, signal).catch(() => false));
      if ((answers = answered ? answers + 1 : 0) === 2) {
        throw failure({ reason: "NOT_KVASIR", message: "the node answers, but its events do not arrive: turn off the buffering of the proxy in between" }, 400);
      }
      this.current = answered ? at : (at + 1) % this.endpoints.length;
    }
  }

  /** @param {number} at @param {number} limit @param {AbortSignal} [signal] */
  ready(at, limit, signal) {
    return this.exchange(at, "/v1/ready", { signal }, limit, 0, () => true);
  }

  /**
   * Sends a request once. It fails after a limit of silence, and at the end if that is later.
   * @template T @param {number} at @param {string} target @param {RequestInit} request @param {number} limit @param {number} end
   * @param {(text: string, headers: Headers) => T} parse
   */
  async exchange(at, target, request, limit, end, parse) {
    const reply = new Reply(limit, Math.max(end, performance.now() + limit), request.signal || undefined);
    try {
      const { status, headers } = await reply.open(this.fetch, this.endpoints[at] + target, request);
      const clock = headers.get("Kvasir-Clock");
      if (clock) this.clock = { cluster: Number(clock), heard: performance.now() };
      this.timestamp = later(this.timestamp, BigInt(headers.get("Kvasir-Timestamp") || 0));
      const text = await reply.text();
      try {
        if (status === 200 && clock) return parse(text, headers);
        throw errorOf(status, headers, text);
      } catch (e) {
        if (e instanceof KvasirError) throw e;
        throw failure({ reason: "NOT_KVASIR", message: `${this.endpoints[at]}: the reply was cut off, or belongs to another request: ${e}` }, 502);
      }
    } finally {
      reply.close();
    }
  }

  /** @param {string} operation @param {object} query */
  target(operation, query) {
    const given = Object.entries(query).filter(([, v]) => v !== undefined && v !== null);
    return `/v1/${operation}/${this.namespace}?` + given.map(([k, v]) => `${k}=${escape(v instanceof Uint8Array ? v : bytes(String(v)))}`).join("&");
  }
}

/** The reply to one request. Each step fails after a time of silence, at a deadline, or when a signal is aborted. */
class Reply {
  /** @param {number} silence @param {number} deadline @param {AbortSignal} [signal] */
  constructor(silence, deadline, signal) {
    this.deadline = deadline;
    this.silence = silence;
    this.silent = false;
    this.abort = new AbortController();
    this.unlink = link(signal, this.abort);
    /** @type {ReadableStream<Uint8Array> | null} */
    this.body = null;
  }

  /** @param {typeof fetch} send @param {string} url @param {RequestInit} request */
  async open(send, url, request) {
    const reply = await this.inTime(send(url, { ...request, redirect: "manual", signal: this.abort.signal }));
    this.body = reply.body;
    return reply;
  }

  async *pieces() {
    if (!this.body) return;
    const reader = this.body.getReader(), decoder = new TextDecoder();
    for (let piece; !(piece = await this.inTime(reader.read())).done; ) yield decoder.decode(piece.value, { stream: true });
  }

  async text() {
    let text = "";
    for await (const piece of this.pieces()) text += piece;
    return text;
  }

  /** Yields the lines that are whole. */
  async *lines() {
    let rest = "";
    for await (const piece of this.pieces()) {
      const lines = piece.split("\n");
      lines[0] = rest + lines[0];
      rest = lines.pop() || "";
      yield* lines;
    }
  }

  /** @template T @param {Promise<T>} step */
  inTime(step) {
    const end = () => {
      this.silent = true;
      this.abort.abort(new Error("timed out"));
    };
    const left = this.deadline - performance.now(), timer = setTimeout(end, Math.max(0, Math.min(this.silence, left)));
    if (left <= 0) end();
    return step.finally(() => clearTimeout(timer));
  }

  close() {
    this.unlink();
    this.abort.abort();
  }
}

/**
 * Aborts a controller when a signal is aborted, until the function that it returns is called.
 * @param {AbortSignal | undefined} signal @param {AbortController} to
 */
function link(signal, to) {
  if (!signal) return () => {};
  const pass = () => to.abort(signal.reason);
  if (signal.aborted) pass();
  signal.addEventListener("abort", pass);
  return () => signal.removeEventListener("abort", pass);
}

/** @param {number} time @param {AbortSignal} [signal] */
async function sleep(time, signal) {
  if (time > 0) {
    const waking = new AbortController(), timer = setTimeout(() => waking.abort(), time), unlink = link(signal, waking);
    if (!waking.signal.aborted) await new Promise((wake) => waking.signal.addEventListener("abort", wake));
    clearTimeout(timer);
    unlink();
  }
  if (signal) signal.throwIfAborted();
}

const random = () => Math.random().toString(36).slice(2, 14);

// Arguments. One that is not understood is an error: ignored, it could cost a condition, an expiry, or the bounds of a range.

/** @template {object} T @param {string} method @param {T | undefined} options @param {string[]} known @param {unknown[]} [more] @returns {Partial<T>} */
function checked(method, options, known, more = []) {
  const given = /** @type {any} */ (options === undefined ? {} : options);
  if (Object.prototype.toString.call(given) !== "[object Object]" || more.length > 0) {
    throw new TypeError(`${method} takes its options in one object, such as { ${known[0]}: … }`);
  }
  const unknown = Object.keys(given).find((name) => !known.includes(name));
  if (unknown !== undefined) throw new TypeError(`unknown option ${unknown}: ${method} has ${known.join(", ")}`);
  if ("condition" in given && typeof given.condition !== "string" && !(given.condition instanceof ValueCondition)) {
    throw new TypeError("the condition must be ABSENT, PRESENT, a version, or the result of equals, atLeast, atMost or between");
  }
  if (given.signal !== undefined && !(given.signal instanceof AbortSignal)) throw new TypeError("the signal must be an AbortSignal");
  return given;
}

/** @param {Headers} common @param {WriteOptions & { prefer?: string }} options */
function headersOf(common, { condition, requestId, prefer }) {
  const headers = new Headers(common);
  if (condition === ABSENT) headers.set("If-None-Match", "*");
  else if (typeof condition === "string") headers.set("If-Match", condition === PRESENT ? "*" : `"${condition}"`);
  if (requestId !== undefined) headers.set("Idempotency-Key", requestId || "empty");
  if (prefer) headers.set("Prefer", prefer);
  return headers;
}

/**
 * Returns the parameters of a condition on the value.
 * @param {WriteOptions} options
 */
function conditionQuery({ condition }) {
  const query = condition instanceof ValueCondition ? condition.fields : {};
  if (query.if_equals && query.if_equals.length > MAX_EQUALS_BYTES) {
    throw new TypeError("the value of the condition has more than 16 KiB: use a transaction, or the version as the condition");
  }
  return query;
}

/** @param {string} text */
function endpointOf(text) {
  const url = new URL(String(text).includes("://") ? text : "http://" + String(text).trim());
  if (!["http:", "https:"].includes(url.protocol) || url.username || url.search || url.hash || !(typeof text === "string" || Object(text) instanceof URL)) {
    throw new TypeError('an endpoint is HOST:PORT, or a URL with http:// or https:// and without a user or a query, such as "127.0.0.1:7405"');
  }
  return url.origin + url.pathname.replace(/\/+$/, "");
}

/**
 * Returns the JSON of an operation. JSON.stringify refuses a bigint, and would drop a condition that is undefined.
 * @param {Operation} op
 */
function operationOf(op) {
  const o = checked("an operation", op, ["operation", "key", "value", "by", "ttl", "condition", "if"]);
  if ("condition" in o && "if" in o) throw new TypeError("an operation has condition or if, which mean the same, but not both");
  const condition = "if" in o ? o.if || null : o.condition, onValue = condition instanceof ValueCondition;
  const { if_equals: wanted, ...bounds } = onValue ? condition.fields : { if_equals: undefined };
  const text = JSON.stringify({
    operation: o.operation === "increment" ? "incr" : o.operation, key_base64: base64(keyOf(o.key)), ttl: ttlOf(o.ttl),
    value_base64: o.value === undefined ? undefined : base64(bytes(o.value)),
    if: onValue ? undefined : condition, if_equals_base64: wanted && base64(wanted),
  });
  const numbers = Object.entries("by" in o ? { by: whole("by", o.by), ...bounds } : bounds);
  return `${text.slice(0, -1)}${numbers.map(([name, n]) => `,"${name}":${n}`).join("")}}`;
}

/** @param {KeyRange} range */
function rangeOf({ prefix, start, end }) {
  const bound = (/** @type {Data | undefined} */ key) => (key === undefined || key === null ? undefined : keyOf(key));
  return { prefix: bound(prefix), start: bound(start), end: bound(end) };
}

/** @param {unknown} key */
function keyOf(key) {
  if (Number.isSafeInteger(key) || typeof key === "bigint") return bytes(String(key));
  if (typeof key === "string" || key instanceof Uint8Array) return bytes(key);
  throw new TypeError(`a key is a string or a Uint8Array, not ${key === null ? "null" : typeof key}`);
}

/**
 * It copies, because the caller may use its buffer again while the request is repeated.
 * @param {Data} data
 */
function bytes(data) {
  if (typeof data === "string") return new TextEncoder().encode(data);
  if (data instanceof Uint8Array) return new Uint8Array(data);
  throw new TypeError("keys and values are strings or Uint8Arrays: store an object as JSON.stringify(object)");
}

/**
 * Numbers may be text, as they come from the environment.
 * @param {string} name @param {unknown} time
 */
function millis(name, time) {
  const number = typeof time === "number" || typeof time === "bigint" || (typeof time === "string" && time.trim()) ? Number(time) : NaN;
  if (Number.isNaN(number)) throw new TypeError(`${name} is ${typeof time === "string" ? JSON.stringify(time) : time}: want milliseconds`);
  return number;
}

/** @param {Ttl | undefined} ttl */
function ttlOf(ttl) {
  if (ttl === undefined || ttl === KEEP) return ttl;
  return millis("ttl", ttl) === Infinity ? "never" : `${Math.round(millis("ttl", ttl))}ms`;
}

/** @param {string} name @param {unknown} n */
function whole(name, n) {
  if (Number.isSafeInteger(n) || typeof n === "bigint" || (typeof n === "string" && /^[-+]?\d+$/.test(n))) return BigInt(String(n));
  throw new TypeError(`${name} is ${typeof n === "object" ? "no number" : n}: want a whole number, or a bigint beyond 53 bits`);
}

/**
 * Returns a string that has a character for each byte, and so sorts as keys do.
 * @param {Uint8Array} data
 */
function latin1(data) {
  let text = "";
  for (let i = 0; i < data.length; i += 4096) text += String.fromCharCode(...data.subarray(i, i + 4096));
  return text;
}

const base64 = (/** @type {Uint8Array} */ data) => btoa(latin1(data));
const escape = (/** @type {Uint8Array} */ data) => latin1(data).replace(/[^\w.-]/g, (c) => "%" + c.charCodeAt(0).toString(16).padStart(2, "0"));

// Replies. One that is not whole throws.

// Counters have 64 bits, and the numbers of JavaScript only 53.
const parseExactly = (/** @type {string} */ text) => JSON.parse(text.replace(/"value":(-?\d+)/g, '"value":"$1"'));

/** @param {any} doc @param {string} name */
function field(doc, name) {
  if (!(name + "_base64" in doc)) return bytes(doc[name] || "");
  const text = atob(doc[name + "_base64"]);
  return new Uint8Array(text.length).map((_, i) => text.charCodeAt(i));
}

/** @param {any} doc @returns {ReadRecord} */
function record(doc) {
  if (!doc.version) throw new SyntaxError("it is no record");
  const key = field(doc, "key"), value = field(doc, "value");
  const keyText = "key" in doc ? doc.key : new TextDecoder().decode(key), text = "value" in doc ? doc.value : new TextDecoder().decode(value);
  const collection = doc.type && doc.type !== "string" ? { type: doc.type } : {}; // its value is only a label
  return { ...collection, keyText, text, key, value, version: doc.version, expiresAt: doc.expires_at ? new Date(doc.expires_at) : null };
}

/** @param {Uint8Array} key @param {string} text */
function recordOf(key, text) {
  const stored = record(JSON.parse(text));
  if (latin1(stored.key) !== latin1(key)) throw new SyntaxError("it has another key");
  return stored;
}

/** @param {string} text @returns {Receipt} */
function receipt(text) {
  const doc = JSON.parse(text);
  if (!("acknowledged" in doc)) throw new SyntaxError("it is no receipt");
  return doc;
}

/** @param {string} text */
function pageOf(text) {
  const docs = text.split("\n").filter(Boolean).map((line) => JSON.parse(line)), last = docs[docs.length - 1];
  if (last && last.reason) throw failure(last, 503); // if it lasts, the next request gets it with its status
  if (!last || last.records !== docs.length - 1) throw new SyntaxError("lines are missing");
  return { records: docs.slice(0, -1).map(record), more: Boolean(last.more), resume: String(last.resume || "") };
}

/** @param {any} doc @returns {ReadChange} */
function changeOf(doc) {
  return {
    kind: doc.kind, record: doc.version ? record(doc) : null, token: doc.token || null, at: doc.at ? new Date(doc.at) : null, late: Boolean(doc.late),
    withoutValue: doc.kind === "put" && !("value" in doc || "value_base64" in doc), stalled: doc.stalled || null,
  };
}

/**
 * Returns numbers that compare as versions do. A version is MILLISECONDS.COUNTER@INCARNATION, perhaps with /CHANGED.
 * @param {string} version
 */
function order(version) {
  const [time, counter, incarnation, changed = BigInt(0)] = version.split(/[.@/]/).map(BigInt);
  return [(time << BigInt(16)) | counter, incarnation, changed];
}

/** @param {number} status @param {Headers} headers @param {string} text */
function errorOf(status, headers, text) {
  if (status >= 400 && (text.startsWith('{"reason":') || headers.has("Kvasir-Clock"))) return failure(JSON.parse(text), status);
  // A proxy has answered, which may have passed the request on. It sends 408 when it closes an idle connection.
  const meaning = status >= 500 || status === 408 ? 502 : Math.min(status, 400);
  return failure({ reason: "NOT_KVASIR", message: `status ${status}: ${text.slice(0, 200).replace(/\s+/g, " ")}` }, meaning);
}

/** @param {any} e @returns {KvasirError} Status 0 says that a request may have arrived. */
function asFailure(e) {
  if (e instanceof KvasirError) return e;
  const { code = "", message = String(e) } = Object(Object(e).cause || e);
  if (/CERT|SIGNATURE/.test(code)) return failure({ reason: "BAD_CERTIFICATE", message }, 400);
  return failure({ reason: "NOT_REACHABLE", message: message || code }, ["ECONNREFUSED", "ENOTFOUND"].includes(code) ? 503 : 0);
}
