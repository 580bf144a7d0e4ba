"""Busy Sidekiq and Celery workers with default settings run every acknowledged job through rolling restarts."""

import itertools
import json
import shutil
from contextlib import ExitStack

import pytest
from celery import Celery

from support.sizes import full_only
from support.waiting import wait_until, wait_until_none_left
from test_programs import PROGRAMS, PYTHON, Workers

ROUNDS = 10


def enqueue_for_sidekiq(node, url, jobs):
    payloads = [{"class": "Note", "args": [job], "jid": f"{job:024x}", "queue": "default"} for job in jobs]
    node.client().lpush("queue:default", *map(json.dumps, payloads))


def enqueue_for_celery(node, url, jobs):
    with Celery(broker=url) as app, app.connection_for_write() as connection:
        for job in jobs:
            app.send_task("note", [job], connection=connection)


SIDEKIQ = pytest.param(
    ["sidekiq", "-r", PROGRAMS / "default_jobs.rb"],
    enqueue_for_sidekiq,
    2000,
    id="sidekiq",
    marks=pytest.mark.skipif(not shutil.which("sidekiq"), reason="sidekiq is not installed (Debian: ruby-sidekiq)"),
)
CELERY = pytest.param([*PYTHON, "celery", "-A", "default_jobs", "worker"], enqueue_for_celery, 200, id="celery")


@full_only
@pytest.mark.parametrize(("size", "shards"), [(3, 1), (5, 4)])
@pytest.mark.parametrize(("command", "enqueue", "batch"), [SIDEKIQ, CELERY])
def test_every_job_runs(make_cluster, bounded, tmp_path, size, shards, command, enqueue, batch):
    bounded(900)
    cluster = make_cluster(size, cluster__shards=shards).start()
    urls = ["redis://{}:{}/0".format(*address) for address in cluster.addresses()]
    files = [tmp_path / f"workers-{number}" / "done" for number in range(size)]
    with ExitStack() as stack:
        for url, file in zip(urls, files, strict=True):
            file.parent.mkdir()
            file.touch()
            workers = Workers(file.parent, url, *command)
            stack.callback(workers.end)
            workers.processes = [None]
            workers.keep_running()
        jobs = itertools.count()
        for node, url, file in list(zip(cluster.nodes, urls, files, strict=True)) * ROUNDS:
            before = file.stat().st_size

            def is_busy(node=node, url=url, file=file, before=before):
                if node.client().llen("celery") + node.client().llen("queue:default") < batch:
                    enqueue(node, url, itertools.islice(jobs, batch))
                return file.stat().st_size > before

            wait_until(is_busy, "the worker of that node runs jobs", 120)
            cluster.stop(node)
            cluster.restart(node)
            cluster.wait_until_caught_up()
        acknowledged = set(map(str, range(next(jobs))))
        print(len(acknowledged), "jobs")

        def missing():
            return len(acknowledged.difference(*(file.read_text().split() for file in files)))

        wait_until_none_left(missing, "another job runs", 30, interval=0.5)
