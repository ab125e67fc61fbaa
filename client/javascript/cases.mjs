// Makes the calls of ../cases.jsonl for TestClients of internal/httpkv: one case on each line, with bytes in hex.
/* eslint-env node */
import { createInterface } from "node:readline";
import { Client, KvasirError } from "./kvasir.mjs";

const clients = {}, locks = [], seen = new Set();
let changes, version;

const hex = (bytes) => `<${Buffer.from(bytes).toString("hex")}>`;
const options = (c) => ({ w: c.w, ...(c.ttl && { ttl: c.ttl }), ...("if" in c && { condition: c.if === "last" ? version : c.if || undefined }) });

// A call that returns no string is answered with ok.
const calls = {
  connect: (_, c) => (clients[c.client] = new Client(c.endpoints, c)),
  async get(db, c) {
    const record = await db.get(c.key, c);
    return record ? hex(record.value) + (record.expiresAt ? " expires" : "") : "none";
  },
  put: async (db, c) => ({ version } = await db.put(c.key, c.value, options(c))),
  delete: (db, c) => db.delete(c.key, options(c)),
  set_ttl: (db, c) => db.setTtl(c.key, c.ttl),
  async increment(db, c) {
    for (let i = 1; i < c.times; i++) await db.increment(c.key, c.by);
    return String(await db.increment(c.key, c.by));
  },
  transaction: async (db, c) => (await db.transaction(c.operations)).map((n) => (n === null ? "none" : n)).join(" "),
  async scan(db, c) {
    const keys = [];
    for await (const record of db.scan({ prefix: c.prefix })) keys.push(hex(record.key));
    return `${keys.length} ${keys[0]} ${keys[keys.length - 1]}`;
  },
  async lock(db, c) {
    locks.unshift(await db.lock(c.key, c.ttl, c));
    return locks.slice(1).some((earlier) => earlier.token >= locks[0].token) ? "the token has not grown" : "ok";
  },
  renew: () => locks[0].renew(),
  release: () => locks[0].release(),
  watch: (db, c) => (changes = db.watch({ prefix: c.prefix, fromStart: true })),
  async change() {
    for (;;) {
      const { kind, record } = (await changes.next()).value;
      if (record && !seen.has(record.version) && seen.add(record.version)) return `${kind} ${hex(record.key)} ${hex(record.value)}`;
    }
  },
};

async function main() {
  for await (const line of createInterface({ input: process.stdin })) {
    const c = JSON.parse(line, (name, v) => (["key", "value", "prefix"].includes(name) ? Buffer.from(v, "hex") : v));
    try {
      const result = await calls[c.call](clients[c.client], c);
      console.log(typeof result === "string" ? result : "ok");
    } catch (e) {
      if (!(e instanceof KvasirError || e instanceof TypeError)) throw e;
      console.log(`error ${e.reason || "BAD_REQUEST"}` + (e.present ? " " + hex(e.present.value) : ""));
      console.error(e.message);
    }
  }
  process.exit();
}

main();
