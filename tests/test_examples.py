"""The programs in examples/, run as a user would on three nodes."""

import re
import shlex
import sys
from contextlib import ExitStack
from subprocess import PIPE, STDOUT, Popen

import pytest

from support.node import ROOT, environment
from support.waiting import SECONDS, wait_until

pytestmark = pytest.mark.quick


@pytest.fixture
def nodes(shared_cluster):
    return shared_cluster(3).nodes


@pytest.fixture
def start():
    """Starts Python with those arguments, for a node. What still runs at the end of the test is killed."""
    with ExitStack() as stack:

        def start(node, *arguments):
            env = environment(REDIS_URL="redis://{}:{}".format(*node.redis_address))
            command = [sys.executable, *arguments]
            process = Popen(command, cwd=ROOT, env=env, stdout=PIPE, stderr=STDOUT, text=True)
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        yield start


def lines(process):
    output, _ = process.communicate(timeout=SECONDS)
    assert process.returncode == 0, output
    return output.splitlines()


def test_each_example_prints_what_the_manual_shows(nodes, start):
    page = (ROOT / "docs/examples.md").read_text()
    shown = [
        (shlex.split(call), output) for call, output in re.findall(r"^\$ python (.*)\n([^$`]*)", page, re.MULTILINE)
    ]
    assert {ROOT / arguments[0] for arguments, _ in shown} == set((ROOT / "examples").glob("*.py"))
    for number, (arguments, output) in enumerate(shown):
        assert lines(start(nodes[number % 3], *arguments)) == output.splitlines()


def test_workers_share_the_jobs_and_take_over_only_abandoned_ones(nodes, start):
    jobs = [f"job-{number}" for number in range(20)]
    lines(start(nodes[0], "examples/job_queue.py", "add", "in-progress", *jobs))
    client, queue = nodes[0].client(), "example:jobs"
    client.xgroup_create(queue, "workers", id="0")
    client.xreadgroup("workers", "busy", {queue: ">"}, count=2)
    (in_progress, _), (abandoned, _) = client.xrange(queue, count=2)
    client.xclaim(queue, "workers", "dead", 0, [abandoned], idle=30_000)

    workers = [start(node, "examples/job_queue.py", "work") for node in nodes[1:]]
    assert sorted(line for worker in workers for line in lines(worker)) == sorted(f"ran {job}" for job in jobs)
    assert [job_id for job_id, _ in client.xrange(queue)] == [in_progress]
    assert client.xpending(queue, "workers")["pending"] == 1


def test_the_lock_waits_for_its_holder_and_continues_the_tokens(nodes, start):
    client, lock, token = nodes[0].client(), "{example:report}:lock", "{example:report}:token"
    client.mset({lock: "another holder", token: 41})
    client.config_resetstat()

    def attempts():
        return client.info("commandstats").get("cmdstat_evalsha", {}).get("calls", 0)

    waiter = start(nodes[0], "examples/lock.py")
    wait_until(lambda: attempts() >= 3, "the example has tried repeatedly")
    assert client.mget(lock, token) == ["another holder", "41"]

    client.delete(lock)
    assert lines(waiter)[:2] == ["token 43 writes: True", "token 42 writes: False"]
    assert not client.exists(lock)


def test_a_search_sees_a_write_through_another_node(nodes, start):
    search = "examples/search.py", "river @year:[1890 +inf]"
    assert lines(start(nodes[0], *search)) == ["1899 Heart of Darkness"]
    book = {"title": "The Wind in the Willows", "summary": "A mole moves to the river.", "year": 1908, "tags": []}
    nodes[1].client().json().set("example:book:5", "$", book)
    assert lines(start(nodes[2], *search)) == ["1899 Heart of Darkness", "1908 The Wind in the Willows"]
