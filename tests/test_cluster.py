"""Several nodes as one store: founding, joining, requests through any node, and what operators do with it."""

import itertools
import json
import select
import shutil

import pytest

from support.cluster import leader_name, shard_of, voters
from support.node import ROOT, free_port, run
from support.resp import Closed, ReplyError, command
from support.waiting import wait_until

SMALL = {"storage__snapshot_every": "1MiB", "storage__segment_size": "1MiB"}


@pytest.fixture
def piccolo(tmp_path):
    """Runs a command of the binary against a node of a cluster."""

    def ask(cluster, node, *words, timeout=60):
        return run(*words, "--address", "%s:%d" % cluster.client_address(node), cwd=tmp_path, timeout=timeout)

    return ask


def node_ids(cluster):
    return {node.info()["cluster_id"] for node in cluster.nodes}


def answer_of(node, *words):
    """None while there is none."""
    try:
        with node.connect() as connection:
            return connection.call(*words)
    except (Closed, OSError, ReplyError):
        return None


# Founding and joining.


@pytest.mark.quick
def test_three_terminals(make_node, tmp_path):
    # The same command three times, in one folder: the first founds and serves at once, the others join by themselves.
    peer, client = free_port(count=3), free_port(count=3)
    settings = {
        "node__data_dir": str(tmp_path / "shared"),
        "discovery__bind_port": peer,
        "discovery__hosts": [f"127.0.0.1:{peer}"],
        "redis__bind_port": client,
    }
    first = make_node(**settings).start()
    assert first.connect().call("SET", "key", "value") == "OK"
    second = make_node(**settings).start()
    assert second.connect().call("GET", "key") == b"value"
    third = make_node(**settings).start()
    assert third.connect().call("INCR", "counter") == 1
    nodes = [first, second, third]

    def three_voters():
        with third.connect() as connection:
            status = json.loads(connection.call("PICCOLO", "STATUS"))
        return all(len(shard["voters"]) == 3 and not shard["learners"] for shard in status["shards"])

    wait_until(three_voters, "every shard has three voters", 30)
    for node in nodes:
        wait_until(lambda: node.info()["cluster_state"] == "ok", "every node says ok")
    assert len({node.info()["cluster_id"] for node in nodes}) == 1
    # Now that there are three, any one of them may go.
    first.kill()
    wait_until(lambda: answer_of(second, "SET", "key", "other") == "OK", "the other two go on", 20)
    assert third.connect().call("GET", "key") == b"other"


@pytest.mark.parametrize("order", [(0, 1, 2), (2, 1, 0), (1, 0, 2)])
def test_founders_start_in_any_order_and_late(make_cluster, order):
    cluster = make_cluster(3)
    first, second, last = (cluster.nodes[number] for number in order)
    for node in (first, second):
        node.spawn()
        node.bound("redis")
    missing = cluster.peer_address(order[2])
    for node in (first, second):
        # Two of three found nothing, however long they wait; a client learns who is missing.
        def told():
            with node.connect() as connection:
                with pytest.raises(ReplyError, match=r"^CLUSTERDOWN \S") as refusal:
                    connection.call("SET", "key", "value")
            return str(refusal.value).count(missing) and "waiting for" in str(refusal.value)

        wait_until(told, f"it tells that {missing} is missing")
        assert node.info()["cluster_state"] == "forming"
    last.spawn()
    cluster.wait_until_ok()
    assert len(node_ids(cluster)) == 1
    assert last.connect().call("SET", "key", "value") == "OK"
    assert first.connect().call("GET", "key") == b"value"


def test_host_lists_that_differ_are_refused_on_both_sides(make_cluster):
    cluster = make_cluster(2)
    one, other = cluster.nodes
    only_here = f"127.0.0.1:{free_port()}"
    one.settings["discovery.hosts"] = [*one.settings["discovery.hosts"], only_here]
    for node in cluster.nodes:
        node.spawn()
        node.bound("redis")
    for node in cluster.nodes:

        def told():
            with node.connect() as connection:
                try:
                    connection.call("GET", "key")
                except ReplyError as refusal:
                    return "differs" in str(refusal) and only_here in str(refusal)
            raise AssertionError("it serves")

        wait_until(told, "it names the host that is on one list alone")
    other.kill()
    other.settings["discovery.hosts"] = one.settings["discovery.hosts"]
    one.kill()
    for node in cluster.nodes:
        node.settings["discovery.hosts"] = [cluster.peer_address(0), cluster.peer_address(1)]
        cluster.restart(node)
    cluster.wait_until_ok()


