"""Makes the calls of ../cases.jsonl for the tests of internal/gateway/httpkv: one case on each line, with bytes in hex.

With the argument asyncio it uses AsyncClient. Every field of a case is passed on as an argument.
"""
from __future__ import annotations

import asyncio
import concurrent.futures
import inspect
import json
import sys
from typing import Any, AsyncIterator

import kvasir

ASYNCIO = sys.argv[1:] == ["asyncio"]


class Cases:
    def __init__(self) -> None:
        self.clients: dict[str, Any] = {}
        self.locks: list[Any] = []
        self.mirror: Any = None
        self.changes = each([])
        self.seen: set[tuple[str, str]] = set()
        self.version = ""

    async def run(self, call: str, client: str = "", times: int = 1, **c: Any) -> str:
        if call == "connect":
            self.clients[client] = (kvasir.AsyncClient if ASYNCIO else kvasir.Client)(**c)
        elif call in ("renew", "release"):
            await result(getattr(self.locks[-1], call)())
        elif call == "change":
            async for change in self.changes:
                if change.record and (change.kind, change.record.version) not in self.seen:
                    self.seen.add((change.kind, change.record.version))
                    return f"{change.kind} <{change.record.key.hex()}> " + ("without value" if change.without_value else shown(change.record))
        elif call == "mirrored":  # waits until the mirror has a value
            while shown(self.mirror.get(c["key"])) != f"<{c['value'].hex()}>":
                await asyncio.sleep(0.01)
            return " ".join(f"<{record.key.hex()}>" for record in self.mirror)
        else:
            return [await self.use(self.clients[client], call, c) for _ in range(times)][-1]
        return "ok"

    async def use(self, db: Any, call: str, c: dict[str, Any]) -> str:
        if c.get("condition") == "last":
            c = {**c, "condition": self.version}
        if call == "get_at_once":
            return await get_at_once(db, c["key"], c["callers"])
        got = await result(getattr(db, call)(**c))
        if call in ("get", "increment", "append"):
            return shown(got)
        if call in ("get_all", "transaction"):
            return " ".join(map(shown, got))
        if call == "scan":
            records = [record async for record in each(got)]
            return f"{len(records)} <{records[0].key.hex()}> <{records[-1].key.hex()}> {sum(len(r.value) for r in records)}" if records else "0"
        if call == "put":
            self.version = got.version
        elif call == "watch":
            self.changes, self.seen = each(got), set()
        elif call == "mirror":
            self.mirror = got
        elif call == "lock":
            self.locks.append(got)
            if any(earlier.token >= got.token for earlier in self.locks[:-1]):
                return "the token has not grown"
        return "ok"


async def get_at_once(db: Any, key: bytes, callers: int) -> str:
    if ASYNCIO:
        return " ".join(set(map(shown, await asyncio.gather(*(db.get(key) for _ in range(callers))))))
    with concurrent.futures.ThreadPoolExecutor(callers) as threads:
        return " ".join(set(map(shown, threads.map(db.get, [key] * callers))))


async def result(got: Any) -> Any:
    return await got if inspect.isawaitable(got) else got


async def each(items: Any) -> AsyncIterator[Any]:
    if ASYNCIO:
        async for item in items:
            yield item
    else:
        for item in items:
            yield item


def shown(got: Any) -> str:
    if isinstance(got, kvasir.Record):
        return f"<{got.value.hex()}>" + (" expires" if got.expires_at else "") + (got.type or "")
    return str(got).lower()


def on_value(c: dict[str, Any]) -> kvasir.ValueCondition:
    if "value" in c:
        return kvasir.equals(c["value"])
    if len(c) == 2:
        return kvasir.between(int(c["least"]), int(c["most"]))
    return kvasir.at_least(int(c["least"])) if "least" in c else kvasir.at_most(int(c["most"]))


def converted(name: str, value: Any) -> Any:
    if name in ("key", "value", "suffix", "prefix", "start", "end"):
        return bytes.fromhex(value)
    if name in ("ttl", "wait", "timeout"):
        return kvasir.KEEP if value == "keep" else value / 1000
    if name == "condition" and isinstance(value, dict):
        return on_value(value)
    return [bytes.fromhex(key) for key in value] if name == "keys" else value


async def main() -> None:
    cases = Cases()
    while line := await asyncio.to_thread(sys.stdin.readline):
        try:
            answer = await cases.run(**json.loads(line, object_hook=lambda c: {name: converted(name, value) for name, value in c.items()}))
        except kvasir.Error as e:
            answer = f"error {e.reason}" + (f" <{e.present.value.hex()}>" if e.present else "") + f" # {e}"
        except (TypeError, ValueError) as e:
            answer = f"error BAD_REQUEST # {e}"
        print(answer, flush=True)


if __name__ == "__main__":
    asyncio.run(main())
