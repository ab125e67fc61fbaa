"""A backlog of Celery, RQ or Django channels: see queues_backlog.go."""
import asyncio
import os
import sys
from datetime import datetime, timezone

from redis import Redis

PROGRAM, ROLE, PORT = sys.argv[1:]
URL = f"redis://127.0.0.1:{PORT}/0"
JOBS = int(os.environ["JOBS"])
PAYLOAD = os.urandom(400).hex()
BATCH = 1000


def begins() -> None:
    print("job begins", flush=True)


def celery() -> int:
    from celery import Celery
    app = Celery(broker=URL)
    begins()
    if ROLE == "fill":
        app.send_task("note", [PAYLOAD])
        redis = Redis.from_url(URL)
        message = redis.rpop("celery")
        for _ in range(JOBS // BATCH):
            redis.lpush("celery", *[message] * BATCH)
    if ROLE == "empty":
        app.control.purge()
    return int(app.connection().default_channel.queue_declare("celery").message_count)


def rq() -> int:
    from rq import Queue
    from rq.scheduler import RQScheduler
    queue = Queue(connection=Redis.from_url(URL))
    begins()
    for _ in range(JOBS // BATCH if ROLE == "fill" else 0):
        with queue.connection.pipeline() as pipeline:
            jobs = [queue.create_job("jobs.note", [PAYLOAD]) for _ in range(BATCH)]
            for job in jobs:
                job.save(pipeline=pipeline)
            pipeline.zadd(queue.scheduled_job_registry.key, {job.id: datetime.now(timezone.utc).timestamp() - 5 for job in jobs})
            pipeline.execute()
    if ROLE == "due":
        scheduler = RQScheduler([queue], connection=queue.connection)
        scheduler.prepare_registries([queue.name])
        while queue.scheduled_job_registry.get_jobs_to_schedule():
            scheduler.enqueue_scheduled_jobs()
    if ROLE == "empty":
        queue.empty()
    return int(queue.count)


def channels() -> int:
    from channels_redis.core import RedisChannelLayer
    layer, redis = RedisChannelLayer([URL], expiry=3600), Redis.from_url(URL)
    run = asyncio.new_event_loop().run_until_complete
    begins()
    for _ in range(JOBS // BATCH if ROLE == "fill" else 0):
        redis.zadd("asgibacklog", {layer.serialize({"text": PAYLOAD}): datetime.now().timestamp() for _ in range(BATCH)})
    if ROLE == "empty":
        run(layer.flush())
    return int(redis.zcount("asgibacklog", "-inf", "+inf"))


print("job", {"celery": celery, "rq": rq, "channels": channels}[PROGRAM]())
