"""The Python client of Kvasir, over its HTTP port. It is one file, and needs Python 3.9 and nothing else.

    with kvasir.Client(["10.0.0.1:7405", "10.0.0.2:7405"], namespace="shop") as db:
        db.put("greeting", "hello", ttl=timedelta(hours=1))

Keys and values are bytes, or text that is sent as UTF-8. Times are seconds or a timedelta. Threads can share a client, and it
continues to work after a fork. AsyncClient has the same methods for asyncio.
"""
from __future__ import annotations

import abc
import asyncio
import base64
import contextlib
import http.client
import io
import json
import math
import os
import random
import secrets
import socket
import ssl
import sys
import threading
import time
import urllib.parse
import uuid
from datetime import datetime, timedelta, timezone
from typing import (Any, AsyncGenerator, Awaitable, Callable, Coroutine, Generator, Generic, Iterable, Iterator, Mapping, NamedTuple,
                    TypeVar, Union, cast)

__version__ = "0.1.0"

Data = Union[bytes, bytearray, memoryview, str]
Seconds = Union[float, timedelta]
Quorum = Union[int, float, str, None]  # a count, a share such as "40%", "one", "quorum" or "all"

ALWAYS, ABSENT, PRESENT = "always", "absent", "present"  # conditions; a version is one, too
NEVER = math.inf  # the time to live of a value that does not expire
KEEP = timedelta.min  # the time to live of a put that leaves the expiry as it is, in a conditional namespace

_T = TypeVar("_T")
_BROKEN = (OSError, EOFError, http.client.HTTPException)
_UNREADABLE = (ValueError, LookupError, TypeError)  # what reading a document raises if it was cut off, or is another one
_CLOCK_MARGIN = 0.5  # how far the clocks of three nodes may be apart
_MAX_IDLE = 30  # firewalls and proxies drop connections that are idle for longer, often without telling
_MAX_EQUALS_BYTES = 16 << 10  # escaped, such a value still fits into a URL


# Conditions on values

class ValueCondition:
    """What equals, at_least, at_most and between return. It is about the value before the write."""

    def __init__(self, **fields: bytes | int) -> None:
        self._fields = fields


Condition = Union[str, ValueCondition, None]


def equals(value: Data) -> ValueCondition:
    """The key has exactly this value. Outside a transaction, it can have up to 16 KiB."""
    return ValueCondition(if_equals=_value(value))


def at_least(least: int) -> ValueCondition:
    """The value is at least this number. A key without a value counts as 0."""
    return ValueCondition(if_at_least=_bound(least))


def at_most(most: int) -> ValueCondition:
    """The value is at most this number. A key without a value counts as 0."""
    return ValueCondition(if_at_most=_bound(most))


def between(least: int, most: int) -> ValueCondition:
    """Both at_least and at_most."""
    return ValueCondition(if_at_least=_bound(least), if_at_most=_bound(most))


# What calls return

class Record(NamedTuple):
    key: bytes
    value: bytes
    version: str
    expires_at: datetime | None

    @property
    def type(self) -> str | None:
        """hash, list, set, zset or stream if the key has a collection of Redis. The value is then only a label: do not copy it."""
        return getattr(self, "_type", None)

    @property
    def text(self) -> str:
        return self.value.decode()

    @property
    def key_text(self) -> str:
        return self.key.decode()


class _Collection(Record):  # a fifth field would break programs that unpack a record
    _type: str


class Receipt(NamedTuple):
    version: str
    acknowledged: int
    needed: int


class _Change(NamedTuple):
    kind: str
    record: Record | None
    token: str | None


class Change(_Change):
    """kind is put, del or expired, with a record; watermark, with a token to continue from; or listing or listed."""
    at: datetime | None = None  # when the change was made, or how far the watermark reaches
    late = False  # a watermark has passed the time of the change
    without_value = False  # the value of a put was left out: by keys_only, or because the feed keeps no values
    stalled: str | None = None  # why a watermark does not advance


# Errors

class Error(Exception):
    """reason is for programs, such as CONDITION_FAILED. A write had no effect unless the error is an OutcomeUnknown."""

    def __init__(self, doc: dict[str, Any], status: int = 0) -> None:
        super().__init__(f"{doc['reason']}: {doc['message']}")
        self._doc = doc
        self.reason: str = doc["reason"]
        self.status = status  # of HTTP, or 0 if there was no reply
        self.details: dict[str, str] = doc.get("details", {})
        self.present = _record(doc["present"]) if "present" in doc else None  # the record by which a write was refused
        self.key = _field(doc, "key") or None  # the key of a transaction that the error is about

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self._doc, self.status), self.__dict__


class BadRequest(Error):
    """The request can never succeed as it is."""


class NotAllowed(Error):
    """The cluster does not know the user, or the user lacks the right."""


class NotFound(Error):
    """There is no such namespace, or the key whose expiry was to change has no value."""


class Refused(Error):
    """The namespace or the present value does not allow the request."""


class ConditionFailed(Refused):
    """The condition is not met. present has the record, if the key has a value."""


class LockHeld(ConditionFailed):
    """Somebody else holds the lock."""


class LockLost(ConditionFailed):
    """The lock has ended, and somebody else may have held it since."""


class Unavailable(Error):
    """No node could serve the request in time. It may succeed later."""


class OutcomeUnknown(Error):
    """The write may or may not have taken effect. In a conditional namespace, repeat it with details["request_id"] to find out."""


_ERRORS = {
    400: BadRequest, 405: BadRequest, 413: BadRequest, 421: BadRequest, 401: NotAllowed, 403: NotAllowed, 404: NotFound, 409: Refused,
    412: ConditionFailed, 0: Unavailable, 429: Unavailable, 502: Unavailable, 503: Unavailable, 507: Unavailable, 504: OutcomeUnknown,
}


def _error(reason: str, message: str, status: int, **fields: Any) -> Error:
    return _ERRORS.get(status, Error)({"reason": reason, "message": message, **fields}, status)


def _may_pass(e: Error) -> bool:
    return e.status in (0, 429, 502, 503, 504)


# The clients

