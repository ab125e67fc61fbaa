"""Makes the calls of ../cases.jsonl for TestClients of internal/httpkv: one case on each line, with bytes in hex."""
from __future__ import annotations

import json
import sys
from typing import Any, Iterator

import kvasir


class Cases:
    def __init__(self) -> None:
        self.clients: dict[str, kvasir.Client] = {}
        self.locks: list[kvasir.Lock] = []
        self.changes: Iterator[kvasir.Change] = iter(())
        self.seen: set[str] = set()
        self.version = ""

    def run(self, c: dict[str, Any]) -> str:
        call = c["call"]
        if call == "connect":
            self.clients[c["client"]] = kvasir.Client(c["endpoints"], c["namespace"], c["timeout"] / 1000, c.get("token"))
        elif call == "renew":
            self.locks[-1].renew()
        elif call == "release":
            self.locks[-1].release()
        elif call == "change":
            kind, record = next((ch.kind, ch.record) for ch in self.changes if ch.record and ch.record.version not in self.seen)
            self.seen.add(record.version)
            return f"{kind} <{record.key.hex()}> <{record.value.hex()}>"
        else:
            return self.use(self.clients[c["client"]], call, converted(c))
        return "ok"

    def use(self, db: kvasir.Client, call: str, c: dict[str, Any]) -> str:
        condition = self.version if c.get("if") == "last" else c.get("if", kvasir.ALWAYS)
        if call == "get":
            record = db.get(c["key"], c.get("r"))
            return "none" if record is None else f"<{record.value.hex()}>" + (" expires" if record.expires_at else "")
        if call == "increment":
            return str([db.increment(c["key"], c["by"]) for _ in range(c["times"])][-1])
        if call == "transaction":
            return " ".join(str(n).lower() for n in db.transaction(map(converted, c["operations"])))
        if call == "scan":
            keys = [record.key.hex() for record in db.scan(c["prefix"])]
            return f"{len(keys)} <{keys[0]}> <{keys[-1]}>"
        if call == "put":
            self.version = db.put(c["key"], c["value"], c.get("ttl"), c.get("w"), condition).version
        elif call == "delete":
            db.delete(c["key"], condition=condition)
        elif call == "set_ttl":
            db.set_ttl(c["key"], c["ttl"])
        elif call == "watch":
            self.changes = db.watch(c["prefix"], from_start=True)
        elif call == "lock":
            self.locks.append(db.lock(c["key"], c["ttl"], c["wait"]))
            if any(earlier.token >= self.locks[-1].token for earlier in self.locks[:-1]):
                return "the token has not grown"
        else:
            return "unknown call"
        return "ok"


def converted(c: dict[str, Any]) -> dict[str, Any]:
    return {k: bytes.fromhex(v) if k in ("key", "value", "prefix") else v / 1000 if k in ("ttl", "wait") else v for k, v in c.items()}


if __name__ == "__main__":
    cases = Cases()
    for line in sys.stdin:
        try:
            print(cases.run(json.loads(line)), flush=True)
        except kvasir.Error as e:
            print(f"error {e.reason}" + (f" <{e.present.value.hex()}>" if e.present else ""), flush=True)
            print(e, file=sys.stderr)
