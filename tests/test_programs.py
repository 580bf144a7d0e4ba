"""Programs that people run on Redis, unmodified and with their default key names, each through a node that does not lead.

Job queues and caches run on three nodes with one shard, and on five nodes with 16 shards.
"""

import importlib
import os
import random
import shutil
import subprocess
import sys
import threading
from pathlib import Path

import pytest
import redis
from kombu.exceptions import OperationalError
from redis._parsers import BaseParser
from redis.backoff import ConstantBackoff
from redis.crc import key_slot
from redis.retry import Retry

from support.errors import is_outage
from support.node import environment
from support.sizes import FULL
from support.waiting import wait_until_none_left
from test_families import succeed

WORKERS = 2
PROGRAMS = Path(__file__).parent / "programs"
PYTHON = [sys.executable, "-m"]
SHARDED = pytest.mark.parametrize("deployment", [(5, 16)], ids=["16_shards"], indirect=True)
DJANGO_REDIS = "django_redis.cache.RedisCache"


class Workers:
    """Processes that are started again when they end, as a supervisor does."""

    def __init__(self, folder, url, *command):
        self.folder, self.command = folder, command
        self.environment = environment(PICCOLO_URL=url, PYTHONPATH=str(PROGRAMS))
        self.processes = [None] * WORKERS
        self.starts = 0

    def keep_running(self):
        for number, process in enumerate(self.processes):
            if process is None or process.poll() is not None:
                self.starts += 1
                with open(self.folder / f"worker-{self.starts}", "wb") as log:
                    self.processes[number] = subprocess.Popen(
                        self.command,
                        cwd=self.folder,
                        env=self.environment,
                        stdin=subprocess.DEVNULL,
                        stdout=log,
                        stderr=log,
                        start_new_session=True,
                    )

    def end(self):
        for process in filter(None, self.processes):
            # Workers have processes of their own.
            try:
                os.killpg(process.pid, 9)
            except ProcessLookupError:
                pass
            process.wait()

    def logs(self):
        return "\n".join(path.read_text(errors="replace")[-3000:] for path in sorted(self.folder.glob("worker-*")))


@pytest.fixture
def make_workers(tmp_path):
    """Starts workers with this command; they end with the test."""
    started = []

    def make(url, *command):
        workers = Workers(tmp_path, url, *command)
        started.append(workers)
        workers.keep_running()
        return workers

    yield make
    for workers in started:
        workers.end()


@pytest.fixture
def cluster(make_cluster):
    return make_cluster(3).start()