class AsyncClient:
    """Each call tries the endpoints in turn until timeout has passed. With tls or https:// it uses TLS.

    A write whose task is cancelled may still take effect.
    """

    def __init__(self, endpoints: Iterable[str], namespace: str = "default", timeout: Seconds = 10, token: str | None = None,
                 tls: ssl.SSLContext | None = None, *, user: str | None = None, password: str | None = None) -> None:
        self._cluster = _Cluster(endpoints, namespace, timeout, _authorization(token, user, password), tls)

    async def get(self, key: Data, r: Quorum = None, *, timeout: Seconds | None = None) -> Record | None:
        """Returns None if the key has no value."""
        wanted = _key(key)
        try:
            return await self._cluster.call(_Request("kv", {"key": wanted, "r": r, "output": "json"}, timeout), lambda _, b: _record_of(wanted, b))
        except NotFound as e:
            if e.reason != "KEY_NOT_FOUND":
                raise
            return None

    async def get_all(self, keys: Iterable[Data], *, timeout: Seconds | None = None) -> list[Record | None]:
        """Returns the records of up to 100 keys as they were at one moment. It needs a conditional namespace."""
        if isinstance(keys, (str, bytes, bytearray)):
            raise TypeError("get_all takes a list of keys: for one key, use get")
        body = json.dumps([{"key_base64": _base64(_key(key))} for key in keys]).encode()
        return await self._cluster.call(_Request("getall", {}, timeout, body), lambda _, b: [r and _record(r) for r in json.loads(b)["records"]])

    async def put(self, key: Data, value: Data, ttl: Seconds | None = None, w: Quorum = None, condition: Condition = ALWAYS, *,
                  timeout: Seconds | None = None, request_id: str | None = None) -> Receipt:
        query = {"key": _key(key), "ttl": _ttl(ttl), "w": w, **_condition_query(condition)}
        return await self._cluster.call(_Request("put", query, timeout, _value(value), _write_headers(condition, request_id)), _receipt)

    async def delete(self, key: Data, w: Quorum = None, condition: Condition = ALWAYS, *,
                     timeout: Seconds | None = None, request_id: str | None = None) -> Receipt:
        query = {"key": _key(key), "w": w, **_condition_query(condition)}
        return await self._cluster.call(_Request("delete", query, timeout, b"", _write_headers(condition, request_id)), _receipt)

    async def set_ttl(self, key: Data, ttl: Seconds, condition: Condition = ALWAYS, *, w: Quorum = None, r: Quorum = None,
                      timeout: Seconds | None = None, request_id: str | None = None) -> Receipt:
        """Changes when a value expires."""
        query = {"key": _key(key), "ttl": _ttl(ttl), "w": w, "r": r, **_condition_query(condition)}
        return await self._cluster.call(_Request("ttl", query, timeout, b"", _write_headers(condition, request_id)), _receipt)

    async def increment(self, key: Data, by: int = 1, *, ttl: Seconds | None = None, condition: Condition = ALWAYS,
                        timeout: Seconds | None = None, request_id: str | None = None) -> int:
        """Returns the new number. ttl is for a key that has no value."""
        query = {"key": _key(key), "by": str(by), "ttl": _ttl(ttl), **_condition_query(condition)}
        return await self._cluster.call(_Request("incr", query, timeout, b"", _write_headers(condition, request_id)), _number)

    async def append(self, key: Data, suffix: Data, *, ttl: Seconds | None = None, condition: Condition = ALWAYS,
                     timeout: Seconds | None = None, request_id: str | None = None) -> int:
        """Returns the new length of the value. ttl is for a key that has no value."""
        query = {"key": _key(key), "ttl": _ttl(ttl), **_condition_query(condition)}
        return await self._cluster.call(_Request("append", query, timeout, _value(suffix), _write_headers(condition, request_id)), _number)

    async def transaction(self, operations: Iterable[Mapping[str, Any]], *,
                          timeout: Seconds | None = None, request_id: str | None = None) -> list[int | None]:
        """Applies all operations or none, and returns the number or length that each increment or append has left.

        An operation is {"operation": "put", "key": k, "value": v, "ttl": 60, "condition": ABSENT}, or a delete, increment, append or check.
        """
        body = json.dumps([_operation(op) for op in operations]).encode()
        request = _Request("transaction", {}, timeout, body, _write_headers(ALWAYS, request_id))
        return await self._cluster.call(request, lambda _, b: [r.get("value") for r in json.loads(b)["results"]])

    def scan(self, prefix: Data = b"", start: Data = b"", end: Data = b"", r: Quorum = None, *, limit: int | None = None,
             keys_only: bool = False, reverse: bool = False, timeout: Seconds | None = None) -> AsyncGenerator[Record, None]:
        """Yields records in the order of their keys, all of them or an error. The timeout counts for each page."""
        if limit is not None and (type(limit) is not int or limit < 1):
            raise ValueError(f"limit is {limit!r}: want a number above 0, or None for all records")
        return self._cluster.scan({**_range(prefix, start, end, keys_only), "r": r, "reverse": bool(reverse) or None}, limit, timeout)

    def watch(self, prefix: Data = b"", token: str | None = None, from_start: bool = False, *, start: Data = b"", end: Data = b"",
              keys_only: bool = False, in_order: bool = False, expiries: bool = False) -> AsyncGenerator[Change, None]:
        """Yields every change at least once, for as long as it is iterated. It has begun with its first watermark."""
        flags = {"from_start": from_start or False, "in_order": in_order or expiries or False, "expiries": expiries or None}
        return self._cluster.watch({**_range(prefix, start, end, keys_only), "token": token, **flags})

    def lock(self, key: Data, ttl: Seconds, wait: Seconds = 0) -> _Opening[AsyncLock]:
        """Acquires a lock, with await or async with. Raises LockHeld if somebody else still holds it after wait."""
        return _Opening(self._lock(_key(key), _seconds("ttl", ttl), _seconds("wait", wait)), AsyncLock._leave)

    def mirror(self, prefix: Data = b"", start: Data = b"", end: Data = b"", *, timeout: Seconds | None = None) -> _Opening[AsyncMirror]:
        """Copies a range into memory, with await or async with, and keeps the copy up to date. The namespace needs a feed."""
        return _Opening(AsyncMirror(self, _range(prefix, start, end), timeout)._start(), lambda mirror, _: mirror.close())

    async def close(self) -> None:
        """Closes the idle connections. The client can still be used."""
        self._cluster.close()

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _lock(self, key: bytes, ttl: float, wait: float) -> AsyncLock:
        end = time.monotonic() + wait
        while True:
            began = time.monotonic()
            try:
                lock = AsyncLock(self, key, ttl, (await self.put(key, "a Python program", ttl, condition=ABSENT)).version)
                if time.monotonic() - began > ttl / 2:  # the answer was late, so the lock may have ended
                    await lock.renew()
                return lock
            except ConditionFailed as e:
                if time.monotonic() >= end:
                    if e.present is None:
                        raise
                    until = f"until {e.present.expires_at:%Y-%m-%d %H:%M:%S} UTC" if e.present.expires_at else "without an expiry"
                    raise LockHeld({**e._doc, "message": f"the lock is held {until}"}, e.status) from None
            await self._cluster.connection.sleep(random.uniform(0.05, 0.25))


