"""Client libraries and job queues in Sentinel mode carry on when the node that they are connected to fails.

For a kill they discover on the client port. For a partition they use the Sentinel port, with a password for data only.
"""

import shutil
import sys

import pytest

from support.programs import PROGRAMS, Programs, require_php
from support.sizes import FULL

PYTHON = [sys.executable, PROGRAMS / "sentinel_client.py"]
FAULTS = ["partition", "kill"]


class SentinelPrograms(Programs):
    """Runs programs/sentinel_client.*, which read SENTINELS and PASSWORD."""

    def start(self, name, *command, **env):
        # The node that is going to fail is asked first.
        leader = self.cluster.leader()
        listener = "sentinel" if self.cluster.hosts else "redis"
        sentinels = ",".join("{}:{}".format(*node.bound(listener)) for node in [leader, *self.cluster.others(leader)])
        env |= {"SENTINELS": sentinels, "PASSWORD": leader.password or "", "PYTHONPATH": str(PROGRAMS)}
        super().start(name, *command, **env)

    def fail_node_that_serves(self, command):
        cluster, node = self.cluster, self.node_that_serves(command)
        if cluster.hosts:
            cluster.hosts.partition([cluster.number(node)], [cluster.number(other) for other in cluster.others(node)])
        else:
            node.kill()
        return node


@pytest.fixture
def programs(fault, make_cluster, network_of, tmp_path):
    options = {"hosts": network_of(3), "redis__sentinel_port": 26379} if fault == "partition" else {}
    with SentinelPrograms(make_cluster(3, **options).start(), tmp_path) as programs:
        yield programs


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("library", ["redis-py", "ioredis", "predis", *["ioredis5"] * FULL])
def test_a_library_carries_on(programs, library, fault, tool):
    if library == "redis-py":
        programs.start("producer", *PYTHON, library)
    elif library == "predis":
        require_php("require 'Predis/Autoloader.php';", "php-predis")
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
