// A client of Kvasir in one file, over its HTTP port. It needs fetch, as in Node 18, and nothing else.
//
//   const db = new Client(["10.0.0.1:7405", "10.0.0.2:7405"], { namespace: "shop" });
//   await db.put("greeting", "hello", { ttl: 3600000 });
//
// Keys and values are bytes, or text that is sent as UTF-8. Times are milliseconds. kvasir.d.mts has the types for TypeScript.

/** @typedef {Uint8Array | string} Data */
/** @typedef {number | string} Quorum A count, a share such as "40%", "one", "quorum" or "all". */
/** @typedef {{ key: Uint8Array, value: Uint8Array, text: string, version: string, expiresAt: Date | null }} StoredRecord */
/** @typedef {{ version: string, acknowledged: number, needed: number }} Receipt */
/** @typedef {{ kind: "put" | "del" | "watermark" | "listing" | "listed", record: StoredRecord | null, token: string | null }} Change */
/** @typedef {{ operation: "put" | "delete" | "incr" | "append" | "check", key: Data, value?: Data, by?: number, ttl?: number, if?: string }} Operation */
/**
 * A lock ends after its time to live unless it is renewed. Then renew and release fail with CONDITION_FAILED. The token is
 * greater than that of every earlier holder.
 * @typedef {{ token: bigint, renew: () => Promise<Receipt>, release: () => Promise<Receipt> }} Lock
 */

/** Conditions. A version is one, too. */
export const ABSENT = "absent", PRESENT = "present";
const CLOCK_MARGIN = 500; // how far the clocks of three nodes may be apart
const PAGE = 100;

/** The reason is for programs, such as CONDITION_FAILED. A write had no effect unless it is OUTCOME_UNKNOWN. */
export class KvasirError extends Error {
  /** @param {any} doc @param {number} status */
  constructor(doc, status) {
    super(`${doc.reason}: ${doc.message}`);
    /** @type {string} */
    this.reason = doc.reason;
    this.status = status;
    /** @type {Record<string, string>} */
    this.details = doc.details || {};
    this.present = doc.present ? record(doc.present) : null;
  }
}

/** Each call tries the endpoints in turn until the timeout has passed. Endpoints with https:// use TLS. */
export class Client {
  /** @param {string[]} endpoints @param {{ namespace?: string, timeout?: number, token?: string }} options */
  constructor(endpoints, { namespace = "default", timeout = 10000, token } = {}) {
    /** @private */
    this.endpoints = endpoints.map((e) => new URL(e.includes("://") ? e : "http://" + e).origin);
    if (endpoints.length === 0 || (token && this.endpoints.some((e) => !e.startsWith("https:")))) {
      throw new TypeError("want at least one endpoint, and https:// for each one if there is a token");
    }
    /** @private */
    this.settings = { namespace: escape(namespace), timeout, headers: new Headers(token ? { Authorization: "Bearer " + token } : {}) };
    /** @private */
    this.current = 0;
    /** @private The clock of the cluster, and performance.now() when it was heard. */
    this.clock = { cluster: 0, heard: -Infinity };
  }

  /** @param {Data} key @param {{ r?: Quorum }} options @returns {Promise<StoredRecord | null>} */
  async get(key, { r } = {}) {
    try {
      return record(JSON.parse(await this.call("GET", "kv", { key, r, output: "json" })));
    } catch (e) {
      if (e instanceof KvasirError && e.reason === "KEY_NOT_FOUND") return null;
      throw e;
    }
  }

  /** @param {Data} key @param {Data} value @param {{ ttl?: number, w?: Quorum, condition?: string }} options @returns {Promise<Receipt>} */
  async put(key, value, { ttl, w, ...rest } = {}) {
    return JSON.parse(await this.call("PUT", "kv", { key, ttl: time(ttl), w }, bytes(value), conditionOf(rest)));
  }

