"""A client of Kvasir in one file, over its HTTP port. It needs Python 3.9 and nothing else.

    db = kvasir.Client(["10.0.0.1:7405", "10.0.0.2:7405"], namespace="shop")
    db.put("greeting", "hello", ttl=3600)

Keys and values are bytes, or text that is sent as UTF-8. Times are seconds. Threads can share a client.
"""
from __future__ import annotations

import base64
import contextlib
import http.client
import json
import random
import secrets
import ssl
import time
import urllib.parse
from datetime import datetime, timezone
from typing import Any, Iterable, Iterator, NamedTuple, Union

Data = Union[bytes, str]
ALWAYS, ABSENT, PRESENT = "always", "absent", "present"  # conditions; a version is one, too
_BROKEN = (OSError, http.client.HTTPException)
_CLOCK_MARGIN = 0.5  # how far the clocks of three nodes may be apart
_PAGE = 100


class Record(NamedTuple):
    key: bytes
    value: bytes
    version: str
    expires_at: datetime | None


class Receipt(NamedTuple):
    version: str
    acknowledged: int
    needed: int


class Change(NamedTuple):
    """kind is put or del, with a record; watermark, with a token to continue from; or listing or listed."""
    kind: str
    record: Record | None
    token: str | None


class Error(Exception):
    """reason is for programs, such as CONDITION_FAILED. A write had no effect unless it is OUTCOME_UNKNOWN."""

    def __init__(self, doc: dict[str, Any], status: int = 0) -> None:
        super().__init__(f"{doc['reason']}: {doc['message']}")
        self.reason: str = doc["reason"]
        self.status = status
        self.details: dict[str, str] = doc.get("details", {})
        self.present = _record(doc["present"]) if "present" in doc else None


class Lock:
    """A lock that ends after its time to live unless it is renewed. token is greater than that of every earlier holder."""

    def __init__(self, client: Client, key: Data, ttl: float, version: str) -> None:
        self._client, self._key, self._ttl, self._version = client, key, ttl, version
        millis, counter = version.split("@")[0].split(".")
        self.token = int(millis) << 16 | int(counter)

    def renew(self) -> None:
        """Extends the lock. This and release raise CONDITION_FAILED if it has ended."""
        self._client.set_ttl(self._key, self._ttl, condition=self._version)

    def release(self) -> None:
        self._client.delete(self._key, condition=self._version)

    def __enter__(self) -> Lock:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()


