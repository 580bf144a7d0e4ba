"""Debian's Predis, phpredis and redigo carry on in each of their modes when the leader or their own node is killed."""

import shutil
import subprocess
from pathlib import Path

import pytest

from support.failover import KEYS, PORTS, VICTIMS, Failover
from support.node import environment
from support.programs import PROGRAMS, Programs, require_php
from support.sizes import FULL

PHP = {"predis": ("require 'Predis/Autoloader.php';", "php-predis"), "phpredis": ("new Redis();", "php-redis")}
GOPATH = Path("/usr/share/gocode")
GO_LIBRARIES = ["gomodule/redigo", "FZambia/sentinel", "mna/redisc"]


@pytest.fixture(scope="module", params=[*PHP, *["redigo"] * FULL])
def client(request, tmp_path_factory):
    """The command that runs a library's program."""
    if request.param in PHP:
        require_php(*PHP[request.param])
        return ["php", PROGRAMS / "failover_client.php", request.param]
    if not shutil.which("go") or not all((GOPATH / "src/github.com" / it).is_dir() for it in GO_LIBRARIES):
        packages = ", ".join(f"golang-github-{it.lower().replace('/', '-')}-dev" for it in GO_LIBRARIES)
        pytest.skip(f"redigo is not installed (Debian: golang-go, {packages})")
    directory = tmp_path_factory.mktemp("go")
    env = environment(GO111MODULE="off", GOPATH=str(GOPATH), GOCACHE=str(directory / "cache"))
    subprocess.run(["go", "build", PROGRAMS / "failover_client.go"], cwd=directory, env=env, check=True)
    return [directory / "failover_client"]


@pytest.fixture
def failover(make_cluster, mode):
    return Failover(make_cluster, mode)


@pytest.fixture
def programs(client, failover, tmp_path):
    with Programs(failover.cluster, tmp_path) as programs:
        programs.start("producer", *client, failover.mode, str(KEYS), *["{}:{}".format(*it) for it in failover.seeds()])
        programs.wait_for_streak(KEYS)
        yield programs


@pytest.mark.parametrize("victim", VICTIMS)
@pytest.mark.parametrize("mode", PORTS)
def test_a_library_carries_on(failover, programs, victim):
    failover.kill(victim, programs.node_that_serves("rpush"))
    programs.wait_for_streak(KEYS)
    assert programs.numbers("producer") <= failover.stored()


@pytest.mark.parametrize("mode", ["cluster"])
def test_a_library_carries_on_when_a_killed_leader_returns(failover, programs):
    """phpredis reconnects to a node that it has given up on only after it reloads the whole slot map."""
    leader = failover.cluster.leader()
    leader.kill()
    programs.wait_for_streak(KEYS)
    failover.cluster.restart(leader)
    failover.cluster.wait_until_ok()
    failover.make_leader(leader)
    failover.wait_until_discoverable()
    programs.wait_for_streak(3 * KEYS)
    assert programs.numbers("producer") <= failover.stored()


@pytest.mark.parametrize("shards", [1, 3])
def test_phpredis_outlives_a_restart_of_every_node(make_cluster, tmp_path, shards):
    """It starts while a node is down, so it meets a primary that it does not know, and then ones that it gave up on."""
    require_php(*PHP["phpredis"])
    failover = Failover(make_cluster, "cluster", cluster__shards=shards)
    cluster, seeds = failover.cluster, ["{}:{}".format(*it) for it in failover.seeds()]
    with Programs(cluster, tmp_path) as programs:
        for node in cluster.nodes:
            failover.make_leader(node)
            node.kill()
            cluster.wait_until_led()
            if not programs.processes:
                programs.start(
                    "producer", "php", PROGRAMS / "failover_client.php", "phpredis", "cluster", str(KEYS), *seeds
                )
            programs.wait_for_streak(KEYS)
            cluster.restart(node)
            cluster.wait_until_ok()
            failover.make_leader(node)
            programs.wait_for_streak(3 * KEYS)
        assert programs.numbers("producer") <= failover.stored()