class Client:
    """Each call tries the endpoints in turn until timeout has passed. With tls or https:// it uses TLS."""

    # The methods run those of an AsyncClient whose connections block, so its coroutines never wait for an event loop.

    def __init__(self, endpoints: Iterable[str], namespace: str = "default", timeout: Seconds = 10, token: str | None = None,
                 tls: ssl.SSLContext | None = None, *, user: str | None = None, password: str | None = None) -> None:
        self._db = AsyncClient(endpoints, namespace, timeout, token, tls, user=user, password=password)
        self._db._cluster.connection = _BlockingConnection

    def get(self, key: Data, r: Quorum = None, *, timeout: Seconds | None = None) -> Record | None:
        """Returns None if the key has no value."""
        return _run(self._db.get(key, r, timeout=timeout))

    def get_all(self, keys: Iterable[Data], *, timeout: Seconds | None = None) -> list[Record | None]:
        """Returns the records of up to 100 keys as they were at one moment. It needs a conditional namespace."""
        return _run(self._db.get_all(keys, timeout=timeout))

    def put(self, key: Data, value: Data, ttl: Seconds | None = None, w: Quorum = None, condition: Condition = ALWAYS, *,
            timeout: Seconds | None = None, request_id: str | None = None) -> Receipt:
        return _run(self._db.put(key, value, ttl, w, condition, timeout=timeout, request_id=request_id))

    def delete(self, key: Data, w: Quorum = None, condition: Condition = ALWAYS, *,
               timeout: Seconds | None = None, request_id: str | None = None) -> Receipt:
        return _run(self._db.delete(key, w, condition, timeout=timeout, request_id=request_id))

    def set_ttl(self, key: Data, ttl: Seconds, condition: Condition = ALWAYS, *, w: Quorum = None, r: Quorum = None,
                timeout: Seconds | None = None, request_id: str | None = None) -> Receipt:
        """Changes when a value expires."""
        return _run(self._db.set_ttl(key, ttl, condition, w=w, r=r, timeout=timeout, request_id=request_id))

    def increment(self, key: Data, by: int = 1, *, ttl: Seconds | None = None, condition: Condition = ALWAYS,
                  timeout: Seconds | None = None, request_id: str | None = None) -> int:
        """Returns the new number. ttl is for a key that has no value."""
        return _run(self._db.increment(key, by, ttl=ttl, condition=condition, timeout=timeout, request_id=request_id))

    def append(self, key: Data, suffix: Data, *, ttl: Seconds | None = None, condition: Condition = ALWAYS,
               timeout: Seconds | None = None, request_id: str | None = None) -> int:
        """Returns the new length of the value. ttl is for a key that has no value."""
        return _run(self._db.append(key, suffix, ttl=ttl, condition=condition, timeout=timeout, request_id=request_id))

    def transaction(self, operations: Iterable[Mapping[str, Any]], *,
                    timeout: Seconds | None = None, request_id: str | None = None) -> list[int | None]:
        """Applies all operations or none, and returns the number or length that each increment or append has left.

        An operation is {"operation": "put", "key": k, "value": v, "ttl": 60, "condition": ABSENT}, or a delete, increment, append or check.
        """
        return _run(self._db.transaction(operations, timeout=timeout, request_id=request_id))

    def scan(self, prefix: Data = b"", start: Data = b"", end: Data = b"", r: Quorum = None, *, limit: int | None = None,
             keys_only: bool = False, reverse: bool = False, timeout: Seconds | None = None) -> Generator[Record, None, None]:
        """Yields records in the order of their keys, all of them or an error. The timeout counts for each page."""
        return _iterate(self._db.scan(prefix, start, end, r, limit=limit, keys_only=keys_only, reverse=reverse, timeout=timeout))

    def watch(self, prefix: Data = b"", token: str | None = None, from_start: bool = False, *, start: Data = b"", end: Data = b"",
              keys_only: bool = False, in_order: bool = False, expiries: bool = False) -> Generator[Change, None, None]:
        """Yields every change at least once, for as long as it is iterated. It has begun with its first watermark."""
        return _iterate(self._db.watch(prefix, token, from_start, start=start, end=end, keys_only=keys_only, in_order=in_order, expiries=expiries))

    def lock(self, key: Data, ttl: Seconds, wait: Seconds = 0) -> Lock:
        """Acquires a lock. Raises LockHeld if somebody else still holds it after wait."""
        lock = _run(self._db.lock(key, ttl, wait))
        return Lock(self, lock._key, lock._ttl, lock._version)

    def mirror(self, prefix: Data = b"", start: Data = b"", end: Data = b"", *, timeout: Seconds | None = None) -> Mirror:
        """Copies a range into memory, and keeps the copy up to date. The namespace needs a feed."""
        return Mirror(self._db, _range(prefix, start, end), timeout)._start()

    def close(self) -> None:
        """Closes the idle connections. The client can still be used."""
        self._db._cluster.close()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _run(call: Awaitable[_T]) -> _T:
    """Runs a coroutine that never waits for an event loop."""
    try:
        call.__await__().send(None)
    except StopIteration as end:
        return cast(_T, end.value)
    raise RuntimeError("a blocking call has waited for an event loop")


def _iterate(items: AsyncGenerator[_T, None]) -> Generator[_T, None, None]:
    hooks = sys.get_asyncgen_hooks()
    sys.set_asyncgen_hooks(None, None)  # or an event loop that happens to run would close the generator when it ends, as if there were no more items
    step = items.__anext__()
    sys.set_asyncgen_hooks(*hooks)
    try:
        while True:
            yield _run(step)
            step = items.__anext__()
    except StopAsyncIteration:
        return
    finally:
        _run(items.aclose())


class _Opening(Generic[_T]):
    """Something that is opened with await, or with async with, which also closes it."""

    def __init__(self, opening: Coroutine[Any, Any, _T], leave: Callable[[_T, bool], Awaitable[None]]) -> None:
        self._opening, self._leave = opening, leave

    def __await__(self) -> Generator[Any, None, _T]:
        return self._opening.__await__()

    async def __aenter__(self) -> _T:
        self._opened = await self._opening
        return self._opened

    async def __aexit__(self, kind: object, *_: object) -> None:
        await self._leave(self._opened, kind is not None)


# Locks

class AsyncLock:
    """A lock that ends after its time to live unless it is renewed. token is greater than that of every earlier holder."""

    def __init__(self, client: AsyncClient, key: Data, ttl: Seconds, version: str) -> None:
        self._client, self._key, self._ttl, self._version, self._released = client, key, ttl, version, False
        self.token = _order(version)[0]

    async def renew(self) -> None:
        """Extends the lock. Raises LockLost if it has ended."""
        await self._while_held(self._client.set_ttl(self._key, self._ttl, self._version), "the lock ended before it was renewed")

    async def release(self) -> None:
        """Raises LockLost if the lock has ended."""
        await self._while_held(self._client.delete(self._key, condition=self._version), "the lock ended before it was released")
        self._released = True

    async def __aenter__(self) -> AsyncLock:
        return self

    async def __aexit__(self, kind: object, *_: object) -> None:
        await self._leave(kind is not None)

    async def _while_held(self, write: Awaitable[Receipt], otherwise: str) -> None:
        try:
            await write
        except ConditionFailed as e:
            raise LockLost({**e._doc, "message": otherwise}, e.status) from None

    async def _leave(self, failed: bool) -> None:
        try:
            if not self._released:
                await self.release()
        except Error:
            if not failed:  # otherwise the exception of the block says more
                raise


