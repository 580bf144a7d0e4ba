"""Fixtures, a bound on each test, and results in the form that `cargo xtask test` reads."""

import faulthandler
import gc
import os
import resource
import signal
from contextlib import closing

import pytest

from support import disk, network
from support.certificates import Authority
from support.cluster import Cluster
from support.importing import Follower
from support.machine import Machine, Unavailable
from support.manifests import Engine
from support.node import Node, binary
from support.redis_server import REFERENCE_SERVERS, RedisServer
from support.releases import variable_of
from support.shared_clusters import SharedClusters
from support.standalone import Server
from support.waiting import wait_until

TEST_SECONDS = 240 + 2 * float(os.environ.get("PICCOLO_CHAOS_SECONDS", "0"))
"""No test takes longer; one that hangs fails and says where."""


def pytest_configure():
    faulthandler.enable()
    # With the default, collections take a fifth of the time of the tests that build large replies.
    gc.set_threshold(20_000)
    # A thousand connections to a node are a thousand files here.
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))


@pytest.fixture(autouse=True)
def bounded():
    """Call it with a number of seconds to set another bound."""

    def expired(*_):
        raise TimeoutError(f"the test took longer than its bound, by default {TEST_SECONDS} s")

    signal.signal(signal.SIGALRM, expired)
    signal.alarm(int(TEST_SECONDS))
    yield signal.alarm
    signal.alarm(0)


@pytest.fixture
def make_node(tmp_path):
    """Makes nodes that are not started yet; whatever still runs at the end of the test is killed by its pid."""
    nodes = []

    def make(**settings):
        node = Node(tmp_path / f"node{len(nodes) + 1}", **settings)
        nodes.append(node)
        return node

    yield make
    for number, node in enumerate(nodes, 1):
        node.kill()
        if node.process is not None:
            print(f"--- the log of node {number} ends with")
            print(node.log_text())


@pytest.fixture
def node(make_node):
    """A node that serves."""
    return make_node().start()


@pytest.fixture
def serve(tmp_path):
    """Starts a node like redis-server, in the test's directory."""
    servers = []

    def start(*words, program=None, waits=True):
        servers.append(Server([program or binary(), *words], tmp_path, tmp_path / f"output{len(servers)}"))
        if waits:
            wait_until(servers[-1].is_ready, "the node is ready")
        return servers[-1]

    yield start
    for server in servers:
        server.process.kill()
        server.process.wait()


@pytest.fixture
def ca(tmp_path):
    """A certificate authority of the test's own."""
    return Authority(tmp_path / "ca")


@pytest.fixture
def network_of():
    """Makes networks of that many hosts; the test is skipped by name where there can be none."""
    networks = []

    def make(hosts):
        if reason := network.missing():
            pytest.skip(reason)
        networks.append(network.Network(hosts))
        return networks[-1]

    yield make
    for made in reversed(networks):
        made.close()


@pytest.fixture
def make_machine(tmp_path, network_of):
    machines = []

    def make(*arguments):
        try:
            machines.append(Machine(tmp_path / f"machine{len(machines)}", *arguments))
        except Unavailable as reason:
            pytest.skip(f"no overlay of the root file system: {reason}")
        return machines[-1]

    yield make
    for machine in machines:
        machine.close()


@pytest.fixture
def make_engine(tmp_path, network_of, make_machine):
    return lambda containers: Engine(tmp_path, network_of(containers), make_machine)


@pytest.fixture
def small_disk(tmp_path):
    """Makes a disk of that many MiB; the test is skipped by name where there can be none."""
    disks = []

    def make(mib):
        if reason := disk.missing():
            pytest.skip(reason)
        disks.append(disk.SmallDisk(tmp_path / f"disk{len(disks) + 1}", mib))
        return disks[-1]

    yield make
    for made in disks:
        made.close()


@pytest.fixture
def make_cluster(network_of, small_disk, make_node):
    """Makes clusters that are not started yet. Their nodes end before their networks and disks do."""
    return lambda *args, **settings: Cluster(make_node, *args, **settings)


@pytest.fixture(scope="module")
def module_clusters(tmp_path_factory):
    with closing(SharedClusters(tmp_path_factory)) as clusters:
        yield clusters


@pytest.fixture
def shared_cluster(module_clusters):
    """Gives a running cluster without keys, scripts or clients. The test must change nothing else."""
    yield module_clusters.get
    module_clusters.print_logs()


@pytest.fixture
def make_redis(tool, tmp_path):
    """Starts real ones; `version` is a key of `REFERENCE_SERVERS`, or `modules` for Redis 8.8 with those."""
    servers = []

    def make(*options, version="redis-7.0"):
        program = tool("PICCOLO_ORACLE_MODULES" if version == "modules" else REFERENCE_SERVERS[version])
        servers.append(RedisServer(program, tmp_path / f"redis{len(servers) + 1}", *options))
        return servers[-1]

    yield make
    for server in servers:
        server.kill()


@pytest.fixture
def follow(tmp_path):
    """Starts `piccolo import --follow`."""
    followers = []

    def start(source, nodes, *options):
        followers.append(Follower(tmp_path / f"follower{len(followers)}.log", source, nodes, *options))
        return followers[-1]

    yield start
    for follower in followers:
        follower.kill()
        print(follower.output())


@pytest.fixture
def tool():
    """The path of a program of Redis; the test is skipped by name where it is not there."""

    def find(variable):
        path = os.environ.get(variable)
        if not path:
            pytest.skip(f"{variable} is not set: the program is not to be had here")
        return path

    return find


@pytest.fixture
def released(tool):
    """The binary of the release of a format; the test is skipped by name where it is not built."""
    return lambda release: tool(variable_of(release))


results = {}


def why_it_failed(report):
    """The last line of its own that a failure came through, and what it said, in one line."""
    crash = getattr(report.longrepr, "reprcrash", None)
    if crash is None:
        return str(report.longrepr).strip().rpartition("\n")[2]
    message = " ".join(crash.message.split())
    return f"{os.path.basename(crash.path)}:{crash.lineno}: {message[:500]}"


def pytest_runtest_logreport(report):
    if report.failed:
        results[report.nodeid] = ("FAILED", why_it_failed(report))
    elif report.skipped:
        reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else str(report.longrepr)
        results.setdefault(report.nodeid, ("SKIPPED", reason.removeprefix("Skipped: ")))
    elif report.when == "call":
        results.setdefault(report.nodeid, ("PASSED", ""))


def pytest_terminal_summary(terminalreporter):
    terminalreporter.ensure_newline()
    for name, (result, reason) in results.items():
        name = name.removeprefix("tests/")
        terminalreporter.write_line(f"{result} tests/{name}" + (f": {reason}" if reason else ""))
