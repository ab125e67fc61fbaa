"""A producer or worker of Celery, RQ or Django channels: see queues.go."""
import asyncio
import os
import sys
from typing import Callable

PROGRAM, ROLE, PORT = sys.argv[1:]
URL = f"redis://127.0.0.1:{PORT}/0"
Enqueue = Callable[[int], object]


def note(number: int) -> None:
    os.write(1, b"job %d\n" % number)


def celery() -> Enqueue:
    from celery import Celery
    app = Celery(broker=URL)
    task = app.task(note, name="note", acks_late=True)
    if ROLE == "work":
        sys.exit(app.worker_main(["--quiet", "worker", "--pool=solo", f"--hostname={os.getpid()}"]))
    return task.delay


def rq() -> Enqueue:
    from redis import Redis
    from rq import Queue, SimpleWorker
    queue = Queue(connection=Redis.from_url(URL))
    if ROLE == "work":
        sys.exit(SimpleWorker([queue], connection=queue.connection).work(logging_level="ERROR"))
    return lambda number: queue.enqueue("jobs.note", number)


def channels() -> Enqueue:
    from channels_redis.core import RedisChannelLayer
    layer = RedisChannelLayer([URL], capacity=1_000_000, expiry=3600)
    run = asyncio.new_event_loop().run_until_complete
    while ROLE == "work":
        note(run(layer.receive("jobs"))["number"])
    return lambda number: run(layer.send("jobs", {"number": number}))


if __name__ == "__main__":
    enqueue = {"celery": celery, "rq": rq, "channels": channels}[PROGRAM]()
    for line in sys.stdin:
        enqueue(int(line))
        note(int(line))
