"""redis-py and Celery in Sentinel mode. See `SentinelPrograms` in test_sentinel_clients.py."""

import itertools
import os
import signal
import sys
import threading

import redis
from celery import Celery
from kombu.exceptions import OperationalError

SENTINELS = os.environ["SENTINELS"].split(",")
PASSWORD = os.environ["PASSWORD"]

app = Celery(broker=";".join(f"sentinel://:{PASSWORD}@{address}" for address in SENTINELS))
app.conf.broker_transport_options = {"master_name": "mymaster", "sentinel_kwargs": {"retry": None}}
app.conf.broker_channel_error_retry = True
app.conf.worker_redirect_stdouts = False


@app.task(name="report")
def report(number):
    print(f"ok {number}", flush=True)


def produce(write):
    """Writes up to 50 times a second until SIGTERM."""
    stopped = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopped.set())
    for number in itertools.count():
        try:
            write(number)
            print(f"ok {number}", flush=True)
        except (redis.RedisError, OperationalError) as error:
            print(f"error {number} {error}", flush=True)
        if stopped.wait(0.02):
            return


if __name__ == "__main__":
    if sys.argv[1] == "celery":
        produce(report.delay)
    else:
        sentinel = redis.Sentinel([address.split(":") for address in SENTINELS], sentinel_kwargs={"retry": None})
        master = sentinel.master_for("mymaster", password=PASSWORD or None, socket_timeout=30)
        produce(lambda number: master.rpush("numbers", number))