  /** @param {Data} key @param {{ w?: Quorum, condition?: string }} options @returns {Promise<Receipt>} */
  async delete(key, { w, ...rest } = {}) {
    return JSON.parse(await this.call("DELETE", "kv", { key, w }, undefined, conditionOf(rest)));
  }

  /**
   * Changes when a value expires. Infinity means never.
   * @param {Data} key @param {number} ttl @param {{ condition?: string }} options @returns {Promise<Receipt>}
   */
  async setTtl(key, ttl, options = {}) {
    return JSON.parse(await this.call("POST", "ttl", { key, ttl: time(ttl) }, undefined, conditionOf(options)));
  }

  /** @param {Data} key @param {number | bigint} [by] @returns {Promise<bigint>} */
  async increment(key, by = 1) {
    return BigInt(parseExactly(await this.call("POST", "incr", { key, by })).value);
  }

  /**
   * Applies all operations or none, and returns their numbers.
   * @param {Operation[]} operations @returns {Promise<(bigint | null)[]>}
   */
  async transaction(operations) {
    const body = JSON.stringify(operations.map(({ key, value, ttl, ...rest }) => (
      { ...nullForUndefined(rest), key_base64: base64(key), value_base64: value === undefined ? undefined : base64(value), ttl: time(ttl) })));
    const { results } = parseExactly(await this.call("POST", "transaction", {}, bytes(body)));
    return results.map((/** @type {any} */ r) => ("value" in r ? BigInt(r.value) : null));
  }

  /**
   * Yields records in the order of their keys. The timeout counts for each hundred.
   * @param {{ prefix?: Data, start?: Data, end?: Data, r?: Quorum }} range @returns {AsyncGenerator<StoredRecord, void>}
   */
  async *scan({ prefix, start, end, r } = {}) {
    for (let last = null; ; ) {
      const lines = await this.call("GET", "scan", { prefix, start, end, r, limit: PAGE });
      const page = lines.split("\n").filter(Boolean).map((line) => record(JSON.parse(line)));
      yield* page.slice(page.length > 0 && escape(page[0].key) === last ? 1 : 0);
      if (page.length < PAGE) return;
      start = page[PAGE - 1].key;
      last = escape(start);
    }
  }

  /**
   * Acquires a lock. It fails with CONDITION_FAILED if somebody else still holds the lock after wait.
   * @param {Data} key @param {number} ttl @param {{ wait?: number }} options @returns {Promise<Lock>}
   */
  async lock(key, ttl, { wait = 0 } = {}) {
    for (const end = performance.now() + wait; ; await sleep(50 + 200 * Math.random())) {
      try {
        const began = performance.now();
        const condition = (await this.put(key, "a JavaScript program", { ttl, condition: ABSENT })).version;
        const [millis, counter] = condition.split(/[.@]/, 2).map(BigInt);
        const renew = () => this.setTtl(key, ttl, { condition });
        if (performance.now() - began > ttl / 2) await renew(); // the answer was late, so the lock may have ended
        return { token: (millis << BigInt(16)) | counter, renew, release: () => this.delete(key, { condition }) };
      } catch (e) {
        if (!(e instanceof KvasirError) || e.reason !== "CONDITION_FAILED" || performance.now() >= end) throw e;
      }
    }
  }

