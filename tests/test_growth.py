"""A cluster grows under applications with their default key names: their keys stay together, and the other data spreads."""

import functools
import itertools
import re
import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest
import redis
from dramatiq import Message
from dramatiq.brokers.redis import RedisBroker
from rq import Queue

from support.juicefs import create_file
from support.node import environment, run
from support.resizing import check_keys, fill
from support.sizes import FULL, full_only
from support.waiting import wait_until
from test_programs import PROGRAMS, PYTHON, Workers
from test_resize import has_shards, local_keys

KEYS = 2_000_000 if FULL else 50_000
JOBS = 200 if FULL else 20
"""Of each application: at least so many before the cluster grows, and so many afterwards."""
SECONDS = 900 if FULL else 120
TIMEOUTS = {} if FULL else {"cluster__election_ms": 3000, "cluster__patience_ms": 30_000}
"""The brief run has nine nodes of a debug build, beside other tests."""
JUICEFS_DATABASE = 1
SIDEKIQ_HOST = "worker"
"""The prefix of the keys in a Sidekiq process's heartbeat. It comes every five seconds, so a short sample can miss it."""
HARMLESS_ERRORS = {"errorstat_NOSCRIPT", "errorstat_ERR"}
MAY_FAIL = ("cmdstat_evalsha", "cmdstat_client")
"""Client libraries provoke these errors when they load scripts and probe for features."""
MONITORED = re.compile(r'\S+ \[\d+ (?!lua\])[^]]*\] "([^"]+)"(?: "([^"]*)")?')


def url_of(node):
    return "redis://{}:{}/0".format(*node.redis_address)


@contextmanager
def workers(node, folder, *command):
    running = Workers(folder, url_of(node), *command)
    try:
        running.keep_running()
        yield
        assert all(process.poll() is None for process in running.processes), running.logs()
    finally:
        running.end()


