// Makes the calls of ../cases.jsonl for the tests of internal/gateway/httpkv: one case on each line, with bytes in hex. Every field of a case
// is passed on as an argument.
/* eslint-env node */
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";
import { Client, KvasirError, atLeast, atMost, between, equals } from "./kvasir.mjs";

const clients = {}, locks = [];
let changes, seen, mirror, version;

const hex = (bytes) => `<${Buffer.from(bytes).toString("hex")}>`;
const shown = (got) => (got === null ? "none" : got.value ? hex(got.value) + (got.expiresAt ? " expires" : "") + (got.type || "") : String(got));

// A call that returns no string is answered with ok.
const calls = {
  get: async (db, { key, ...options }) => shown(await db.get(key, options)),
  get_all: async (db, { keys, ...options }) => (await db.getAll(keys, options)).map(shown).join(" "),
  get_at_once: async (db, c) => [...new Set((await Promise.all(Array.from({ length: c.callers }, () => db.get(c.key)))).map(shown))].join(" "),
  put: async (db, { key, value, ...options }) => ({ version } = await db.put(key, value, options)),
  delete: (db, { key, ...options }) => db.delete(key, options),
  set_ttl: (db, { key, ttl, ...options }) => db.setTtl(key, ttl, options),
  increment: async (db, { key, by, ...options }) => shown(await db.increment(key, by, options)),
  append: async (db, { key, suffix, ...options }) => shown(await db.append(key, suffix, options)),
  transaction: async (db, { operations, ...options }) => (await db.transaction(operations, options)).map(shown).join(" "),
  async scan(db, options) {
    const all = [];
    for await (const record of db.scan(options)) all.push(record);
    return all.length ? `${all.length} ${hex(all[0].key)} ${hex(all[all.length - 1].key)} ${all.reduce((sum, r) => sum + r.value.length, 0)}` : "0";
  },
  async lock(db, { key, ttl, ...options }) {
    locks.unshift(await db.lock(key, ttl, options));
    return locks.slice(1).some((earlier) => earlier.token >= locks[0].token) ? "the token has not grown" : "ok";
  },
  renew: () => locks[0].renew(),
  release: () => locks[0].release(),
  watch: (db, options) => ([changes, seen] = [db.watch(options), new Set()]),
  async change() {
    for (;;) {
      const { kind, record, withoutValue } = (await changes.next()).value;
      if (record && !seen.has(kind + record.version) && seen.add(kind + record.version)) return `${kind} ${hex(record.key)} ${withoutValue ? "without value" : shown(record)}`;
    }
  },
  mirror: async (db, options) => (mirror = await db.mirror(options)),
  async mirrored(_, { key, value }) { // waits until the mirror has a value
    while (shown(mirror.get(key)) !== hex(value)) await setTimeout(10);
    return mirror.all().map((record) => hex(record.key)).join(" ");
  },
};

function onValue({ value, least, most }) {
  if (value) return equals(value);
  if (least && most) return between(BigInt(least), BigInt(most));
  return least ? atLeast(BigInt(least)) : atMost(BigInt(most));
}

function converted(name, v) {
  if (["key", "value", "suffix", "prefix", "start", "end"].includes(name)) return Buffer.from(v, "hex");
  if (name === "keys") return v.map((key) => Buffer.from(key, "hex"));
  if (name === "condition" && v instanceof Object) return onValue(v);
  if (name === "condition") return v === "last" ? version : v;
  if (name !== "") return v;
  return Object.fromEntries(Object.entries(v).map(([field, value]) => [field.replace(/_(.)/g, (_, c) => c.toUpperCase()), value]));
}

async function run({ call, client, times = 1, endpoints, ...c }) {
  if (call === "connect") return (clients[client] = new Client(endpoints, c));
  for (let i = 1; i < times; i++) await calls[call](clients[client], c);
  return calls[call](clients[client], c);
}

async function main() {
  for await (const line of createInterface({ input: process.stdin })) {
    try {
      const result = await run(JSON.parse(line, converted));
      console.log(typeof result === "string" ? result : "ok");
    } catch (e) {
      if (!(e instanceof KvasirError || e instanceof TypeError)) throw e;
      console.log(`error ${e.reason || "BAD_REQUEST"}${e.present ? " " + hex(e.present.value) : ""} # ${e.message}`);
    }
  }
  process.exit();
}

main();
