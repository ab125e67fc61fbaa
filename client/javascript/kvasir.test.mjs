// What only the JavaScript client has. TestClients of internal/gateway/httpkv runs this, with a node in ENDPOINT; ../cases.jsonl has the rest.
/* eslint-env node */
import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { test } from "node:test";
import { inspect } from "node:util";
import { ABSENT, Client, ConditionFailed, KvasirError, LockHeld, LockLost, OutcomeUnknown, VERSION, atLeast, atMost, between, equals } from "./kvasir.mjs";

const endpoint = process.env.ENDPOINT, db = new Client(endpoint, { namespace: "shop", timeout: 60000 });

test("an argument that is not understood is an error", async () => {
  const mistakes = [
    [/one object/, () => db.scan("price/")], [/one object/, () => db.scan({}, { limit: 1 })], [/one object/, () => db.watch("price/")],
    [/one object/, () => db.scan(Buffer.from("price/"))], [/one object/, () => db.mirror("price/")], [/one object/, () => new Client([endpoint], "shop")],
    [/one object/, () => db.put("js/k", "v", 60000)], [/one object/, () => db.put("js/k", "v", ABSENT)], [/one object/, () => db.lock("js/k", 1000, 5000)],
    [/one object/, () => db.put("js/k", "v", {}, { condition: ABSENT })], [/one object/, () => db.withLock("js/k", 1000, () => {}, {}, {})],
    [/one object/, () => db.get("js/k", "all")], [/unknown option nameSpace/, () => new Client([endpoint], { nameSpace: "shop" })],
    [/unknown option from_start/, () => db.watch({ from_start: true })], [/unknown option ttl/, () => db.get("js/k", { ttl: 1 })],
    [/want milliseconds/, () => db.lock("js/k")], [/want milliseconds/, () => db.lock("js/k", { ttl: 1000 })], [/want milliseconds/, () => db.setTtl("js/k")],
    [/want milliseconds/, () => db.put("js/k", "v", { ttl: "1h" })], [/want milliseconds/, () => db.put("js/k", "v", { ttl: new Date() })],
    [/want a whole number/, () => db.increment("js/k", { ttl: 1000 })], [/want a whole number/, () => db.increment("js/k", 2 ** 53)],
    [/a key is/, () => db.get({ id: 1 })], [/a key is/, () => db.put(undefined, "v")], [/JSON.stringify/, () => db.put("js/k", {})],
    [/condition must be/, () => db.put("js/k", "v", { condition: undefined })], [/array of keys/, () => db.getAll("js/k")],
    [/a bigint beyond 53 bits/, () => atLeast(2 ** 53)], [/want a whole number/, () => atMost(0.5)], [/want a whole number/, () => between(1)],
    [/strings or Uint8Arrays/, () => equals()], [/condition must be/, () => db.put("js/k", "v", { condition: { atLeast: 1 } })],
    [/array of operations/, () => db.transaction({ operation: "delete", key: "js/k" })], [/AbortSignal/, () => db.watch({ signal: new AbortController() })],
  ];
  for (const [message, mistake] of mistakes) await assert.rejects(async () => mistake(), { name: "TypeError", message }, String(mistake));
  assert.equal(await db.get("js/k"), null);
});

test("numbers beyond 53 bits, and times as text", async () => {
  const big = BigInt("9007199254740993");
  assert.deepEqual(await db.transaction([{ operation: "incr", key: "js/big", by: big, ttl: "3600000" }]), [big]);
  assert.equal(await db.increment("js/big", big), big + big);
  assert.notEqual((await db.get("js/big")).expiresAt, null);
});

test("records and errors can be read", async () => {
  await db.put("js/näme", "zoe");
  assert.match(inspect(await db.get("js/näme")), /keyText: 'js\/näme',\s+text: 'zoe'/);
  const e = await db.put("js/näme", "bob", { condition: ABSENT }).catch((e) => e);
  assert.deepEqual([e instanceof ConditionFailed, e instanceof KvasirError, e.name], [true, true, "KvasirError"]);
  assert.equal(VERSION, JSON.parse(readFileSync("package.json")).version);
});

test("a signal ends a watch, a mirror and the wait for a lock", async () => {
  const ending = new AbortController(), { signal } = ending;
  const mirror = await db.mirror({ prefix: "js/", signal }), changes = db.watch({ signal });
  await db.put("js/held", "somebody");
  await changes.next();
  const waiting = [db.lock("js/held", 1000, { wait: Infinity, signal }), (async () => { for (;;) await changes.next(); })()];
  ending.abort();
  for (const { reason } of await Promise.allSettled(waiting)) assert.equal((reason.cause || reason).name, "AbortError");
  assert.throws(() => mirror.get("js/held"), { name: "AbortError" });
  await assert.rejects(db.put("js/never", "v", { signal }), { name: "AbortError" });
  await assert.rejects(db.scan({ signal }).next(), { name: "AbortError" });
  assert.equal(await db.get("js/never"), null);
});

test("a signal keeps no listeners", async () => {
  const { signal } = new AbortController();
  await db.put("js/listened", "v", { signal });
  assert.deepEqual(getEventListeners(signal, "abort"), []);
});

test("a write that is aborted after it was sent has an unknown outcome, and can be repeated", async () => {
  const ending = new AbortController();
  const late = async (url, request) => {
    const reply = await fetch(url, request);
    if (request.method === "POST") ending.abort();
    request.signal.throwIfAborted();
    return reply;
  };
  const e = await new Client(endpoint, { namespace: "shop", fetch: late }).increment("js/once", 1, { signal: ending.signal }).catch((e) => e);
  assert.deepEqual([e instanceof OutcomeUnknown, e.cause.name], [true, "AbortError"]);
  assert.equal(await db.increment("js/once", 1, { requestId: e.details.request_id }), BigInt(1));
});

test("withLock releases the lock, and keeps the error of its function", async () => {
  assert.equal(await db.withLock("js/job", 3600000, () => assert.rejects(db.lock("js/job", 1000), LockHeld).then(() => 7)), 7);
  assert.equal(await db.withLock("js/job", 3600000, (lock) => lock.release().then(() => 7)), 7);
  await assert.rejects(db.withLock("js/job", 3600000, () => db.delete("js/job")), LockLost);
  await assert.rejects(db.withLock("js/job", 3600000, () => db.delete("js/job").then(() => Promise.reject(new RangeError()))), RangeError);
});

/** Serves requests until the test ends, and returns the address. */
async function serve(t, answer) {
  const server = createServer(answer);
  await new Promise((listening) => server.listen(0, "127.0.0.1", listening));
  t.after(() => server.close().closeAllConnections());
  return "127.0.0.1:" + server.address().port;
}

test("a reply that trickles in ends at the deadline", async (t) => {
  const address = await serve(t, (_, reply) => {
    const timer = setInterval(() => reply.write(" "), 10);
    reply.on("close", () => clearInterval(timer));
  });
  await assert.rejects(new Client(address, { timeout: 300 }).get("k"), { reason: "NOT_REACHABLE" });
});

test("the end of an outage is not taken for a proxy that buffers", async (t) => {
  let back = false;
  const address = await serve(t, (request, reply) => {
    back = back || request.url === "/v1/ready";
    if (back) reply.writeHead(200, { "Kvasir-Clock": "1" }).end('data: {"kind":"listed"}\n\n');
  });
  const changes = new Client(address, { timeout: 1000 }).watch();
  assert.equal((await changes.next()).value.kind, "listed");
  await changes.return();
});