class Lock:
    """A lock that ends after its time to live unless it is renewed. token is greater than that of every earlier holder."""

    def __init__(self, client: Client, key: Data, ttl: Seconds, version: str) -> None:
        self._lock = AsyncLock(client._db, key, ttl, version)
        self.token = self._lock.token

    def renew(self) -> None:
        """Extends the lock. Raises LockLost if it has ended."""
        _run(self._lock.renew())

    def release(self) -> None:
        """Raises LockLost if the lock has ended."""
        _run(self._lock.release())

    def __enter__(self) -> Lock:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        _run(self._lock._leave(kind is not None))


# Mirrors

class _Mirror:
    """Reading a mirror takes no request, and also works while the cluster cannot be reached: watermark says how old it may be."""

    def __init__(self, db: AsyncClient, keys: dict[str, Any], timeout: Seconds | None) -> None:
        self._db, self._keys, self._timeout = db, keys, db._cluster.timeout_of(timeout)
        # The last change of each key. A deletion stays until the watermark has passed it, because older changes may come again.
        self._changes: dict[bytes, Change] = {}
        self._ended: Exception | None = None
        self._heard = time.monotonic()
        self.watermark: datetime | None = None  # every write that was acknowledged before this time is in the mirror

    def get(self, key: Data) -> Record | None:
        """Returns None if the key has no value. Values expire by the clock of this machine."""
        return _live(self._read().get(_key(key)), datetime.now(timezone.utc))

    def __contains__(self, key: Data) -> bool:
        return self.get(key) is not None

    def __iter__(self) -> Iterator[Record]:
        """Returns the records in the order of their keys."""
        return iter(sorted(self._records(), key=lambda record: record.key))

    def __len__(self) -> int:
        return len(self._records())

    def _records(self) -> list[Record]:
        now = datetime.now(timezone.utc)
        return [record for change in self._read().copy().values() if (record := _live(change, now))]

    def _read(self) -> dict[bytes, Change]:
        if self._ended:
            raise self._ended.with_traceback(None)
        return self._changes

    def _check_progress(self) -> None:
        """Fails if the first list has stood still for the timeout."""
        if time.monotonic() - self._heard > self._timeout:
            raise _error("NOT_REACHABLE", "no endpoint has sent the records of the mirror in time", 0)

    async def _follow(self, listed: Callable[[], None]) -> None:
        watch = self._db._cluster.watch({**self._keys, "from_start": True}, lambda: self._ended is not None)
        changes, swept = self._changes, time.monotonic()
        try:
            async for change in watch:
                self._heard = time.monotonic()
                if change.kind == "listing":  # readers keep the former records until the list is complete
                    changes = {}
                elif change.kind == "listed":
                    self._changes = changes
                    listed()
                elif change.record:
                    _apply(changes, await self._with_value(change, change.record) if change.without_value else change)
                elif change.at and changes is self._changes:
                    self.watermark = change.at
                    if self._heard > swept + 60:
                        swept = self._heard
                        _sweep(changes, change.at)
        except Exception as e:
            self._ended = self._ended or e
        finally:
            await watch.aclose()
            listed()

    async def _with_value(self, change: Change, record: Record) -> Change:
        """A node sends a change once a majority has it, so a read of a majority finds it, or a later one."""
        while True:
            try:
                found = await self._db.get(record.key, "quorum")
            except Unavailable:
                self._read()
                continue
            complete = Change("put" if found else "del", found or record, None)
            complete.at = change.at
            return complete


class AsyncMirror(_Mirror):
    """A copy of a range of keys in memory, which a task keeps up to date until close."""

    async def _start(self) -> AsyncMirror:
        listed, self._process = asyncio.Event(), os.getpid()
        self._task = asyncio.ensure_future(self._follow(listed.set))
        self._task.add_done_callback(lambda _: self._end())  # also if its event loop ends
        try:
            while not listed.is_set():
                await asyncio.sleep(0.01)
                self._read()
                self._check_progress()
        except BaseException:
            await self.close()
            raise
        return self

    def _read(self) -> dict[bytes, Change]:
        if os.getpid() != self._process:
            raise RuntimeError("an AsyncMirror does not follow changes after a fork: make a new one in this process")
        return super()._read()

    def _end(self) -> None:
        self._ended = self._ended or ValueError("the mirror is closed")

    async def close(self) -> None:
        self._end()
        self._task.cancel()
        await asyncio.wait([self._task])

    async def __aenter__(self) -> AsyncMirror:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class Mirror(_Mirror):
    """A copy of a range of keys in memory, which a thread keeps up to date until close."""

    def _start(self) -> Mirror:
        self._follower: dict[int, threading.Event] = {}  # by process: set once its thread has the first list
        try:
            self._read()
        except BaseException:
            self.close()
            raise
        return self

    def _read(self) -> dict[bytes, Change]:
        listed = self._follower.get(os.getpid())
        if listed is None and not self._ended:  # threads do not survive a fork
            mine = threading.Event()
            self._heard = time.monotonic()
            if (listed := self._follower.setdefault(os.getpid(), mine)) is mine:
                threading.Thread(target=lambda: _run(self._follow(mine.set)), name="kvasir mirror", daemon=True).start()
        while listed and not self._ended and not listed.wait(0.1):
            self._check_progress()
        return super()._read()

    def close(self) -> None:
        self._ended = self._ended or ValueError("the mirror is closed")

    def __enter__(self) -> Mirror:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _live(change: Change | None, now: datetime) -> Record | None:
    record = change.record if change and change.kind == "put" else None
    return None if record and record.expires_at and record.expires_at <= now else record


def _apply(changes: dict[bytes, Change], change: Change) -> None:
    """A change with the version that the key has is not skipped: it may have another expiry."""
    assert change.record
    former = changes.get(change.record.key)
    if not (former and former.record and _order(former.record.version) > _order(change.record.version)):
        changes[change.record.key] = change


def _sweep(changes: dict[bytes, Change], watermark: datetime) -> None:
    for key in [key for key, change in changes.items() if change.at and change.at < watermark and not _live(change, watermark)]:
        del changes[key]


# Requests, and how they are repeated

class _Request(NamedTuple):
    operation: str  # the part of the path after /v1/
    query: dict[str, Any]
    timeout: Seconds | None
    body: bytes | None = None  # None for a GET
    headers: dict[str, str] = {}


_Headers = http.client.HTTPMessage