class Deployment:
    """A running cluster, and the number of jobs to run on it."""

    def __init__(self, cluster, shards):
        self.cluster, self.shards = cluster, shards
        self.jobs = 1000 if FULL else 200 if shards == 1 else 60

    def aim_at(self, key):
        """Chooses the leader of the key's shard as the node to kill, and returns the URL of another one."""
        self.victim = self.cluster.leader(key_slot(key.encode()) * self.shards // 16384)
        self.address = self.cluster.client_address(self.cluster.others(self.victim)[0])
        return "redis://{}:{}/0".format(*self.address)


@pytest.fixture(params=[(3, 1), (5, 16)], ids=["1_shard", "16_shards"])
def deployment(request, make_cluster):
    nodes, shards = request.param
    cluster = make_cluster(nodes, cluster__shards=shards).start()
    if shards > 1:
        # These tests are about requests that span shards, which the cluster would soon end by itself.
        succeed(cluster.nodes[0], "family", "add", "--spread", "bull:", "dramatiq:", "rq:", "queues", "processes")
    return Deployment(cluster, shards)


@pytest.fixture
def import_program(monkeypatch):
    """Imports a module of programs/ for the node at that URL."""

    def load(name, url):
        monkeypatch.setenv("PICCOLO_URL", url)
        monkeypatch.syspath_prepend(PROGRAMS)
        for imported in ["jobs", name]:
            sys.modules.pop(imported, None)
        return importlib.import_module(name)

    return load


def patient(url):
    """A client that connects again for a while."""
    return redis.Redis.from_url(url, retry=Retry(ConstantBackoff(0.1), 100))


def run_jobs(deployment, url, workers, enqueue):
    """Enqueues all jobs and kills the leader on the way; every job that was taken must run."""
    acknowledged = []
    for job in range(deployment.jobs):
        if job == deployment.jobs // 2:
            deployment.victim.kill()
        try:
            enqueue(job)
        except (redis.ResponseError, OperationalError) as refused:
            # Not taken, or nobody knows: either way the program was told.
            assert is_outage(refused.__cause__ or refused), refused
        else:
            acknowledged.append(str(job))
    assert len(acknowledged) > deployment.jobs - 20
    client = patient(url)

    def missing():
        workers.keep_running()
        return set(acknowledged) - {job.decode() for job in client.smembers("done")}

    try:
        wait_until_none_left(lambda: len(missing()), "another job runs", 120, interval=0.2)
    except AssertionError as error:
        raise AssertionError(f"{error}\nmissing: {sorted(missing())[:20]}\n{workers.logs()}") from None


def test_rq_runs_every_job_while_a_leader_dies(deployment, make_workers):
    from rq import Queue

    url = deployment.aim_at("rq:queue:default")
    queue = Queue("default", connection=patient(url))
    workers = make_workers(url, *PYTHON, "rq.cli", "worker", "--url", url, "--worker-class", "rq.worker.SimpleWorker")
    run_jobs(deployment, url, workers, lambda job: queue.enqueue("jobs.note", str(job)))


@pytest.mark.quick
def test_celery_runs_every_job_while_a_leader_dies(deployment, make_workers, import_program):
    url = deployment.aim_at("celery")
    app = import_program("jobs", url).app
    workers = make_workers(url, *PYTHON, "celery", "-A", "jobs", "worker", "--pool", "solo", "--loglevel", "INFO")
    run_jobs(deployment, url, workers, lambda job: app.send_task("note", [str(job)], retry=False))


@SHARDED
@pytest.mark.heavy
def test_dramatiq_runs_every_job_while_a_leader_dies(deployment, make_workers, import_program):
    url = deployment.aim_at("dramatiq:default")
    actor = import_program("dramatiq_jobs", url).note
    workers = make_workers(url, *PYTHON, "dramatiq", "dramatiq_jobs", "--processes", "1", "--threads", "2")
    run_jobs(deployment, url, workers, lambda job: actor.send(str(job)))


@SHARDED
@pytest.mark.skipif(not shutil.which("sidekiq"), reason="sidekiq is not installed (Debian: ruby-sidekiq)")
def test_sidekiq_runs_every_job_while_a_leader_dies(deployment, make_workers):
    url, program = deployment.aim_at("queue:default"), PROGRAMS / "sidekiq_jobs.rb"
    workers = make_workers(url, "sidekiq", "--concurrency", "2", "-q", "critical", "-q", "default", "-r", program)
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(["ruby", program], env=workers.environment, **pipes) as producer:

        def enqueue(job):
            print(job, file=producer.stdin, flush=True)
            if (outcome := producer.stdout.readline()) != "ok\n":
                raise BaseParser.parse_error(outcome)

        run_jobs(deployment, url, workers, enqueue)


@pytest.mark.heavy
def test_bullmq_runs_every_job_while_a_leader_dies(deployment, tool, tmp_path):
    modules = tool("PICCOLO_NODE_MODULES")
    deployment.aim_at("bull:jobs:wait")
    host, port = deployment.address
    with open(tmp_path / "errors", "wb") as errors:
        program = subprocess.Popen(
            ["node", PROGRAMS / "bullmq.js", host, str(port), str(deployment.jobs)],
            env=environment(NODE_PATH=modules),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=errors,
            text=True,
        )
        try:
            assert program.stdout.readline() == "half\n", (tmp_path / "errors").read_text()
            deployment.victim.kill()
            said, _ = program.communicate(timeout=150)
        finally:
            program.kill()
    taken, done = said.splitlines()
    assert int(taken.removeprefix("taken ")) > deployment.jobs - 20
    assert done == "done"


def django_cache(backend, url):
    from django.conf import settings
    from django.utils.module_loading import import_string

    if not settings.configured:
        settings.configure()
    return import_string(backend)(url, {})


@SHARDED
def test_django_caches_keep_their_values_while_a_leader_dies(deployment):
    keys, model, rng = [f"key:{number}" for number in range(30)], {}, random.Random(1)
    url = deployment.aim_at(":1:key:0")
    # Both backends pickle into the same keys.
    caches = [django_cache(backend, url) for backend in ["django.core.cache.backends.redis.RedisCache", DJANGO_REDIS]]

    def repeated(operation, *arguments):
        """Each operation here is idempotent."""
        for _ in range(10):
            try:
                return operation(*arguments)
            except redis.ResponseError as refused:
                assert is_outage(refused), refused
        raise AssertionError("the cluster does not recover")

    for number in range(deployment.jobs):
        if number == deployment.jobs // 2:
            deployment.victim.kill()
        cache, some = rng.choice(caches), rng.sample(keys, 5)
        match number % 4:
            case 0:
                values = {key: [key, number] for key in some}
                repeated(cache.set_many, values)
                model |= values
            case 1:
                repeated(cache.delete_many, some)
                model = {key: value for key, value in model.items() if key not in some}
            case 2:
                assert repeated(cache.get_or_set, some[0], number) == model.setdefault(some[0], number)
            case 3:
                assert repeated(cache.get_many, keys) == model


def test_django_caches(deployment):
    cache = django_cache(DJANGO_REDIS, deployment.aim_at(":1:a"))
    assert cache.get("a") is None
    cache.set("a", {"b": [1, 2.5, None]}, timeout=60)
    assert cache.get("a") == {"b": [1, 2.5, None]}
    assert 0 < cache.ttl("a") <= 60
    assert cache.add("a", 1) is False
    assert cache.get_or_set("c", lambda: 3) == 3
    assert cache.incr("c") == 4
    cache.set_many({"d": 1, "e": 2})
    assert cache.get_many(["d", "e", "f"]) == {"d": 1, "e": 2}
    assert sorted(cache.keys("*")) == ["a", "c", "d", "e"]
    assert cache.delete_pattern("[de]") == 2
    cache.persist("a")
    assert cache.ttl("a") is None
    with cache.lock("job", timeout=5):
        assert cache.lock("job", timeout=5, blocking_timeout=0.05).acquire() is False
    cache.clear()
    assert cache.get("a") is None


@pytest.mark.quick
def test_a_lock_has_one_holder_at_a_time(cluster):
    clients, rounds = 6, 20
    holders, failures = [], []

    def contend(number):
        client = cluster.nodes[number % 3].client()
        try:
            for _ in range(rounds):
                with client.lock("lock", timeout=30, sleep=0.01):
                    holders.append(number)
                    assert holders == [number], f"it has several holders: {holders}"
                    holders.remove(number)
        except Exception as failure:  # noqa: BLE001
            failures.append(failure)

    threads = [threading.Thread(target=contend, args=[number]) for number in range(clients)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert not failures
