"""What only the Python client has. TestClients of internal/gateway/httpkv runs this, with a node in ENDPOINT; ../cases.jsonl has the rest."""
from __future__ import annotations

import asyncio
import contextlib
import multiprocessing
import json
import os
import pickle
import socket
import threading
import time
import unittest
import uuid
import warnings
from datetime import datetime, timedelta, timezone
from typing import Any, Callable, Iterator

import kvasir

db = kvasir.Client(os.environ["ENDPOINT"], "shop", 60)
async_db = kvasir.AsyncClient(os.environ["ENDPOINT"], "shop", 60)


def text_of(record: kvasir.Record | None) -> str | None:
    return record.text if record else None


def load(i: int) -> str | None:
    return text_of(db.get(f"session/{i}"))


def load_with(client: kvasir.Client) -> str | None:
    return text_of(client.get("session/0"))


def conflict(key: str) -> None:
    db.put(key, "other", condition=kvasir.ABSENT)


def in_children(work: Callable[[Any], Any], items: list[Any]) -> list[Any]:
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # of forks beside threads
        with multiprocessing.get_context("fork").Pool(4) as pool:
            return pool.map_async(work, items, 1).get(120)


def in_child(work: Callable[[], bool]) -> Callable[[], bool]:
    """Forks, and returns a function that waits for the result."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)
        if (child := os.fork()) == 0:
            try:
                os._exit(0 if work() else 1)
            finally:
                os._exit(2)
    return lambda: os.waitpid(child, 0)[1] == 0


def eventually(holds: Callable[[], bool]) -> bool:
    for _ in range(6000):
        if holds():
            return True
        time.sleep(0.01)
    return False


@contextlib.contextmanager
def server(serve: Callable[[socket.socket, bytes], object]) -> Iterator[str]:
    """Passes each connection and its first request to a function, and yields the address."""
    def attend(conn: socket.socket) -> None:
        with conn, contextlib.suppress(OSError):
            serve(conn, conn.recv(1 << 16))

    def accept() -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=attend, args=(listener.accept()[0],), daemon=True).start()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=accept, daemon=True).start()
        yield f"127.0.0.1:{listener.getsockname()[1]}"
        listener.shutdown(socket.SHUT_RDWR)


def at_node(request: bytes) -> bytes:
    host, port = os.environ["ENDPOINT"].split(":")
    with socket.create_connection((host, int(port))) as conn, conn.makefile("rb") as reply:
        conn.sendall(request.replace(b"\r\n", b"\r\nConnection: close\r\n", 1))
        return reply.read()


def tearDownModule() -> None:
    db.close()


class Forks(unittest.TestCase):
    def setUp(self) -> None:
        for i in range(4):
            db.put(f"session/{i}", f"user{i}")

    def test_workers_get_their_own_answers(self) -> None:
        self.assertEqual(in_children(load, [0, 1, 2, 3] * 50), ["user0", "user1", "user2", "user3"] * 50)

    def test_child_does_not_use_the_connection_of_its_parent(self) -> None:
        def port() -> int:
            db.get("session/0")
            return int(getattr(db._db._cluster._pool()[0][-1], "_http").sock.getsockname()[1])
        of_parent = port()
        self.assertTrue(in_child(lambda: port() != of_parent)())
        self.assertEqual(port(), of_parent)

    def test_clients_and_errors_can_be_pickled(self) -> None:
        self.assertEqual(in_children(load_with, [db]), ["user0"])
        with self.assertRaises(kvasir.ConditionFailed) as raised:
            in_children(conflict, ["session/1"])
        e = pickle.loads(pickle.dumps(raised.exception))
        self.assertEqual((e.reason, e.status, e.present.text, str(e)), ("CONDITION_FAILED", 412, "user1", str(raised.exception)))

    def test_both_sides_of_a_watch_get_every_change(self) -> None:
        def gets_all(changes: Iterator[kvasir.Change]) -> bool:
            keys = set()
            for _, change in zip(range(200), changes):
                keys |= {change.record.key} if change.record else set()
                if len(keys) == 10:
                    return True
            return False
        changes = db.watch("both/")
        self.addCleanup(changes.close)
        self.assertEqual(next(changes).kind, "watermark")
        child = in_child(lambda: gets_all(changes))
        for i in range(10):
            db.put(f"both/{i}", "v")
        self.assertEqual((gets_all(changes), child()), (True, True))

    def test_mirror_follows_in_the_child(self) -> None:
        with db.mirror("session/") as mirror:
            self.assertEqual((len(mirror), "session/3" in mirror), (4, True))
            self.assertTrue(in_child(lambda: bool(db.put("session/3", "new")) and eventually(lambda: text_of(mirror.get("session/3")) == "new"))())
        self.assertRaisesRegex(ValueError, "closed", mirror.get, "session/3")


class Arguments(unittest.TestCase):
    def test_times(self) -> None:
        db.put("timed", "v", ttl=timedelta(days=2))
        record = db.get("timed", timeout=timedelta(minutes=1))
        assert record and record.expires_at
        self.assertEqual(round((record.expires_at - datetime.now(timezone.utc)) / timedelta(days=1)), 2)
        db.set_ttl("timed", kvasir.NEVER)
        self.assertEqual([r.expires_at for r in db.scan("timed")], [None])

    def test_flag_that_is_false(self) -> None:
        loose: Any = db
        db.put("flagged", "v")
        self.assertEqual([r.text for r in loose.scan("flagged", keys_only="")], ["v"])

    def test_keys(self) -> None:
        name = uuid.uuid4()
        keys: list[tuple[Any, str]] = [(bytearray(b"array"), "array"), (memoryview(b"view"), "view"), (7, "7"), (name, str(name))]
        for key, text in keys:
            db.put(key, "v")
            self.assertEqual([r and r.key_text for r in db.get_all([text])], [text])

    def test_mistakes(self) -> None:
        loose: Any = db
        mistakes: list[tuple[str, Callable[[], object]]] = [
            ("json.dumps", lambda: loose.put("k", 5)), ("json.dumps", lambda: loose.put("k", {})), ("a key is", lambda: loose.get(("a", 1))),
            ("a key is", lambda: loose.delete(None)), ("seconds or a timedelta", lambda: loose.put("k", "v", ttl="1h")),
            ("seconds or a timedelta", lambda: loose.put("k", "v", True)), ("seconds or a timedelta", lambda: loose.lock("k", None)),
            ("a list of keys", lambda: loose.get_all("key")), ("list of operations", lambda: loose.transaction({"operation": "delete", "key": "k"})),
            ("condition", lambda: loose.put("k", "v", condition=kvasir.Receipt("1.0@1", 1, 1))), ("a key is", lambda: loose.scan(["prefix"])),
            ("want an int", lambda: kvasir.at_least(True)), ("want an int", lambda: kvasir.between(0, json.loads("1e18"))),
            ("want an int", lambda: kvasir.at_most(json.loads("null"))), ("a value is", lambda: kvasir.equals(json.loads("null"))),
        ]
        for text, mistake in mistakes:
            self.assertRaisesRegex(TypeError, text, mistake)
        self.assertIsNone(db.get("k"))

    def test_scan_outlives_an_event_loop(self) -> None:
        async def begin() -> Iterator[kvasir.Record]:
            records = db.scan("loop/")
            next(records)
            return records
        db.transaction([{"operation": "put", "key": f"loop/{i}", "value": "", "condition": None} for i in range(3)])
        self.assertEqual(len(list(asyncio.run(begin()))), 2)


class Blocks(unittest.TestCase):
    def test_end_of_the_block_closes_the_connections(self) -> None:
        with kvasir.Client(os.environ["ENDPOINT"], "shop", 60) as own:
            own.put("block", "inside")
            idle = own._db._cluster._pool()[0]
            self.assertEqual(len(idle), 1)
        self.assertEqual(len(idle), 0)
        self.assertEqual(text_of(db.get("block")), "inside")


class Locks(unittest.TestCase):
    def test_lost_lock(self) -> None:
        with self.assertRaisesRegex(kvasir.LockLost, "the lock ended before it was released"), db.lock("job", timedelta(hours=1)):
            self.assertRaises(kvasir.LockHeld, db.lock, "job", 1)
            db.delete("job")

    def test_exception_of_the_block_stays(self) -> None:
        with self.assertRaises(KeyError), db.lock("job", 3600):
            db.delete("job")
            raise KeyError

    def test_release_within_the_block(self) -> None:
        with db.lock("job", 3600) as lock:
            lock.release()
            self.assertIsNone(db.get("job"))


class Failures(unittest.TestCase):
    def test_reply_that_trickles_in_ends_at_the_deadline(self) -> None:
        def trickle(conn: socket.socket, _: bytes) -> None:
            conn.sendall(b"HTTP/1.1 200 OK\r\nKvasir-Clock: 1\r\nContent-Length: 1000000000\r\n\r\n")
            while conn.send(b" "):
                time.sleep(0.01)
        with server(trickle) as address:
            self.assertRaises(kvasir.Unavailable, kvasir.Client(address, timeout=0.3).get, "k")
            self.assertRaises(kvasir.Unavailable, asyncio.run, kvasir.AsyncClient(address, timeout=0.3).get("k"))

    def test_cancelled_write_does_not_overtake_the_next(self) -> None:
        held: list[bytes] = []

        def hold_first_write(conn: socket.socket, request: bytes) -> None:
            if request.startswith(b"POST") and not held:
                held.append(request)
            else:
                conn.sendall(at_node(request))

        async def use(address: str) -> None:
            async with kvasir.AsyncClient(address, timeout=60) as plain:
                old = asyncio.ensure_future(plain.put("overtaken", "old"))
                while not held:
                    await asyncio.sleep(0.01)
                await asyncio.wait([old], timeout=0.1)  # it has noticed the end of its connection, and pauses
                old.cancel()
                await plain.put("overtaken", "new")
                at_node(held[0])
                self.assertEqual(text_of(await plain.get("overtaken")), "new")
        with server(hold_first_write) as address:
            asyncio.run(use(address))

    def test_end_of_an_outage_is_not_taken_for_a_proxy(self) -> None:
        back = threading.Event()

        def silent_until_asked(conn: socket.socket, request: bytes) -> None:
            if b"/v1/ready" in request:
                back.set()
                conn.sendall(at_node(request))
            elif back.is_set():
                conn.sendall(b'HTTP/1.1 200 OK\r\nKvasir-Clock: 1\r\n\r\ndata: {"kind":"listed"}\n\n')
            else:
                conn.recv(1)
        with server(silent_until_asked) as address, contextlib.closing(kvasir.Client(address, timeout=1).watch()) as changes:
            self.assertEqual(next(changes).kind, "listed")


class Asyncio(unittest.TestCase):
    def test_mirror_refuses_to_be_read_after_a_fork(self) -> None:
        def refused(mirror: kvasir.AsyncMirror) -> bool:
            self.assertRaisesRegex(RuntimeError, "after a fork", mirror.get, "k")
            return True

        async def use() -> None:
            async with await async_db.mirror("async/") as mirror:
                self.assertTrue(in_child(lambda: refused(mirror))())
        asyncio.run(use())

    def test_several_event_loops(self) -> None:
        async def use() -> int:
            async with async_db, async_db.lock("async/job", 3600), async_db.mirror("async/") as mirror:
                self.assertIn("async/job", mirror)
                return await async_db.increment("async/runs")
        self.assertEqual([asyncio.run(use()), asyncio.run(use())], [1, 2])

    def test_cancelled_call_leaves_no_reply_for_the_next(self) -> None:
        async def use() -> None:
            async with async_db:
                for i in range(40):
                    await async_db.put("async/n", str(i))
                    other = asyncio.ensure_future(async_db.scan("async/").__anext__())
                    for _ in range(i % 8):
                        await asyncio.sleep(0)
                    other.cancel()
                    await asyncio.wait([other])
                    self.assertEqual(text_of(await async_db.get("async/n")), str(i))
        asyncio.run(use())

    def test_silent_endpoint_does_not_block_the_loop(self) -> None:
        async def use(address: str) -> None:
            waiting = asyncio.ensure_future(kvasir.AsyncClient(address, timeout=600).get("k"))
            async with async_db:
                await async_db.put("async/meanwhile", "v")
            self.assertFalse(waiting.done())
            waiting.cancel()
            with self.assertRaises(kvasir.Unavailable):
                await kvasir.AsyncClient(address, timeout=0.2).get("k")
        with socket.create_server(("127.0.0.1", 0)) as silent:
            asyncio.run(use(f"127.0.0.1:{silent.getsockname()[1]}"))