  /**
   * Yields every change at least once, for as long as it is iterated. It has begun with its first watermark.
   * @param {{ prefix?: Data, token?: string, fromStart?: boolean }} options @returns {AsyncGenerator<Change, void>}
   */
  async *watch({ prefix, token, fromStart = false } = {}) {
    for (; ; await sleep(100 + 200 * Math.random())) {
      const at = this.current, abort = new AbortController();
      /** @type {<T>(step: Promise<T>) => Promise<T>} */
      const soon = (step) => {
        const timer = setTimeout(() => abort.abort(), 10000); // nodes send every second
        return step.finally(() => clearTimeout(timer));
      };
      try {
        const url = this.endpoints[at] + this.path("watch", { prefix, token, from_start: fromStart });
        const reply = await soon(fetch(url, { headers: this.settings.headers, signal: abort.signal }));
        if (reply.status !== 200 || !reply.body) throw failure(reply.status, await soon(reply.text()));
        const reader = reply.body.getReader(), decoder = new TextDecoder();
        for (let rest = "", part; !(part = await soon(reader.read())).done; ) {
          const lines = (rest + decoder.decode(part.value, { stream: true })).split("\n");
          rest = lines.pop() || "";
          for (const doc of lines.filter((line) => line.startsWith("data: ")).map((line) => JSON.parse(line.slice(6)))) {
            if (doc.kind === "error") break; // if it lasts, the next request gets it with its status
            if (doc.kind === "listing") [token, fromStart] = [undefined, true]; // a list that breaks off has to begin again
            token = doc.token || token;
            yield { kind: doc.kind, record: doc.version ? record(doc) : null, token: doc.token || null };
          }
        }
      } catch (e) {
        if (!mayPass(asFailure(e))) throw asFailure(e);
      } finally {
        abort.abort();
      }
      this.current = (at + 1) % this.endpoints.length;
    }
  }

  /**
   * Repeats a request. A write has an identifier, by which a conditional namespace carries it out once. In others it has a time
   * by which it must begin, and the next attempt waits for that time, so that a late attempt never wins.
   * @private @param {string} method @param {string} kind @param {object} query @param {Uint8Array} [body] @param {string} [condition]
   */
  async call(method, kind, query, body, condition) {
    const end = performance.now() + this.settings.timeout, writes = method !== "GET", headers = new Headers(this.settings.headers);
    if (condition === ABSENT) headers.set("If-None-Match", "*");
    else if (condition !== undefined) headers.set("If-Match", condition === PRESENT ? "*" : `"${condition}"`);
    for (let attempts = 1, unsure = false; ; attempts++) {
      const at = this.current, count = this.endpoints.length;
      const wanted = 600 * Math.min(Math.ceil(attempts / count), 8) + (body ? body.length / 1000 : 0);
      const window = Math.max(100, Math.min(wanted, end - performance.now() - CLOCK_MARGIN));
      const limit = () => Math.ceil(Math.max(10, Math.min(window + 1500, end - performance.now())));
      let began = 0, error;
      try {
        if (writes && performance.now() - this.clock.heard > 60000) await this.send(at, "/v1/ready", {}, limit());
        began = performance.now();
        if (writes) {
          const now = Math.floor(this.clock.cluster + began - this.clock.heard);
          if (!headers.has("Idempotency-Key")) headers.set("Idempotency-Key", `${now}.${random()}${random()}`);
          headers.set("Kvasir-Start-By", String(now + Math.floor(window)));
        }
        return await this.send(at, this.path(kind, { ...query, timeout: time(limit()) }), { method, headers, body }, limit());
      } catch (e) {
        error = asFailure(e);
      }
      let pause = attempts % count ? 0 : 50 + 200 * Math.random();
      if (writes && began > 0 && [0, 500, 502, 504].includes(error.status)) {
        [unsure, pause] = [true, Math.max(pause, began + window + CLOCK_MARGIN - performance.now())];
      }
      if (error.reason === "CONTENDED" && kind === "transaction") { // no attempt with this identifier can succeed
        unsure = false;
        headers.delete("Idempotency-Key");
      }
      if (!mayPass(error) || performance.now() + pause >= end) {
        if (!unsure || [409, 412].includes(error.status)) throw error;
        await sleep(pause);
        throw new KvasirError({ reason: "OUTCOME_UNKNOWN", message: "the write may or may not have taken effect; " + error.message }, 504);
      }
      this.current = (at + 1) % count;
      await sleep(pause);
    }
  }

