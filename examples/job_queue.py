"""A job queue on a stream. Each job runs at least once, even if its worker dies.

Usage:
    python examples/job_queue.py add JOB...
    python examples/job_queue.py work
"""

import argparse
import os
import uuid
from typing import Any

import redis

QUEUE = "example:jobs"
GROUP = "workers"
# A job that is unacknowledged for this long goes to another worker.
JOB_TIMEOUT_MS = 30_000


def add(client: redis.Redis, jobs: list[str]) -> None:
    """Adds all of the jobs, or none."""
    with client.pipeline() as transaction:
        for job in jobs:
            transaction.xadd(QUEUE, {"job": job})
        transaction.execute()
    print(f"added {len(jobs)} jobs")


def take(client: redis.Redis, worker: str) -> tuple[bytes, str] | None:
    """Returns the id and text of an abandoned job or else a new one, or None if the queue stays empty."""
    reply: Any = client.xreadgroup(GROUP, worker, {QUEUE: ">"}, count=1, block=250, claim_min_idle_time=JOB_TIMEOUT_MS)
    if not reply:
        return None
    [(_, [(job_id, fields, *_)])] = reply
    return job_id, fields[b"job"].decode()


def work(client: redis.Redis) -> None:
    """Runs jobs until the queue is empty."""
    try:
        client.xgroup_create(QUEUE, GROUP, id="0", mkstream=True)
    except redis.ResponseError as error:
        if not str(error).startswith("BUSYGROUP"):
            raise
    worker = uuid.uuid4().hex
    while taken := take(client, worker):
        job_id, job = taken
        # A crash before the acknowledgement repeats the job, so real work must be idempotent.
        print(f"ran {job}")
        client.xackdel(QUEUE, GROUP, job_id)


def main() -> None:
    parser = argparse.ArgumentParser(description="A job queue.")
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("add", help="add jobs").add_argument("jobs", nargs="+")
    commands.add_parser("work", help="run jobs until the queue is empty")
    arguments = parser.parse_args()

    client = redis.Redis.from_url(os.environ.get("REDIS_URL", "redis://localhost:6379"))
    if arguments.command == "add":
        add(client, arguments.jobs)
    else:
        work(client)


if __name__ == "__main__":
    main()
