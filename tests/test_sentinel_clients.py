"""Client libraries and job queues in Sentinel mode carry on when the node that they are connected to fails.

For a kill they discover on the client port. For a partition they use the Sentinel port, with a password for data only.
"""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from support.node import environment
from support.sizes import FULL
from support.waiting import wait_until

PROGRAMS = Path(__file__).parent / "programs"
PYTHON = [sys.executable, PROGRAMS / "sentinel_client.py"]
FAULTS = ["partition", "kill"]
SECONDS = 90


class Programs:
    """Runs programs/sentinel_client.*, and never restarts one.

    They read SENTINELS and PASSWORD, and print `ok NUMBER` or `error NUMBER TEXT` for each write or job.
    """

    def __init__(self, cluster, directory):
        self.cluster, self.directory, self.processes = cluster, directory, {}

    def start(self, name, *command, **env):
        # The node that is going to fail is asked first.
        leader = self.cluster.leader()
        listener = "sentinel" if self.cluster.hosts else "redis"
        sentinels = ",".join("{}:{}".format(*node.bound(listener)) for node in [leader, *self.cluster.others(leader)])
        env = environment(SENTINELS=sentinels, PASSWORD=leader.password or "", PYTHONPATH=str(PROGRAMS), **env)
        with open(self.directory / name, "wb") as log:
            self.processes[name] = subprocess.Popen(
                command, cwd=self.directory, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def numbers(self, name, pattern=r"^ok (\d+)\n"):
        assert self.processes[name].poll() is None, f"the {name} has exited"
        return {int(number) for number in re.findall(pattern, (self.directory / name).read_text(), re.MULTILINE)}

    def wait_for_progress(self, name):
        """Waits for numbers that the producer has not sent yet."""
        sent = max(self.numbers("producer", r"^(?:ok|error) (\d+)"), default=0) + 5
        wait_until(lambda: sum(it > sent for it in self.numbers(name)) >= 10, f"the {name} proceeds", SECONDS, 0.1)

    def fail_node_that_serves(self, command):
        def serves(node):
            with node.connect() as connection:
                return f" cmd={command} ".encode() in connection.call("CLIENT", "LIST")

        cluster = self.cluster
        node = wait_until(lambda: next(filter(serves, cluster.nodes), None), f"a node serves {command}")
        if cluster.hosts:
            cluster.hosts.partition([cluster.number(node)], [cluster.number(other) for other in cluster.others(node)])
        else:
            node.kill()
        return node


@pytest.fixture
def programs(fault, make_cluster, network_of, tmp_path):
    options = {"hosts": network_of(3), "redis__sentinel_port": 26379} if fault == "partition" else {}
    programs = Programs(make_cluster(3, **options).start(), tmp_path)
    yield programs
    for name, process in programs.processes.items():
        process.kill()
        process.wait()
        print(f"--- the {name} printed\n{(tmp_path / name).read_text()[-4000:]}")


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("library", ["redis-py", "ioredis", "predis", *["ioredis5"] * FULL])
def test_a_library_carries_on(programs, library, fault, tool):
    if library == "redis-py":
        programs.start("producer", *PYTHON, library)
    elif library == "predis":
        if not shutil.which("php") or subprocess.call(["php", "-r", "require 'Predis/Autoloader.php';"]):
            pytest.skip("Predis is not installed (Debian: php-cli, php-predis)")
        programs.start("producer", "php", PROGRAMS / "sentinel_client.php")
    else:
        modules = tool("PICCOLO_NODE_MODULES")
        programs.start("producer", "node", PROGRAMS / "sentinel_client.js", library, NODE_PATH=modules)
    programs.wait_for_progress("producer")
    failed = programs.fail_node_that_serves("rpush")
    programs.wait_for_progress("producer")

    acknowledged = programs.numbers("producer")
    refused = programs.numbers("producer", r"^error (\d+) .*(?:nothing was|not executed)")
    with programs.cluster.leader(among=programs.cluster.others(failed)).connect() as connection:
        stored = [int(number) for number in connection.call("LRANGE", "numbers", 0, -1)]
    assert acknowledged <= set(stored)
    # ioredis and Predis resend what a killed node did not answer. A partitioned node answers everything that it ran.
    if fault == "partition" or library == "redis-py":
        assert refused.isdisjoint(stored)
        assert len(stored) == len(set(stored))


@pytest.mark.parametrize("fault", FAULTS if FULL else FAULTS[:1])
@pytest.mark.parametrize("queue", ["celery", "sidekiq"])
def test_a_job_queue_carries_on(programs, queue):
    if queue == "celery":
        programs.start("worker", sys.executable, "-m", "celery", "-A", "sentinel_client", "worker", "--pool", "solo")
        programs.start("producer", *PYTHON, queue)
    elif shutil.which("sidekiq"):
        programs.start("worker", "sidekiq", "--concurrency", "2", "--require", PROGRAMS / "sentinel_client.rb")
        programs.start("producer", "ruby", PROGRAMS / "sentinel_client.rb")
    else:
        pytest.skip("sidekiq is not installed (Debian: ruby-sidekiq)")
    programs.wait_for_progress("worker")
    programs.fail_node_that_serves("brpop")
    programs.wait_for_progress("worker")