  /** @private @param {number} at @param {string} path @param {RequestInit} request @param {number} limit */
  async send(at, path, request, limit) {
    const abort = new AbortController(), timer = setTimeout(() => abort.abort(), limit);
    try {
      const reply = await fetch(this.endpoints[at] + path, { ...request, redirect: "manual", signal: abort.signal });
      const clock = reply.headers.get("Kvasir-Clock");
      if (clock) this.clock = { cluster: Number(clock), heard: performance.now() };
      const text = await reply.text();
      if (reply.status !== 200 || !clock) throw failure(reply.status, text);
      return text;
    } finally {
      clearTimeout(timer);
    }
  }

  /** @private @param {string} kind @param {object} query */
  path(kind, query) {
    const given = Object.entries(query).filter(([, v]) => v !== undefined && v !== null);
    return `/v1/${kind}/${this.settings.namespace}?` + given.map(([k, v]) => `${k}=${escape(v instanceof Uint8Array ? v : String(v))}`).join("&");
  }
}

const sleep = (/** @type {number} */ ms) => new Promise((wake) => setTimeout(wake, ms));
const random = () => Math.random().toString(36).slice(2, 14);
const mayPass = (/** @type {KvasirError} */ e) => [0, 429, 502, 503, 504].includes(e.status);
const time = (/** @type {number | undefined} */ ms) => (ms === undefined ? ms : ms === Infinity ? "never" : `${Math.round(ms)}ms`);
const escape = (/** @type {Data} */ data) => Array.from(bytes(data), (b) => "%" + b.toString(16).padStart(2, "0")).join("");
const base64 = (/** @type {Data} */ data) => btoa(Array.from(bytes(data), (b) => String.fromCharCode(b)).join(""));
// Counters have 64 bits, and the numbers of JavaScript only 53.
const parseExactly = (/** @type {string} */ text) => JSON.parse(text.replace(/"value":(-?\d+)/g, '"value":"$1"'));

// JSON has no undefined, and an operation would lose its condition. Nodes refuse null.
const nullForUndefined = (/** @type {object} */ o) => Object.fromEntries(Object.entries(o).map(([k, v]) => [k, v === undefined ? null : v]));

/** @param {{ condition?: string }} options Those that are left. A write must not lose a condition that is misspelt or undefined. */
function conditionOf(options) {
  const wrong = Object.keys(options).find((name) => name !== "condition" || typeof options.condition !== "string");
  if (wrong) throw new TypeError(wrong === "condition" ? "the condition must be ABSENT, PRESENT or a version" : `unknown option ${wrong}`);
  return options.condition;
}

/** @param {Data} data */
function bytes(data) {
  if (typeof data === "string") return new TextEncoder().encode(data);
  if (data instanceof Uint8Array) return data;
  throw new TypeError("keys and values are strings or Uint8Arrays: store an object as JSON.stringify(object)");
}

/** @param {any} doc @returns {StoredRecord} */
function record(doc) {
  const [key, value] = ["key", "value"].map((name) => (
    name + "_base64" in doc ? Uint8Array.from(atob(doc[name + "_base64"]), (c) => c.charCodeAt(0)) : bytes(doc[name] || "")));
  const text = "value" in doc ? doc.value : new TextDecoder().decode(value);
  return { key, value, text, version: doc.version, expiresAt: doc.expires_at ? new Date(doc.expires_at) : null };
}

/** @param {number} status @param {string} text */
function failure(status, text) {
  if (text.startsWith('{"reason":')) return new KvasirError(JSON.parse(text), status);
  // A proxy has answered, which may have passed the request on.
  return new KvasirError({ reason: "NOT_KVASIR", message: `status ${status}: ${text.slice(0, 200)}` }, status >= 500 ? 502 : 400);
}

/** @param {any} e @returns {KvasirError} Status 0 says that a request may have arrived. */
function asFailure(e) {
  if (e instanceof KvasirError) return e;
  const { code = "", message } = e.cause || e;
  if (/CERT|SIGNATURE/.test(code)) return new KvasirError({ reason: "BAD_CERTIFICATE", message }, 400);
  return new KvasirError({ reason: "NOT_REACHABLE", message: message || code }, ["ECONNREFUSED", "ENOTFOUND"].includes(code) ? 503 : 0);
}
