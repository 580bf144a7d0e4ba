"""Ports: a taken one is passed over, and the same command may be started many times."""

import signal
import socket

import pytest

from support.node import free_port, options, run


def occupy(port):
    listener = socket.socket()
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    listener.bind(("127.0.0.1", port))
    listener.listen(1)
    return listener


def test_a_taken_client_port_is_passed_over(make_node):
    first = free_port(count=3)
    with occupy(first), occupy(first + 1):
        node = make_node(redis__bind_port=first).start()
        assert node.redis_address == ("127.0.0.1", first + 2)
        warnings = [event["message"] for event in node.log() if event["level"] in ("WARN", "ERROR")]
        assert warnings == [f"port {first} is taken by another program; using port {first + 2}"]
        assert node.connect().call("PING") == "PONG"
        assert node.info()["redis_address"] == f"127.0.0.1:{first + 2}"


def test_three_nodes_with_the_same_settings_start_without_an_error(make_node, tmp_path):
    peer, client, http = (free_port(count=3) for _ in range(3))
    settings = {
        "node__data_dir": str(tmp_path / "shared"),
        "discovery__hosts": [f"127.0.0.1:{peer}"],
        "discovery__bind_port": peer,
        "redis__bind_port": client,
        "http__bind_port": http,
    }
    nodes = [make_node(**settings).start() for _ in range(3)]
    assert nodes[0].client().set("city", "Oslo") and nodes[2].client().get("city") == "Oslo"
    assert (nodes[2].redis_address[1], nodes[2].bound("http")[1]) == (client + 2, http + 2)
    assert [event for node in nodes for event in node.log() if event["level"] == "ERROR"] == []


def test_a_taken_peer_port_is_passed_over_and_names_the_folder(make_node):
    first = free_port(count=2)
    with occupy(first):
        node = make_node(discovery__bind_port=first, discovery__hosts=[f"127.0.0.1:{first + 1}"]).start()
        assert node.peer_address == ("127.0.0.1", first + 1)
        assert node.data.name == f"node-{first + 1}" and node.data.is_dir()
        assert node.info()["peer_address"] == f"127.0.0.1:{first + 1}"


def test_a_node_does_not_come_up_without_its_data_because_its_port_is_taken(make_node):
    node = make_node().start()
    port = node.peer_address[1]
    node.connect().call("SET", "a", "1")
    node.stop()
    with occupy(port):
        result = run(*options(node.settings), cwd=node.data.parent)
        assert result.returncode == 1, result.stderr
        assert f"port {port} is taken" in result.stderr and str(node.data) in result.stderr
    assert node.start().connect().call("GET", "a") == b"1"


@pytest.mark.parametrize("ended", [signal.SIGTERM, signal.SIGKILL])
def test_who_is_started_again_at_once_waits_for_the_one_before(make_node, ended):
    before = make_node().start()
    connection = before.connect(timeout=20)
    # The system takes a while to clear that away, and the port stays taken as long.
    for key in range(4):
        assert connection.call("SET", f"large:{key}", bytes(50 << 20)) == "OK"
    before.signal(signal.SIGHUP)
    assert connection.call("PING") == "PONG", "a terminal that is closed ends no node"
    before.signal(ended)
    again = make_node(**{key.replace(".", "__"): value for key, value in before.settings.items()}).start()
    assert again.connect().call("DBSIZE") == 4
    assert again.info()["peer_address"] == f"127.0.0.1:{before.settings['discovery.bind_port']}"


def test_a_port_that_is_released_during_the_start_is_used(node):
    node.client().set("key", "value")
    port = node.settings["discovery.bind_port"]
    node.kill()
    with socket.create_server(("127.0.0.1", port)):
        node.spawn().wait_for_text("is taken by another program")
    node.wait_until_ready()
    assert node.client().get("key") == "value"


def test_port_zero_takes_any(make_node):
    node = make_node(discovery__bind_port=0).spawn()
    assert node.peer_address[1] != 0 and node.redis_address[1] != 0


def test_when_no_port_is_left_the_node_says_so(make_node, tmp_path):
    with occupy(65535):
        result = run(*options({"redis.bind_port": 65535, "discovery.bind_port": 0}), cwd=tmp_path)
    assert result.returncode == 1, result.stderr
    assert "65535" in result.stderr and "redis.bind_port" in result.stderr


def test_the_same_command_three_times_in_one_folder(make_node, tmp_path):
    peer, client = free_port(count=3), free_port(count=3)
    settings = {
        "node__data_dir": str(tmp_path / "shared"),
        "discovery__bind_port": peer,
        "discovery__hosts": [f"127.0.0.1:{peer}"],
        "redis__bind_port": client,
    }
    first = make_node(**settings).start()
    others = [make_node(**settings).spawn() for _ in range(2)]
    nodes = [first, *others]
    assert sorted(node.peer_address[1] for node in nodes) == [peer, peer + 1, peer + 2]
    assert sorted(node.redis_address[1] for node in nodes) == [client, client + 1, client + 2]
    assert sorted(path.name for path in (tmp_path / "shared").iterdir()) == [f"node-{peer + i}" for i in range(3)]
    ids = {node.info()["node_id"] for node in nodes}
    assert len(ids) == 3