def test_a_node_that_is_not_listed_only_joins(make_cluster):
    cluster = make_cluster(2, founders=1)
    founder, joiner = cluster.nodes
    joiner.spawn()
    joiner.bound("redis")
    assert joiner.info()["cluster_state"] == "forming"
    founder.start()
    cluster.wait_until_ok()
    assert len(node_ids(cluster)) == 1


# Requests through any node.


@pytest.mark.quick
def test_any_node_serves_any_key(make_cluster):
    cluster = make_cluster(3, cluster__shards=8).start()
    connections = [node.connect() for node in cluster.nodes]
    for number in range(300):
        assert connections[number % 3].call("SET", f"key:{number}", number) == "OK"
        assert connections[(number + 1) % 3].call("GET", f"key:{number}") == str(number).encode()
    names = [f"key:{number}" for number in range(300)]
    for connection in connections:
        assert connection.call("MGET", *names) == [str(number).encode() for number in range(300)]
        assert connection.call("DBSIZE") == 300
        assert connection.call("EXISTS", *names, "none") == 300
    assert connections[0].call("DEL", *names[:100]) == 100
    assert connections[1].call("DBSIZE") == 200
    spread = lambda status: {leader_name(status, shard) for shard in range(8)} == {"n1", "n2", "n3"}
    cluster.wait_for(spread, "leaders are spread")


def test_commands_of_a_connection_keep_their_order(make_cluster):
    cluster = make_cluster(3, cluster__shards=4).start()
    for node in cluster.nodes:
        with node.connect() as connection:
            name = cluster.name(node)
            batch = range(1, 1001)
            three = lambda n: command("INCR", name) + command("SET", f"{name}:{n}", n) + command("GET", name)
            connection.send(b"".join(map(three, batch)))
            for number in batch:
                assert connection.reply() == number
                assert connection.reply() == "OK"
                assert connection.reply() == str(number).encode()


def test_a_long_read_costs_a_node_nothing_that_it_leads(make_cluster):
    cluster = make_cluster(3).without_syncs().start()
    leader = cluster.leader()
    follower = cluster.others(leader)[0]
    term = lambda: shard_of(cluster.status(follower), 0)["term"]
    with leader.connect() as connection:
        # The longest strings that LCS takes.
        connection.call("SET", "{k}a", "ab" * 5500)
        connection.call("SET", "{k}b", "ba" * 5500)
        began = leader.cpu_seconds()
        connection.call("LCS", "{k}a", "{k}b", "LEN")
        once = max(leader.cpu_seconds() - began, 0.01)
    # Longer than it takes until others are elected, or until a silent peer is given up.
    times = int(3 / once) + 1
    # A slow disk can silence a node while it bootstraps.
    losses = lambda: leader.log_text(last=1000).count("lost a peer")
    before, lost_before = term(), losses()
    for node in (leader, follower):
        with node.connect(timeout=120) as reader, leader.connect(timeout=120) as other:
            reader.send(command("LCS", "{k}a", "{k}b", "LEN") * times)
            for _ in range(10):
                assert other.call("GET", "{k}a") == b"ab" * 5500
            assert not select.select([reader.socket], [], [], 0)[0], "others read meanwhile"
            # A write takes its turn after the reads, and is not lost.
            assert other.call("INCR", "counter") > 0
            assert [reader.reply() for _ in range(times)] == [10999] * times
    assert term() == before, "nobody else was elected"
    assert losses() == lost_before


def test_scan_gives_every_key_once_at_least(make_cluster):
    cluster = make_cluster(3, cluster__shards=16).start()
    count = 3000
    with cluster.nodes[0].connect() as connection:
        connection.send(b"".join(command("SET", f"there:{n}", n) for n in range(count)))
        assert all(connection.reply() == "OK" for _ in range(count))
    expected = {f"there:{n}".encode() for n in range(count)}
    for node in cluster.nodes:
        with node.connect() as connection, cluster.nodes[0].connect() as other:
            found, cursor = [], b"0"
            for step in itertools.count():
                cursor, keys = connection.call("SCAN", cursor, "COUNT", 50)
                found += keys
                # Others come and go meanwhile.
                other.call("SET", f"passing:{step}", "x")
                other.call("DEL", f"passing:{step - 1}")
                if cursor == b"0":
                    break
            assert expected <= set(found)
            other.call("DEL", f"passing:{step}")


