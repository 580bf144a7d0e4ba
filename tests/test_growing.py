"""Job queues with their default key names run beside independent keys while a cluster grows from 3 nodes to 9 with 3 shards."""

import itertools
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
import redis

from support.node import environment
from support.resizing import fill
from support.sizes import FULL
from support.waiting import wait_until
from test_families import create_file, families
from test_programs import PROGRAMS, PYTHON, import_program, make_workers  # noqa: F401
from test_resize import has_shards

KEYS = 2_000_000 if FULL else 50_000
JOBS = 30


class Applications:
    """Each one is a function that runs some jobs to their end. They use the same node, and mark their jobs in one set."""

    def __init__(self, node, stack, make_workers, import_program, modules):  # noqa: F811
        from rq import Queue

        self.node, self.modules, self.numbers = node, modules, itertools.count(2)
        url = "redis://{}:{}/0".format(*node.redis_address)
        self.client = redis.Redis.from_url(url)
        make_workers(url, *PYTHON, "rq.cli", "worker", "--url", url, "--worker-class", "rq.worker.SimpleWorker")
        make_workers(url, *PYTHON, "dramatiq", "dramatiq_jobs", "--processes", "1", "--threads", "2")
        program = PROGRAMS / "sidekiq_jobs.rb"
        workers = make_workers(url, "sidekiq", "--concurrency", "2", "-q", "critical", "-q", "default", "-r", program)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        self.producer = stack.enter_context(subprocess.Popen(["ruby", program], env=workers.environment, **pipes))
        queue, actor = Queue("default", connection=self.client), import_program("dramatiq_jobs", url).note
        self.all = {
            "rq": lambda: self.run_jobs(lambda job: queue.enqueue("jobs.note", job)),
            "dramatiq": lambda: self.run_jobs(actor.send),
            "sidekiq": lambda: self.run_jobs(self.enqueue_in_ruby),
            "bullmq": self.run_bullmq,
            "juicefs": self.create_files,
        }

    def run_jobs(self, enqueue):
        jobs = [f"job {next(self.numbers)}" for _ in range(JOBS)]
        for job in jobs:
            enqueue(job)
        wait_until(lambda: all(self.client.smismember("done", jobs)), "the jobs have run", 120, interval=0.2)

    def enqueue_in_ruby(self, job):
        print(job, file=self.producer.stdin, flush=True)
        assert self.producer.stdout.readline() == "ok\n"

    def run_bullmq(self):
        words = ["node", PROGRAMS / "bullmq.js", *map(str, self.node.redis_address), str(JOBS)]
        options = {"env": environment(NODE_PATH=self.modules), "capture_output": True, "timeout": 150}
        ended = subprocess.run(words, check=False, **options)
        assert ended.stdout.splitlines()[1:] == [b"taken %d" % JOBS, b"done"], ended

    def create_files(self):
        with self.node.connect(timeout=60) as connection:
            for _ in range(JOBS):
                create_file(connection, next(self.numbers))

    def spanning_share(self, name):
        """Runs one application. Returns its transactions across shards per job."""
        before = self.node.client().info("everything")["cross_shard_transactions"]
        self.all[name]()
        return (self.node.client().info("everything")["cross_shard_transactions"] - before) / JOBS


@pytest.mark.skipif(not shutil.which("sidekiq"), reason="sidekiq is not installed (Debian: ruby-sidekiq)")
def test_applications_stay_in_one_shard_each_while_the_data_spreads(make_cluster, make_workers, import_program, tool):  # noqa: F811
    cluster = make_cluster(3).start()
    node = cluster.nodes[0]
    fill(node, KEYS)
    with ExitStack() as stack:
        applications = Applications(node, stack, make_workers, import_program, tool("PICCOLO_NODE_MODULES"))
        for run in applications.all.values():
            run()
        for _ in range(6):
            cluster.add().start()
        cluster.wait_until_ok()

        def resize():
            with node.connect(timeout=60) as connection:
                wait_until(lambda: b'"accepted":true' in connection.call("PICCOLO", "SHARD", "RESIZE", 3), "it starts")
            cluster.wait_for(has_shards(3), "the resize ends", 900)

        resizing = stack.enter_context(ThreadPoolExecutor()).submit(resize)
        for run in itertools.takewhile(lambda _: not resizing.done(), itertools.cycle(applications.all.values())):
            run()
        resizing.result()
        shares = {name: applications.spanning_share(name) for name in applications.all}
    cluster.wait_until_balanced()
    status = cluster.status()
    total = sum(shard["data_bytes"] for shard in status["shards"])
    fullest = max(it["data_bytes"] for it in status["nodes"]) / total
    print(f"\ntransactions across shards per job: {shares}; fullest node: {fullest:.2f}; {list(families(node))}")
    # A job takes at least three requests, so this is 5 % of them at most.
    assert max(shares.values()) <= 0.15, shares
    assert fullest <= 0.45