@contextmanager
def producer(node, folder, *command, **variables):
    """A program that enqueues a job for each line of its input."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    env = environment(PICCOLO_URL=url_of(node), **variables)
    with open(folder / "producer", "wb") as log, subprocess.Popen(command, env=env, stderr=log, **pipes) as process:

        def enqueue(job):
            print(job, file=process.stdin, flush=True)
            assert process.stdout.readline() == "ok\n"

        try:
            yield enqueue
        finally:
            process.kill()


# Each application yields a function that submits a job. A job that has run is in the set `done`.


@contextmanager
def bullmq(node, folder, modules):
    with producer(node, folder, "node", PROGRAMS / "bullmq_jobs.js", NODE_PATH=modules) as enqueue:
        yield enqueue


@contextmanager
def dramatiq(node, folder, _):
    broker = RedisBroker(url=url_of(node))
    with workers(node, folder, *PYTHON, "dramatiq", "dramatiq_jobs", "--processes", "1", "--threads", "2"):
        yield lambda job: broker.enqueue(Message("default", "note", (job,), {}, {}))


@contextmanager
def rq(node, folder, _):
    queue = Queue("default", connection=redis.Redis.from_url(url_of(node)))
    options = ("--url", url_of(node), "--worker-class", "rq.worker.SimpleWorker")
    with workers(node, folder, *PYTHON, "rq.cli", "worker", *options):
        yield lambda job: queue.enqueue("jobs.note", job)


@contextmanager
def sidekiq(node, folder, _):
    program, command = PROGRAMS / "sidekiq_jobs.rb", ["env", f"DYNO={SIDEKIQ_HOST}", "sidekiq"]
    with (
        workers(node, folder, *command, "--concurrency", "2", "-q", "critical", "-q", "default", "-r", program),
        producer(node, folder, "ruby", program) as enqueue,
    ):
        yield enqueue


@contextmanager
def juicefs(node, *_):
    with node.connect(60) as connection, node.connect(60) as marks:
        connection.call("SELECT", JUICEFS_DATABASE)

        def create(job):
            number = int(job.rpartition(":")[2])
            create_file(connection, directory=number % 8, inode=8 + number)
            marks.call("SADD", "done", job)

        yield create


APPLICATIONS = [bullmq, dramatiq, rq, sidekiq, juicefs]


def cross_shard_commands(cluster):
    return sum(node.client().info("stats")["cross_shard_commands"] for node in cluster.nodes)


def count_requests(monitor, node):
    """The commands with keys that the application on this node has sent. A script counts once, as in the metric."""
    with node.connect() as connection:
        keyed = {info[0].decode() for info in connection.call("COMMAND") if info[3] or "movablekeys" in info[2]}
        connection.call("ECHO", "end")
    count = 0
    while not (line := monitor.reply()).lower().endswith('"echo" "end"'):
        if sent := MONITORED.match(line):
            count += sent[1].lower() in keyed and sent[2] != "done"
    return count


@full_only
@pytest.mark.skipif(not shutil.which("sidekiq"), reason="sidekiq is not installed (Debian: ruby-sidekiq)")
@pytest.mark.heavy
def test_applications_stay_in_one_shard_while_three_nodes_grow_to_nine(make_cluster, tool, tmp_path, bounded):
    bounded(4 * SECONDS)
    modules = tool("PICCOLO_NODE_MODULES")
    cluster = make_cluster(3, **TIMEOUTS).start()
    first = cluster.nodes[0]
    homes = dict(zip(APPLICATIONS, itertools.cycle(cluster.nodes.copy())))
    submitted = {application: [] for application in APPLICATIONS}
    fill(first, KEYS)

    def start(application, phase):
        folder = tmp_path / "logs" / f"{application.__name__}-{phase}"
        folder.mkdir(parents=True)
        return application(homes[application], folder, modules)

    def has_run(jobs):
        return all(first.client().smismember("done", jobs))

    def run_jobs(application, submit, count):
        jobs = submitted[application]
        for _ in range(count):
            jobs.append(f"{application.__name__}:{len(jobs)}")
            submit(jobs[-1])
        wait_until(lambda: has_run(jobs[-count:]), f"the jobs up to {jobs[-1]} have run", SECONDS, interval=0.2)

    def keep_busy(application):
        with start(application, "growing") as submit:
            while not grown.wait(0.1):
                run_jobs(application, submit, 5)

    def are_busy():
        return any(thread.done() for thread in threads) or min(map(len, submitted.values())) > JOBS

    grown = threading.Event()
    with ThreadPoolExecutor(len(APPLICATIONS)) as pool, ExitStack() as stack:
        threads = [pool.submit(keep_busy, application) for application in APPLICATIONS]
        for thread in threads:
            stack.callback(thread.result)
        stack.callback(grown.set)
        wait_until(are_busy, "all applications are at work", SECONDS, interval=0.1)
        for _ in range(6):
            cluster.add().spawn()
        cluster.wait_until_ok(SECONDS)
        address = "{}:{}".format(*first.redis_address)
        resize = functools.partial(run, "shard", "resize", 3, "--address", address, cwd=tmp_path, timeout=SECONDS)
        wait_until(lambda: f'"{SIDEKIQ_HOST}:' in resize("--dry-run", "--json").stdout, "the plan has a heartbeat", SECONDS, 0.5)
        resized = resize()
        assert resized.returncode == 0, resized.stderr
        print(resized.stdout)
        cluster.wait_for(has_shards(3), "it has three shards")
        cluster.wait_until_balanced()

    local = {}
    for application in APPLICATIONS:
        with homes[application].connect(60) as monitor:
            monitor.call("MONITOR")
            before = cross_shard_commands(cluster)
            with start(application, "alone") as submit:
                run_jobs(application, submit, JOBS)
            spanning, requests = cross_shard_commands(cluster) - before, count_requests(monitor, homes[application])
        print(f"{application.__name__}: {spanning} of {requests} commands span shards")
        assert requests >= JOBS
        local[application.__name__] = 1 - spanning / requests

    errors = {name for node in cluster.nodes for name in node.client().info("errorstats")}
    assert errors <= HARMLESS_ERRORS
    for node in cluster.nodes:
        calls = node.client().info("commandstats").items()
        failed = [name for name, it in calls if it["failed_calls"] + it["rejected_calls"] and not name.startswith(MAY_FAIL)]
        assert not failed
    for log in tmp_path.glob("logs/*/*"):
        assert not re.search(r"Error|ERR|Traceback", log.read_text()), log.read_text()[-3000:]
    assert all(map(has_run, submitted.values()))
    files = first.client(db=JUICEFS_DATABASE)
    assert int(files.get("totalInodes")) == sum(files.hlen(f"d{it}") for it in range(8)) == len(submitted[juicefs])
    check_keys(first, KEYS)

    fullest = max(map(local_keys, cluster.nodes)) / (first.client().dbsize() + files.dbsize())
    status = cluster.status()
    largest = max(it["data_bytes"] for it in status["nodes"]) / sum(it["data_bytes"] for it in status["shards"])
    print(f"the fullest node holds {fullest:.3f} of the keys and {largest:.3f} of the bytes")
    assert max(fullest, largest) <= 0.45
    assert min(local.values()) >= 0.95, local