class Client:
    """Each call tries the endpoints in turn until timeout has passed. With tls or https:// it uses TLS."""

    def __init__(self, endpoints: Iterable[str], namespace: str = "default", timeout: float = 10,
                 token: str | None = None, tls: ssl.SSLContext | None = None) -> None:
        scheme = "https://" if tls else "http://"
        listed = endpoints.split(",") if isinstance(endpoints, str) else endpoints
        self._endpoints = [urllib.parse.urlsplit(e if "://" in e else scheme + e) for e in listed]
        if not self._endpoints or (token or tls) and any(e.scheme != "https" for e in self._endpoints):
            raise ValueError("want at least one endpoint, and https:// for each one if there is a token or tls")
        self._namespace, self._timeout, self._tls = urllib.parse.quote(namespace, safe=""), timeout, tls
        self._headers = {"Authorization": "Bearer " + token} if token else {}
        self._idle: list[list[http.client.HTTPConnection]] = [[] for _ in self._endpoints]
        self._current = 0
        self._clock: tuple[float, float] | None = None  # that of the cluster, and time.monotonic() when it was heard

    def get(self, key: Data, r: int | str | None = None) -> Record | None:
        try:
            return _record(json.loads(self._call("GET", "kv", {"key": key, "r": r, "output": "json"})))
        except Error as e:
            if e.reason != "KEY_NOT_FOUND":
                raise
            return None

    def put(self, key: Data, value: Data, ttl: float | None = None, w: int | str | None = None, condition: str = ALWAYS) -> Receipt:
        return _receipt(json.loads(self._call("PUT", "kv", {"key": key, "ttl": _time(ttl), "w": w}, _bytes(value), condition)))

    def delete(self, key: Data, w: int | str | None = None, condition: str = ALWAYS) -> Receipt:
        return _receipt(json.loads(self._call("DELETE", "kv", {"key": key, "w": w}, b"", condition)))

    def set_ttl(self, key: Data, ttl: float, condition: str = ALWAYS) -> Receipt:
        """Changes when a value expires. math.inf means never."""
        return _receipt(json.loads(self._call("POST", "ttl", {"key": key, "ttl": _time(ttl)}, b"", condition)))

    def increment(self, key: Data, by: int = 1) -> int:
        return int(json.loads(self._call("POST", "incr", {"key": key, "by": by}))["value"])

    def transaction(self, operations: Iterable[dict[str, Any]]) -> list[int | None]:
        """Applies all operations or none, such as {"operation": "put", "key": k, "value": v, "if": ABSENT}. Returns their numbers."""
        body = json.dumps([dict(_field(name, value) for name, value in op.items()) for op in operations])
        return [r.get("value") for r in json.loads(self._call("POST", "transaction", {}, body.encode()))["results"]]

    def scan(self, prefix: Data = b"", start: Data = b"", end: Data = b"", r: int | str | None = None) -> Iterator[Record]:
        """Yields records in the order of their keys. The timeout counts for each hundred."""
        last = None
        while True:
            lines = self._call("GET", "scan", {"prefix": prefix, "start": last or start, "end": end, "r": r, "limit": _PAGE})
            page = [_record(json.loads(line)) for line in lines.splitlines()]
            yield from (record for record in page if record.key != last)
            if len(page) < _PAGE:
                return
            last = page[-1].key

    def lock(self, key: Data, ttl: float, wait: float = 0) -> Lock:
        """Acquires a lock. Raises CONDITION_FAILED if somebody else still holds it after wait."""
        end = time.monotonic() + wait
        while True:
            began = time.monotonic()
            try:
                lock = Lock(self, key, ttl, self.put(key, "a Python program", ttl=ttl, condition=ABSENT).version)
                if time.monotonic() - began > ttl / 2:  # the answer was late, so the lock may have ended
                    lock.renew()
                return lock
            except Error as e:
                if e.reason != "CONDITION_FAILED" or time.monotonic() >= end:
                    raise
            time.sleep(random.uniform(0.05, 0.25))

    def watch(self, prefix: Data = b"", token: str | None = None, from_start: bool = False) -> Iterator[Change]:
        """Yields every change at least once, for as long as it is iterated. It has begun with its first watermark."""
        while True:
            at = self._current
            with contextlib.suppress(*_BROKEN), contextlib.closing(self._connect(at, 10)) as conn:  # nodes send every second
                conn.request("GET", self._path("watch", {"prefix": prefix, "token": token, "from_start": from_start}), headers=self._headers)
                reply = conn.getresponse()
                if reply.status not in (200, 429, 502, 503, 504):
                    raise _error(reply.status, reply.read())
                for doc in (json.loads(line[6:]) for line in reply if line.startswith(b"data: ") and line.endswith(b"\n")):
                    if doc["kind"] == "error":
                        break  # if it lasts, the next request gets it with its status
                    if doc["kind"] == "listing":  # a list that breaks off has to begin again
                        token, from_start = None, True
                    token = doc.get("token", token)
                    yield Change(doc["kind"], _record(doc) if "version" in doc else None, doc.get("token"))
            self._current = (at + 1) % len(self._endpoints)
            time.sleep(random.uniform(0.1, 0.3))

    def close(self) -> None:
        for idle in self._idle:
            while idle:
                idle.pop().close()

    def _call(self, method: str, kind: str, query: dict[str, Any], body: bytes = b"", condition: str = ALWAYS) -> bytes:
        """Repeats a request. A write has an identifier, by which a conditional namespace carries it out once. In others it has
        a time by which it must begin, and the next attempt waits for that time, so that a late attempt never wins."""
        end, writes = time.monotonic() + self._timeout, method != "GET"
        headers = {"If-None-Match": "*"} if condition == ABSENT else {}
        if condition not in (ALWAYS, ABSENT):  # the node refuses None, which comes from a version that is missing
            headers["If-Match"] = "*" if condition == PRESENT else f'"{condition}"'
        unsure, attempts = False, 0
        while True:
            at, sent, error, attempts = self._current, False, None, attempts + 1
            window = 0.6 * min(1 + (attempts - 1) // len(self._endpoints), 8) + len(body) / 1e6
            window = max(0.1, min(window, end - time.monotonic() - _CLOCK_MARGIN))
            try:
                if writes and (self._clock is None or time.monotonic() - self._clock[1] > 60):
                    self._send(at, self._take(at, min(window + 1.5, end - time.monotonic())), "GET", "/v1/ready", {}, b"")
                limit = max(0.01, min(window + 1.5, end - time.monotonic()))
                conn, began = self._take(at, limit), time.monotonic()
                if writes and self._clock:
                    now = self._clock[0] + began - self._clock[1]
                    headers.setdefault("Idempotency-Key", f"{int(now * 1000)}.{secrets.token_hex(16)}")
                    headers["Kvasir-Start-By"] = str(int((now + window) * 1000))
                sent = True
                return self._send(at, conn, method, self._path(kind, {**query, "timeout": _time(limit)}), headers, body)
            except _BROKEN as e:
                error = Error({"reason": "NOT_REACHABLE", "message": f"{self._endpoints[at].netloc}: {e!r}"})
            except Error as e:
                error = e
            pause = 0 if attempts % len(self._endpoints) else random.uniform(0.05, 0.25)
            if writes and sent and error.status in (0, 500, 502, 504):
                unsure, pause = True, max(pause, began + window + _CLOCK_MARGIN - time.monotonic())
            if error.reason == "CONTENDED" and kind == "transaction":  # no attempt with this identifier can succeed
                unsure = False
                del headers["Idempotency-Key"]
            if error.status not in (0, 429, 502, 503, 504) or time.monotonic() + pause >= end:
                if unsure and error.status not in (409, 412):
                    time.sleep(pause)
                    raise Error({"reason": "OUTCOME_UNKNOWN", "message": f"the write may or may not have taken effect; {error}"}, 504)
                raise error
            self._current = (at + 1) % len(self._endpoints)
            time.sleep(pause)

    def _send(self, at: int, conn: http.client.HTTPConnection, method: str, path: str, headers: dict[str, str], body: bytes) -> bytes:
        try:
            with contextlib.suppress(ConnectionError):  # a node refuses a body that is too large without reading it
                conn.request(method, path, body or None, {**self._headers, **headers})
            reply = conn.getresponse()
            if clock := reply.getheader("Kvasir-Clock"):
                self._clock = (int(clock) / 1000, time.monotonic())
            data = reply.read()
        except BaseException:
            conn.close()
            raise
        if conn.sock:
            self._idle[at].append(conn)
        if reply.status != 200 or not clock:
            raise _error(reply.status, data)
        return data

    def _take(self, at: int, timeout: float) -> http.client.HTTPConnection:
        try:
            conn = self._idle[at].pop()
        except IndexError:
            return self._connect(at, max(timeout, 0.01))
        conn.sock.settimeout(max(timeout, 0.01))
        return conn

    def _connect(self, at: int, timeout: float) -> http.client.HTTPConnection:
        e = self._endpoints[at]
        conn = http.client.HTTPSConnection(e.netloc, timeout=timeout, context=self._tls) if e.scheme == "https" else \
            http.client.HTTPConnection(e.netloc, timeout=timeout)
        try:
            conn.connect()
        except ssl.SSLCertVerificationError as cause:
            raise Error({"reason": "BAD_CERTIFICATE", "message": str(cause)}, 400) from cause
        return conn

    def _path(self, kind: str, query: dict[str, Any]) -> str:
        return f"/v1/{kind}/{self._namespace}?" + urllib.parse.urlencode({k: v for k, v in query.items() if v is not None})


def _bytes(data: Data) -> bytes:
    return data.encode() if isinstance(data, str) else bytes(memoryview(data))


def _time(seconds: float | None) -> str | None:
    return None if seconds is None else "never" if seconds == float("inf") else f"{round(seconds * 1000)}ms"


def _field(name: str, value: Any) -> tuple[str, Any]:
    if name in ("key", "value"):
        return name + "_base64", base64.b64encode(_bytes(value)).decode()
    return name, _time(value) if name == "ttl" else value


def _record(doc: dict[str, Any]) -> Record:
    key, value = (base64.b64decode(doc[n + "_base64"]) if n + "_base64" in doc else doc.get(n, "").encode() for n in ("key", "value"))
    at = doc.get("expires_at")
    expires_at = at and datetime.strptime(at, "%Y-%m-%dT%H:%M:%S" + (".%fZ" if "." in at else "Z")).replace(tzinfo=timezone.utc)
    return Record(key, value, doc["version"], expires_at)


def _receipt(doc: dict[str, Any]) -> Receipt:
    return Receipt(doc["version"], doc["acknowledged"], doc["needed"])


def _error(status: int, body: bytes) -> Error:
    try:
        return Error(json.loads(body), status)
    except (ValueError, KeyError, TypeError):  # a proxy has answered, which may have passed the request on
        return Error({"reason": "NOT_KVASIR", "message": f"status {status}: {body[:200]!r}"}, 502 if status >= 500 else 400)