class _Cluster:
    """Sends requests to the endpoints in turn."""

    def __init__(self, endpoints: Iterable[str], namespace: str, timeout: Seconds, headers: dict[str, str], tls: ssl.SSLContext | None) -> None:
        if not (tls is None or isinstance(tls, ssl.SSLContext)):
            raise TypeError('tls must be an SSLContext, such as ssl.create_default_context(cafile="ca.pem")')
        listed = endpoints.split(",") if isinstance(endpoints, str) else endpoints
        self._endpoints = [_endpoint(e, "https://" if tls else "http://") for e in listed]
        if not self._endpoints or (headers or tls) and any(e.scheme != "https" for e in self._endpoints):
            raise ValueError("want at least one endpoint, and https:// for each one if there is a token, a password or tls")
        self._namespace, self._timeout, self._headers, self._tls = urllib.parse.quote(namespace, safe=""), _seconds("timeout", timeout), headers, tls
        self.connection: type[_Connection] = _AsyncioConnection
        # Idle connections to each endpoint, by who may use them. A process that shared one with its parent would get the other's replies.
        self._pools: dict[tuple[int, asyncio.AbstractEventLoop | None], list[list[_Connection]]] = {}
        self._current = 0
        self._clock: tuple[float, float] | None = None  # that of the cluster, and time.monotonic() when it was heard
        self._timestamp = 0  # later than the versions of this client's writes
        self._abandoned: dict[bytes, float] = {}  # until when a cancelled write of a key may still begin

    def __getstate__(self) -> dict[str, Any]:
        return {**self.__dict__, "_pools": {}, "_clock": None, "_abandoned": {}}

    def timeout_of(self, timeout: Seconds | None) -> float:
        return self._timeout if timeout is None else _seconds("timeout", timeout)

    async def call(self, request: _Request, parse: Callable[[_Headers, bytes], _T]) -> _T:
        """Repeats a request. A write has an identifier, by which a conditional namespace carries it out once. In others it has
        a time by which it must begin, and the next attempt waits for that time, so that a late attempt never wins. That attempt
        says since when the key must not have changed, so that it does not undo a later write."""
        writes, key = request.body is not None and request.operation != "getall", request.query.get("key", b"")
        if writes and key in self._abandoned:
            await self.connection.sleep(self._abandoned.get(key, 0) - time.monotonic())
        end, headers = time.monotonic() + self.timeout_of(request.timeout), dict(request.headers)
        method, operation = "GET" if request.body is None else "POST", request.operation  # proxies repeat a PUT or DELETE, but no POST
        identified, unsure, attempts = "Idempotency-Key" in headers, False, 0
        previous: Error | None = None
        while True:
            at, began, attempts = self._current, None, attempts + 1
            window = 0.6 * min(1 + (attempts - 1) // len(self._endpoints), 8) + len(request.body or b"") / 1e6
            window = max(0.1, min(window, end - time.monotonic() - _CLOCK_MARGIN))
            try:
                if writes and (self._clock is None or time.monotonic() - self._clock[1] > 60):
                    await self._ready(at, min(window + 1.5, end - time.monotonic()))
                limit = max(0.01, min(window + 1.5, end - time.monotonic()))
                conn = await self._take(at, limit, end)
                began = time.monotonic()
                if writes and self._clock and not identified:
                    now = self._clock[0] + began - self._clock[1]
                    headers.setdefault("Idempotency-Key", f"{int(now * 1000)}.{secrets.token_hex(16)}")
                    headers["Kvasir-Start-By"] = str(int((now + window) * 1000))
                    if unsure:
                        headers["Kvasir-Again"] = "true"
                    else:
                        headers["Kvasir-Since"] = str(max(self._timestamp, int(now * 1000) << 16))
                target = self._target(operation, {**request.query, "timeout": _ttl(limit)})
                return await self._exchange(at, conn, method, target, headers, request.body, parse)
            except Error as e:
                error = e
            except BaseException:
                if writes and began:
                    self._note_unsure(key, began + window + _CLOCK_MARGIN)
                raise
            pause = 0 if attempts % len(self._endpoints) else random.uniform(0.05, 0.25)
            if writes and began and (error.status in (0, 500, 502, 504) or error.status < 400):
                unsure, pause = True, max(pause, began + window + _CLOCK_MARGIN - time.monotonic())
                self._note_unsure(key, began + window + _CLOCK_MARGIN)  # the call may be cancelled during the pause
            if error.reason == "CONTENDED" and operation == "transaction":  # no attempt with this identifier can succeed
                if identified:
                    raise error
                unsure = False
                del headers["Idempotency-Key"]
            if error.reason == "CLOCK_SKEW":  # the timestamp may be from a clock that was wrong
                self._timestamp = 0
            if not _may_pass(error) or error.details.get("final") or time.monotonic() + pause >= end:
                cut_short = error.reason == "NOT_REACHABLE" and time.monotonic() + 0.01 >= end  # by the deadline, which must not hide the cause
                cause = previous if cut_short and previous else error
                if not (unsure or identified and _may_pass(error)) or error.status in (409, 412):  # an earlier call may have had the identifier
                    raise cause
                await self.connection.sleep(pause)
                details = {"request_id": headers["Idempotency-Key"]}
                raise _error("OUTCOME_UNKNOWN", f"the write may or may not have taken effect; {cause}", 504, details=details)
            self._current, previous = (at + 1) % len(self._endpoints), error
            await self.connection.sleep(pause)

    async def scan(self, query: dict[str, Any], limit: int | None, timeout: Seconds | None) -> AsyncGenerator[Record, None]:
        left, last, page = limit or math.inf, None, _Page([], True, "")
        while page.more and left:
            size = min(left + (last is not None), 1000)  # a page may begin with the last key again
            prefer = {"Prefer": "page=" + page.resume if page.resume else "page"}
            bound = "end" if query["reverse"] else "start"
            request = _Request("scan", {**query, bound: last or query[bound], "limit": size}, timeout, None, prefer)
            page = await self.call(request, lambda _, body: _page(body))
            records = [record for record in page.records if last is None or query["reverse"] or record.key > last]
            for record in records:
                if left:
                    left, last = left - 1, record.key
                    yield record

    async def watch(self, query: dict[str, Any], ended: Callable[[], bool] = lambda: False) -> AsyncGenerator[Change, None]:
        silence = max(3, min(self._timeout, 10))  # nodes send every second
        # A proxy that buffers shows from the start: the watch is silent again and again, while its endpoint answers other requests in between.
        begun, silent, answers = False, 0, 0
        while not ended():
            at, conn, process = self._current, None, os.getpid()
            try:
                conn = await self._connect(at, silence)
                status, headers = await conn.request("GET", self._target("watch", query), self._headers, None)
                if status != 200 or "Kvasir-Clock" not in headers:
                    raise _error_of(status, headers, await (conn.read_some() if status == 200 else conn.read()))
                rest, listing = bytearray(), False
                held: list[Change] = []  # ordered changes wait for their watermark, since the stream may break within a transaction
                while os.getpid() == process and not ended() and (piece := await conn.read_some()):
                    for change in _changes(rest, piece):
                        if change.kind == "listing":  # a list that breaks off has to begin again
                            query = {**query, "token": None, "from_start": True}
                        query, begun = {**query, "token": change.token or query.get("token")}, True
                        held.append(change)
                        if change.kind in ("listing", "listed"):
                            listing = change.kind == "listing"
                        if query.get("in_order") and not listing and change.record is not None:
                            continue
                        for due in held:
                            yield due
                        held.clear()
            except _BROKEN + _UNREADABLE as e:
                silent = silent + 1 if isinstance(e, (TimeoutError, socket.timeout)) else 0
            except Error as e:
                if not _may_pass(e):
                    raise
            finally:
                if conn and os.getpid() == process:
                    conn.close()
            answers = answers + 1 if not begun and silent >= 2 and await self._is_ready(at, silence) else 0
            if answers == 2:
                raise _error("NOT_KVASIR", "the node answers, but its events do not arrive: turn off the buffering of the proxy in between", 400)
            self._current = at if answers else (at + 1) % len(self._endpoints)
            await self.connection.sleep(random.uniform(0.1, 0.3))

    def close(self) -> None:
        for idle in self._pool():
            _close(idle)

    def _note_unsure(self, key: bytes, until: float) -> None:
        now = time.monotonic()
        self._abandoned = {k: t for k, t in self._abandoned.copy().items() if t > now} | {key: max(until, self._abandoned.get(key, 0))}

    async def _ready(self, at: int, timeout: float) -> None:
        await self._exchange(at, await self._take(at, max(timeout, 0.01), 0), "GET", "/v1/ready", {}, None, lambda _, body: None)

    async def _is_ready(self, at: int, timeout: float) -> bool:
        with contextlib.suppress(Error):
            await self._ready(at, timeout)
            return True
        return False

    async def _exchange(self, at: int, conn: _Connection, method: str, target: str, headers: dict[str, str], body: bytes | None,
                        parse: Callable[[_Headers, bytes], _T]) -> _T:
        """Sends a request once, and raises no exception but Error for what goes wrong on the way."""
        idle, keep = self._pool()[at], False
        try:
            status, head = await conn.request(method, target, {**self._headers, **headers}, body)
            heard = time.monotonic()
            data = await conn.read()
            if clock := head["Kvasir-Clock"]:
                self._clock = (int(clock) / 1000, heard)
                self._timestamp = max(self._timestamp, int(head["Kvasir-Timestamp"] or 0))
            if status != 200 or not clock:
                error = _error_of(status, head, data)
                keep = error.reason != "NOT_KVASIR"
                raise error
            result, keep = parse(head, data), True
            return result
        except _BROKEN as e:
            _close(idle)  # what has ended this connection has most likely ended them all
            raise _error("NOT_REACHABLE", f"{self._endpoints[at].netloc}: {e!r}", 0) from None
        except _UNREADABLE as e:
            raise _error("NOT_KVASIR", f"{self._endpoints[at].netloc}: the reply was cut off, or belongs to another request: {e!r}", 502) from None
        finally:
            conn.idle_since = time.monotonic()
            if keep and conn.is_open():
                idle.append(conn)
            else:
                conn.close()

    def _pool(self) -> list[list[_Connection]]:
        owner = os.getpid(), self.connection.event_loop()
        if owner not in self._pools:
            for process, loop in list(self._pools):
                # Those of a parent's event loop stay: closing them here would take them out of the poller that both share.
                if loop.is_closed() if loop else process != owner[0]:
                    for idle in self._pools.pop((process, loop), []):
                        _close(idle)
        return self._pools.setdefault(owner, [[] for _ in self._endpoints])

    async def _take(self, at: int, timeout: float, end: float) -> _Connection:
        """Returns a connection for a request that fails after timeout seconds of silence, and at end if that is later."""
        idle, conn = self._pool()[at], None
        with contextlib.suppress(IndexError):
            while conn is None:
                conn = idle.pop()
                if time.monotonic() - conn.idle_since >= _MAX_IDLE or not conn.is_open():
                    conn.close()
                    conn = None
        conn = conn or await self._connect(at, timeout)
        conn.timeout, conn.deadline = timeout, max(end, time.monotonic() + timeout)
        return conn

    async def _connect(self, at: int, timeout: float) -> _Connection:
        conn = self.connection(self._endpoints[at], self._tls, timeout)
        try:
            await conn.connect()
        except ssl.SSLCertVerificationError as e:
            raise _error("BAD_CERTIFICATE", str(e), 400) from e
        except _BROKEN as e:
            raise _error("NOT_REACHABLE", f"{self._endpoints[at].netloc}: {e!r}", 0) from None
        return conn

    def _target(self, operation: str, query: dict[str, Any]) -> str:
        return f"/v1/{operation}/{self._namespace}?" + urllib.parse.urlencode({k: v for k, v in query.items() if v is not None})


# Connections

class _Connection(abc.ABC):
    """A connection of HTTP/1.1. Each step fails after timeout seconds of silence, or at the deadline."""

    def __init__(self, endpoint: urllib.parse.SplitResult, tls: ssl.SSLContext | None, timeout: float) -> None:
        self.endpoint, self.tls, self.timeout, self.deadline, self.idle_since = endpoint, tls, timeout, math.inf, 0.0

    def time_left(self) -> float:
        """Returns how long the next step may take."""
        if (left := self.deadline - time.monotonic()) <= 0:
            raise TimeoutError("timed out")
        return min(self.timeout, left)

    @staticmethod
    @abc.abstractmethod
    def event_loop() -> asyncio.AbstractEventLoop | None: ...

    @staticmethod
    @abc.abstractmethod
    async def sleep(seconds: float) -> None: ...

    @abc.abstractmethod
    async def connect(self) -> None: ...

    @abc.abstractmethod
    async def request(self, method: str, target: str, headers: dict[str, str], body: bytes | None) -> tuple[int, _Headers]: ...

    @abc.abstractmethod
    async def read(self) -> bytes:
        """Returns the whole body."""

    @abc.abstractmethod
    async def read_some(self) -> bytes:
        """Returns the next bytes of the body, or none at its end."""

    @abc.abstractmethod
    def is_open(self) -> bool:
        """Reports whether the connection can take another request."""

    @abc.abstractmethod
    def close(self) -> None: ...


class _BlockingConnection(_Connection):
    _reply: http.client.HTTPResponse | None = None

    @staticmethod
    def event_loop() -> None:
        return None

    @staticmethod
    async def sleep(seconds: float) -> None:
        time.sleep(max(seconds, 0))

    async def connect(self) -> None:
        address, secure = self.endpoint.netloc, self.endpoint.scheme == "https"
        self._http = http.client.HTTPSConnection(address, timeout=self.timeout, context=self.tls) if secure else \
            http.client.HTTPConnection(address, timeout=self.timeout)
        self._http.connect()
        setattr(self._http, "response_class", self._response)

    def _response(self, sock: socket.socket, *args: Any, **kwargs: Any) -> http.client.HTTPResponse:
        reply = http.client.HTTPResponse(sock, *args, **kwargs)
        reply.fp = io.BufferedReader(_TimedReader(reply.fp.detach(), sock, self.time_left))
        return reply

    async def request(self, method: str, target: str, headers: dict[str, str], body: bytes | None) -> tuple[int, _Headers]:
        self._http.sock.settimeout(self.timeout)
        with contextlib.suppress(ConnectionError):  # a node refuses a body that is too large without reading it
            self._http.request(method, self.endpoint.path + target, body or None, headers)
        self._reply = self._http.getresponse()
        if self._reply.length is None and not self._reply.chunked and not self._reply.peek(1):
            raise EOFError("the reply was cut off")  # http.client takes the end of the connection for that of the head
        return self._reply.status, self._reply.headers

    async def read(self) -> bytes:
        assert self._reply
        return self._reply.read()

    async def read_some(self) -> bytes:
        assert self._reply
        return self._reply.read1(1 << 16)

    def is_open(self) -> bool:
        if self._http.sock is None:
            return False
        try:
            self._http.sock.settimeout(0)
            self._http.sock.recv(1)
        except OSError as e:
            return isinstance(e, (BlockingIOError, ssl.SSLWantReadError))
        return False

    def close(self) -> None:
        if self._reply:
            self._reply.close()
        self._http.close()


class _TimedReader(io.RawIOBase):
    """The timeout of a socket counts for each read, so by itself it would never end a reply that trickles in."""

    def __init__(self, raw: io.RawIOBase, sock: socket.socket, time_left: Callable[[], float]) -> None:
        self._raw, self._sock, self._time_left = raw, sock, time_left

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int | None:
        self._sock.settimeout(self._time_left())
        return self._raw.readinto(buffer)

    def close(self) -> None:
        self._raw.close()
        super().close()


class _AsyncioConnection(_Connection):
    """The standard library has no client of HTTP for asyncio."""

    @staticmethod
    def event_loop() -> asyncio.AbstractEventLoop:
        return asyncio.get_running_loop()

    @staticmethod
    async def sleep(seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def connect(self) -> None:
        secure = self.endpoint.scheme == "https"
        opening = asyncio.open_connection(self.endpoint.hostname, self.endpoint.port or (443 if secure else 80), ssl=self.tls or secure or None)
        try:
            self._reader, self._writer = await asyncio.wait_for(opening, self.timeout)
        except asyncio.TimeoutError:
            raise TimeoutError("timed out") from None

    async def request(self, method: str, target: str, headers: dict[str, str], body: bytes | None) -> tuple[int, _Headers]:
        fields = {"Host": self.endpoint.netloc, **headers, **({} if body is None else {"Content-Length": str(len(body))})}
        lines = [f"{method} {self.endpoint.path}{target} HTTP/1.1", *(f"{name}: {value}" for name, value in fields.items()), "", ""]
        self._writer.write("\r\n".join(lines).encode() + (body or b""))  # a node may refuse it before it has read all
        status = 100
        while status < 200:
            first, _, fields_text = (await self._in_time(self._reader.readuntil, b"\r\n\r\n")).partition(b"\r\n")
            if not first.startswith(b"HTTP/1."):
                raise http.client.BadStatusLine(repr(first[:80]))
            status, head = int(first.split()[1]), http.client.parse_headers(io.BytesIO(fields_text))
        self._chunked = "chunked" in head.get("Transfer-Encoding", "").lower()
        # What is left of the chunk or of the body. It is None if the end of the connection is the end of the body.
        self._left = 0 if self._chunked else int(head["Content-Length"]) if "Content-Length" in head else None
        self._stays = self._left is not None and first.startswith(b"HTTP/1.1") and "close" not in head.get("Connection", "").lower()
        return status, head

    async def read(self) -> bytes:
        pieces = []
        while piece := await self.read_some():
            pieces.append(piece)
        return b"".join(pieces)

    async def read_some(self) -> bytes:
        if self._chunked and not self._left:
            size = await self._line() or await self._line()  # an empty line ends the chunk before
            self._left = int(size.split(b";")[0], 16)
            self._chunked = self._left > 0
            while not self._chunked and await self._line():  # trailers
                pass
        if self._left == 0:
            return b""
        piece = await self._in_time(self._reader.read, min(self._left or 1 << 16, 1 << 20))
        if self._left is not None:
            if not piece:
                raise EOFError("the reply was cut off")
            self._left -= len(piece)
        return piece

    async def _line(self) -> bytes:
        return (await self._in_time(self._reader.readuntil, b"\r\n"))[:-2]

    async def _in_time(self, read: Callable[[_T], Awaitable[bytes]], argument: _T) -> bytes:
        timer = asyncio.get_running_loop().call_later(self.time_left(), self._reader.set_exception, TimeoutError("timed out"))
        try:
            return await read(argument)
        except asyncio.LimitOverrunError as e:
            raise http.client.LineTooLong("reply") from e
        finally:
            timer.cancel()

    def is_open(self) -> bool:
        ended = self._reader.at_eof() or self._reader.exception() or self._writer.is_closing()
        return self._stays and not ended and not self._writer.transport.get_write_buffer_size()

    def close(self) -> None:
        with contextlib.suppress(RuntimeError):  # its event loop is closed
            self._writer.transport.abort()


def _close(idle: list[_Connection]) -> None:
    with contextlib.suppress(IndexError):  # other threads take connections, too
        while True:
            idle.pop().close()


# Arguments. One that is not understood is an error: ignored, it could cost a condition, an expiry, or the bounds of a range.

def _endpoint(text: str, scheme: str) -> urllib.parse.SplitResult:
    if not isinstance(text, str):
        raise TypeError(f'an endpoint is a string such as "127.0.0.1:7405", not {text!r}')
    url = urllib.parse.urlsplit(text.strip() if "://" in text else scheme + text.strip())
    if url.scheme not in ("http", "https") or not url.hostname or url.port == 0 or url.username or url.query or url.fragment:
        raise ValueError('an endpoint is HOST:PORT, or a URL with http:// or https:// and without a user or a query, such as "127.0.0.1:7405"')
    return url._replace(path=url.path.rstrip("/"))


def _authorization(token: str | None, user: str | None, password: str | None) -> dict[str, str]:
    if (user is None) != (password is None) or token and user:
        raise ValueError("want a token, or a user with a password, or neither")
    if user is not None:
        return {"Authorization": "Basic " + _base64(f"{user}:{password}".encode())}
    return {"Authorization": "Bearer " + _header("token", token)} if token else {}


def _header(name: str, text: str) -> str:
    if not isinstance(text, str):
        raise TypeError(f"{name} must be a str, not {type(text).__name__}")
    if not (text.isascii() and text.isprintable()):
        raise ValueError(f"{name} has a line break or another character that it cannot have")
    return text


def _bound(number: int) -> int:
    if isinstance(number, bool) or not isinstance(number, int):
        raise TypeError(f"a bound is {number!r}: want an int")
    return int(number)


def _condition_query(condition: Condition) -> dict[str, Any]:
    query: dict[str, Any] = condition._fields if isinstance(condition, ValueCondition) else {}
    if len(query.get("if_equals", b"")) > _MAX_EQUALS_BYTES:
        raise ValueError("the value of the condition has more than 16 KiB: use a transaction, or the version as the condition")
    return query


def _write_headers(condition: Condition, request_id: str | None) -> dict[str, str]:
    headers = {} if request_id is None else {"Idempotency-Key": _header("request_id", request_id) or "empty"}
    if condition == ABSENT:
        headers["If-None-Match"] = "*"
    elif condition is not None and condition != ALWAYS and not isinstance(condition, ValueCondition):
        headers["If-Match"] = "*" if condition == PRESENT else f'"{_header("condition (ABSENT, PRESENT or a version)", condition)}"'
    return headers


def _operation(op: Mapping[str, Any]) -> dict[str, Any]:
    if not isinstance(op, Mapping):
        raise TypeError('a transaction is a list of operations, such as [{"operation": "put", "key": k, "value": v}]')
    if "condition" in op and "if" in op:
        raise ValueError('an operation has "condition" or "if", which mean the same, but not both')
    doc: dict[str, Any] = {}
    for name, value in op.items():  # the node refuses other names
        if name in ("key", "value"):
            doc[name + "_base64"] = _base64(_key(value) if name == "key" else _value(value))
        elif name in ("condition", "if") and isinstance(value, ValueCondition):
            for field, given in value._fields.items():
                if isinstance(given, bytes):
                    doc[field + "_base64"] = _base64(given)
                else:
                    doc[field] = given
        elif name == "condition":
            doc.update({} if value in (None, ALWAYS) else {"if": value})
        else:
            doc[name] = _ttl(value) if name == "ttl" else "incr" if (name, value) == ("operation", "increment") else value
    return doc


def _range(prefix: Data | None, start: Data | None, end: Data | None, keys_only: bool = False) -> dict[str, Any]:
    bounds = {"prefix": prefix, "start": start, "end": end}
    return {**{name: b"" if key is None else _key(key) for name, key in bounds.items()}, "keys_only": keys_only or False}


def _key(key: object) -> bytes:
    if isinstance(key, (int, uuid.UUID)) and not isinstance(key, bool):  # their text is the same in every process
        return str(key).encode()
    if not isinstance(key, (str, bytes, bytearray, memoryview)):
        raise TypeError(f"a key is str or bytes, not {type(key).__name__}")
    return _value(key)


def _value(value: Data) -> bytes:
    try:
        return value.encode() if isinstance(value, str) else bytes(memoryview(value))
    except TypeError:
        raise TypeError(f"a value is str or bytes, not {type(value).__name__}: store it as json.dumps(value)") from None


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _seconds(name: str, time: Seconds) -> float:
    if isinstance(time, timedelta):
        return time.total_seconds()
    if isinstance(time, bool) or not hasattr(time, "__float__") or math.isnan(time):
        raise TypeError(f"{name} is {time!r}: want a number of seconds or a timedelta")
    return float(time)


def _ttl(ttl: Seconds | None) -> str | None:
    if ttl is None or ttl == KEEP:
        return None if ttl is None else "keep"
    seconds = _seconds("ttl", ttl)
    return "never" if seconds == NEVER else f"{round(seconds * 1000)}ms"


# Replies. One that is not whole raises one of _UNREADABLE.

class _Page(NamedTuple):
    records: list[Record]
    more: bool
    resume: str


def _page(body: bytes) -> _Page:
    docs = [json.loads(line) for line in body.splitlines()]
    if docs and "reason" in docs[-1]:
        raise _error(docs[-1]["reason"], docs[-1]["message"], 503)  # if it lasts, the next request gets it with its status
    if docs[-1]["records"] != len(docs) - 1:
        raise ValueError("lines are missing")
    return _Page([_record(doc) for doc in docs[:-1]], docs[-1]["more"], docs[-1].get("resume", ""))


def _changes(rest: bytearray, piece: bytes) -> Iterator[Change]:
    """Yields the events that a piece completes, and leaves the beginning of the next one in rest."""
    rest += piece
    if b"\n" in piece:
        *lines, rest[:] = rest.split(b"\n")
        for doc in (json.loads(line[6:]) for line in lines if line.startswith(b"data: ")):
            if doc["kind"] == "error":
                raise EOFError(doc["message"])  # if it lasts, the next request gets it with its status
            change = Change(doc["kind"], _record(doc) if "version" in doc else None, doc.get("token"))
            change.at, change.late, change.stalled = _moment(doc.get("at")), doc.get("late", False), doc.get("stalled")
            change.without_value = change.kind == "put" and "value" not in doc and "value_base64" not in doc
            yield change


def _field(doc: dict[str, Any], name: str) -> bytes:
    return base64.b64decode(doc[name + "_base64"]) if name + "_base64" in doc else str(doc.get(name, "")).encode()


def _moment(text: str | None) -> datetime | None:
    if not text:
        return None
    seconds, _, fraction = text.rstrip("Z").partition(".")
    return datetime.fromisoformat(f"{seconds}.{fraction[:6]:0<6}+00:00")


def _record(doc: dict[str, Any]) -> Record:
    record = Record(_field(doc, "key"), _field(doc, "value"), doc["version"], _moment(doc.get("expires_at")))
    if doc.get("type", "string") == "string":
        return record
    collection = _Collection(*record)
    collection._type = doc["type"]
    return collection


def _record_of(key: bytes, body: bytes) -> Record:
    record = _record(json.loads(body))
    if record.key != key:
        raise ValueError("it has another key")
    return record


def _receipt(_: _Headers, body: bytes) -> Receipt:
    doc = json.loads(body)
    return Receipt(doc["version"], doc["acknowledged"], doc["needed"])


def _number(_: _Headers, body: bytes) -> int:
    return int(json.loads(body)["value"])


def _order(version: str) -> tuple[int, ...]:
    """Returns numbers that compare as versions do. A version is MILLISECONDS.COUNTER@INCARNATION, perhaps with /CHANGED."""
    millis, counter, *rest = map(int, version.replace("@", ".").replace("/", ".").split("."))
    return (millis << 16 | counter, *rest)


def _error_of(status: int, headers: _Headers, body: bytes) -> Error:
    if status >= 400 and (body.startswith(b'{"reason":') or "Kvasir-Clock" in headers):
        doc = json.loads(body)
        return _error(status=status, **doc)
    # A proxy has answered, which may have passed the request on. It sends 408 when it closes an idle connection.
    return _error("NOT_KVASIR", f"status {status}: {body[:200]!r}", 502 if status >= 500 or status == 408 else 400 if status >= 400 else status)
