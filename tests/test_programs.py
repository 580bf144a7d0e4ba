"""Programs that people run on Redis, unmodified, on a cluster of three with its defaults, each through a node that does not lead."""

import os
import subprocess
import sys
import threading
from pathlib import Path

import pytest
import redis
from kombu.exceptions import OperationalError
from redis.backoff import ConstantBackoff
from redis.retry import Retry

from support.errors import is_outage
from support.node import environment
from support.waiting import wait_until

JOBS = 1000
WORKERS = 2
PROGRAMS = Path(__file__).parent / "programs"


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
                        [sys.executable, *self.command],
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
    """Starts workers with these words after `python`; they end with the test."""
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


def follower(cluster):
    """The URL of a node that does not lead."""
    node = cluster.others(cluster.leader())[0]
    return "redis://{}:{}/0".format(*cluster.client_address(node))


def patient(url):
    """A client that connects again for a while."""
    return redis.Redis.from_url(url, retry=Retry(ConstantBackoff(0.1), 100))


def run_jobs(cluster, url, workers, enqueue):
    """Enqueues all jobs and kills the leader on the way; every job that was taken must run."""
    acknowledged = []
    leader = cluster.leader()
    for job in range(JOBS):
        if job == JOBS // 2:
            leader.kill()
        try:
            enqueue(job)
        except (redis.ResponseError, OperationalError) as refused:
            # Not taken, or nobody knows: either way the program was told.
            assert is_outage(refused.__cause__ or refused), refused
        else:
            acknowledged.append(str(job))
    assert len(acknowledged) > JOBS - 20
    client = patient(url)

    def missing():
        workers.keep_running()
        return set(acknowledged) - {job.decode() for job in client.smembers("done")}

    try:
        wait_until(lambda: not missing(), "every job has run", 120, interval=0.2)
    except AssertionError as error:
        raise AssertionError(f"{error}\nmissing: {sorted(missing())[:20]}\n{workers.logs()}") from None


def test_rq_runs_every_job_while_a_leader_dies(cluster, make_workers):
    from rq import Queue

    url = follower(cluster)
    queue = Queue("default", connection=patient(url))
    workers = make_workers(url, "-m", "rq.cli", "worker", "--url", url, "--worker-class", "rq.worker.SimpleWorker")
    run_jobs(cluster, url, workers, lambda job: queue.enqueue("jobs.note", str(job)))


def test_celery_runs_every_job_while_a_leader_dies(cluster, make_workers, monkeypatch):
    url = follower(cluster)
    monkeypatch.setenv("PICCOLO_URL", url)
    monkeypatch.syspath_prepend(PROGRAMS)
    import jobs

    workers = make_workers(url, "-m", "celery", "-A", "jobs", "worker", "--pool", "solo", "--loglevel", "INFO")
    run_jobs(cluster, url, workers, lambda job: jobs.app.send_task("note", [str(job)], retry=False))


def test_bullmq_runs_every_job_while_a_leader_dies(cluster, tool, tmp_path):
    modules = tool("PICCOLO_NODE_MODULES")
    leader = cluster.leader()
    host, port = cluster.client_address(cluster.others(leader)[0])
    with open(tmp_path / "errors", "wb") as errors:
        program = subprocess.Popen(
            ["node", PROGRAMS / "bullmq.js", host, str(port), str(JOBS)],
            env=environment(NODE_PATH=modules),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=errors,
            text=True,
        )
        try:
            assert program.stdout.readline() == "half\n", (tmp_path / "errors").read_text()
            leader.kill()
            said, _ = program.communicate(timeout=150)
        finally:
            program.kill()
    taken, done = said.splitlines()
    assert int(taken.removeprefix("taken ")) > JOBS - 20
    assert done == "done"


def test_django_caches(cluster):
    from django.conf import settings

    settings.configure(CACHES={"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": follower(cluster)}})
    from django.core.cache import cache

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