def test_a_cluster_keeps_what_it_has_over_a_restart_of_all(make_cluster):
    cluster = make_cluster(3, cluster__shards=4, **SMALL).start()
    with cluster.nodes[0].connect() as connection:
        connection.send(b"".join(command("SET", f"key:{n}", "x" * 500) for n in range(8000)))
        assert all(connection.reply() == "OK" for _ in range(8000))
    before = node_ids(cluster)
    for node in cluster.nodes:
        cluster.stop(node)
    for node in reversed(cluster.nodes):
        cluster.restart(node)
    cluster.wait_until_ok()
    assert node_ids(cluster) == before
    for node in cluster.nodes:
        with node.connect() as connection:
            assert connection.call("DBSIZE") == 8000
            assert connection.call("GET", "key:7999") == b"x" * 500


def started(status, name):
    return next(node["incarnation"] for node in status["nodes"] if node["name"] == name)


def test_a_folder_that_is_put_back_from_an_older_copy_is_kept_out(make_cluster, tmp_path):
    cluster = make_cluster(3).start()
    copied, behind, ahead = cluster.nodes
    folder = copied.settings["node.data_dir"]
    cluster.stop(copied)
    shutil.copytree(folder, tmp_path / "copy")
    cluster.restart(copied)
    cluster.wait_until_ok()
    cluster.wait_for(lambda status: started(status, "n1") == 2, "its start is noted", node=behind)
    # From here on only these two have what is written.
    behind.kill()
    wait_until(lambda: answer_of(ahead, "SET", "key", "value") == "OK", "it is taken", 20)
    cluster.stop(copied)
    ahead.kill()
    shutil.rmtree(folder)
    shutil.copytree(tmp_path / "copy", folder)
    copied.spawn()
    behind.spawn()
    behind.wait_for_text("old copy")
    wait_until(lambda: "n1 runs on an older copy" in str(cluster.status(behind)), "it warns")
    assert copied.wait() == 4 and "old copy" in copied.log_text()
    assert copied.spawn().wait() == 4 and "old copy" in copied.log_text()
    with behind.connect() as connection, pytest.raises(ReplyError, match="^CLUSTERDOWN"):
        connection.call("GET", "key")
    ahead.spawn()
    wait_until(lambda: answer_of(behind, "GET", "key") == b"value", "it is there", 30)


@pytest.mark.quick
def test_without_a_majority_only_old_data_is_read(make_cluster):
    cluster = make_cluster(3).start()
    assert cluster.nodes[0].connect().call("SET", "key", "value") == "OK"
    left = cluster.nodes[0]
    wait_until(lambda: left.read_local("GET", "key") == b"value", "its replica has the key")
    for node in cluster.others(left):
        node.kill()

    def refused():
        with left.connect() as connection:
            for words in (("GET", "key"), ("SET", "key", "other")):
                try:
                    connection.call(*words)
                    return False
                except ReplyError as refusal:
                    # What was sent while it still believed to lead may have an unknown outcome.
                    if not str(refusal).startswith(("CLUSTERDOWN ", "TRYAGAIN ")):
                        return False
        return True

    wait_until(refused, "it refuses", 20)
    cluster.wait_for(lambda status: status["cluster"]["state"] == "no_quorum", "it says so", node=left)
    with left.connect() as connection:
        assert connection.call("READONLY") == "OK"
        assert connection.call("GET", "key") == b"value"
    for node in cluster.others(left):
        cluster.restart(node)
    cluster.wait_until_ok()
    assert left.connect().call("GET", "key") in (b"value", b"other")


# Operators.


def assert_done(cluster, holds):
    """The node that confirmed an operation shows its result at once; the others hear of it later."""
    assert any(holds(cluster.status(node)) for node in cluster.nodes)
    for node in cluster.nodes:
        cluster.wait_for(holds, f"{cluster.name(node)} has heard of it", node=node)


@pytest.mark.quick
def test_status_is_told_by_any_node(make_cluster, piccolo):
    cluster = make_cluster(3, cluster__shards=4).start()

    def settled_status(node):
        """A shard has no term while its leadership is transferred, which can follow a status that looks balanced."""
        status = json.loads(piccolo(cluster, node, "status", "--json").stdout)
        leaders = {each["leader_name"] if each["term"] else None for each in status["shards"]}
        return status if leaders == {"n1", "n2", "n3"} else None

    for node in cluster.nodes:
        status = wait_until(lambda: settled_status(node), "every node leads a shard, and every shard has a leader", 30)
        shown = piccolo(cluster, node, "status")
        assert shown.returncode == 0, shown.stderr
        assert ": ok" in shown.stdout.splitlines()[0]
        for words in ("n1", "n2", "n3", cluster.peer_address(0), "shard", "voters"):
            assert words in shown.stdout, shown.stdout
        assert [shard["shard"] for shard in status["shards"]] == [0, 1, 2, 3]
        for shard in status["shards"]:
            assert voters(shard, status) == ["n1", "n2", "n3"]
            assert shard["term"] >= 1 and shard["commit"] >= 1
        assert all(each["alive"] and each["memory_bytes"] > 0 and each["disk_total_bytes"] > 0 for each in status["nodes"])
        assert sum(each["shards_led"] for each in status["nodes"]) == 4
    info = cluster.nodes[0].info()
    assert (info["cluster_state"], info["shards"]) == ("ok", "4")
    cluster.nodes[2].kill()
    cluster.wait_for(lambda status: status["cluster"]["state"] == "degraded", "the missing node is noticed", node=cluster.nodes[0])
    assert piccolo(cluster, cluster.nodes[0], "status").returncode == 3


def test_a_node_is_drained_and_undrained(make_cluster, piccolo):
    cluster = make_cluster(3, cluster__shards=4).start().wait_until_balanced()
    asked = piccolo(cluster, cluster.nodes[0], "node", "drain", "n2")
    assert asked.returncode == 0, asked.stderr

    def is_drained(status):
        state = next(node for node in status["nodes"] if node["name"] == "n2")["state"]
        return state == "draining" and all(leader_name(status, shard) != "n2" for shard in range(4))

    assert_done(cluster, is_drained)
    cluster.wait_until_led()
    asked = piccolo(cluster, cluster.nodes[1], "node", "undrain", "n2", "--json")
    assert asked.returncode == 0 and json.loads(asked.stdout)["done"] is True
    cluster.wait_for(lambda status: any(leader_name(status, shard) == "n2" for shard in range(4)), "it leads again")
    asked = piccolo(cluster, cluster.nodes[0], "node", "drain", "nobody")
    assert asked.returncode == 1 and "nobody" in asked.stderr


def test_a_shard_is_led_and_moved_where_it_is_wanted(make_cluster, piccolo):
    cluster = make_cluster(4, founders=3, cluster__shards=2).start()
    # The balancer first moves a replica to n4, and would undo a move that leaves a node without one.
    status = cluster.wait_until_balanced().status()
    of_other = voters(shard_of(status, 0), status)
    of_shard = sorted(voters(shard_of(status, 1), status), key=lambda name: name not in of_other)
    for name in of_shard:
        asked = piccolo(cluster, cluster.nodes[0], "shard", "lead", "1", name)
        assert asked.returncode == 0, asked.stderr
        # If that node now leads both shards, the balancer takes one from it.
        cluster.wait_until_balanced()
    to = next(name for name in ("n1", "n2", "n3", "n4") if name not in of_shard)
    asked = piccolo(cluster, cluster.nodes[0], "shard", "move", "1", of_shard[0], to)
    assert asked.returncode == 0, asked.stderr
    assert_done(cluster, lambda status: voters(shard_of(status, 1), status) == sorted([to, *of_shard[1:]]))
    assert piccolo(cluster, cluster.nodes[0], "shard", "lead", "7", "n1").returncode == 1


@pytest.mark.quick
def test_a_node_is_removed_and_told_so_when_it_returns(make_cluster, piccolo):
    cluster = make_cluster(4, founders=3, cluster__shards=2).start().wait_until_balanced()
    assert cluster.nodes[0].connect().call("SET", "key", "value") == "OK"
    gone = cluster.nodes[3]
    gone.kill()
    cluster.wait_until_led()
    asked = piccolo(cluster, cluster.nodes[0], "node", "remove", "n4", timeout=90)
    assert asked.returncode == 0, asked.stderr
    cluster.wait_for(lambda status: "n4" not in [node["name"] for node in status["nodes"]], "it is gone", node=cluster.nodes[1])
    cluster.wait_until_balanced()
    gone.spawn()
    assert gone.wait(30) == 4
    assert "RestartPreventExitStatus=2 4\n" in (ROOT / "deploy/piccolo.service").read_text()
    assert "removed" in gone.log_text()
    # One that is there is told at once.
    leaving = cluster.nodes[2]
    asked = piccolo(cluster, cluster.nodes[0], "node", "remove", "n3", timeout=90)
    assert asked.returncode == 1 and "left with one voter" in asked.stderr
    asked = piccolo(cluster, cluster.nodes[0], "node", "remove", "n3", "--single-copy", timeout=90)
    assert asked.returncode == 0, asked.stderr
    wait_until(lambda: not leaving.is_running, "it stops", 30)
    assert "removed" in leaving.log_text()
    assert cluster.nodes[0].connect().call("GET", "key") == b"value"
