"""Administrative commands and failed logins in the log."""

import json
import time

import pytest

from support.node import free_port
from support.resp import Connection, command
from support.waiting import wait_until


def events(node, message):
    return [event for event in node.log() if event["message"] == message]


def pipeline(connection, lines):
    connection.send(b"".join(command(*line.split(" ")) for line in lines))
    return [connection.reply() for _ in lines]


def test_actions_and_failed_logins_have_user_and_address_and_no_secret(make_node):
    node = make_node(node__name="n1").start()
    with node.connect() as connection:
        address = "{}:{}".format(*connection.socket.getsockname())
        script = """ACL SETUSER ops on >hunter2 ~* +@all; AUTH ops hunter3; HELLO 2 AUTH eve hunter2; AUTH ops hunter2;
            SET a b; CONFIG SET timeout 900 requirepass hunter2; CONFIG SET requirepas hunter2; PICCOLO NODE UNDRAIN n1;
            INFO; CONFIG GET port; CLIENT LIST; SLOWLOG GET; PICCOLO STATUS; KEYS *; FLUSHALL; MULTI; FLUSHDB; EXEC"""
        pipeline(connection, [line.strip() for line in script.split(";")])
        connection.send(command("ACL", "SETUSER", "app on >hunter2"))
        connection.reply()
    node.stop()
    actions, logins = events(node, "admin command"), events(node, "login failed")
    assert [(event["user"], event["command"]) for event in actions] == [
        ("default", "ACL SETUSER ops" + " (redacted)" * 4),
        ("ops", "CONFIG SET timeout 900 requirepass (redacted)"),
        ("ops", "CONFIG SET (redacted) (redacted)"),
        ("ops", "PICCOLO NODE UNDRAIN n1"),
        ("ops", "FLUSHALL"),
        ("ops", "FLUSHDB"),
        ("ops", "ACL SETUSER (redacted)"),
    ]
    assert [event["command"] for event in actions if event.get("queued")] == ["FLUSHDB"]
    assert [event["user"] for event in logins] == ["ops", "eve"]
    assert {event["address"] for event in actions + logins} == {address}
    assert "hunter" not in json.dumps(node.log())


@pytest.mark.parametrize("shards", [1, 2])
def test_the_node_of_a_client_logs_the_actions_of_its_scripts_once(make_cluster, shards):
    cluster = make_cluster(3, cluster__shards=shards).start()
    script = "redis.call('incr', 'n') redis.call('flushdb') redis.call('swapdb', 0, 1)"
    expected = ["ACL SETUSER ops" + " (redacted)" * 4, "FLUSHDB (in a script)", "SWAPDB (in a script)"]
    for node in cluster.nodes:
        with node.connect() as connection:
            assert pipeline(connection, ["ACL SETUSER ops on >secret ~* +@all", "AUTH ops secret"]) == ["OK", "OK"]
            connection.call("EVAL", script, 0)
            assert b"cmdstat_swapdb:calls=1," in connection.call("INFO", "commandstats")
    for node in cluster.nodes:
        node.stop()
        actions = [(event["user"], event["command"]) for event in events(node, "admin command")]
        assert sorted(actions) == list(zip(["default", "ops", "ops"], expected, strict=True))


def test_a_flood_of_failed_logins_is_counted_and_hides_no_action(node):
    with node.connect() as connection:
        pipeline(connection, ["AUTH eve wrong"] * 2000 + ["CONFIG RESETSTAT"])
    node.wait_for_text("CONFIG RESETSTAT")
    logged = len(events(node, "login failed"))
    assert 10 <= logged < 1000 and len(events(node, "admin command")) == 1

    def counted():
        return sum(event["count"] for event in events(node, "too many events to log each"))

    wait_until(lambda: logged + counted() == 2000, "the others are counted")


CHANGES = ["FLUSHALL", "ACL SETUSER eve", "ACL DELUSER eve", "CONFIG SET timeout 900", "FT.CONFIG SET TIMEOUT 900"]
CHANGES += ["PICCOLO REPLICAS 3", "PICCOLO REPLICAS 5"]


@pytest.mark.parametrize(
    "flood",
    [
        *("PSYNC ? {}", "FLUSHALL {}", "SWAPDB 0 {}", "CONFIG SET timeout x{}", "ACL SETUSER app{} wrong"),
        *("CLIENT UNBLOCK {}", "FLUSHDB", "ACL SETUSER app", "CONFIG SET slowlog-max-len {}"),
    ],
)
def test_no_flood_hides_a_flush_or_a_change_of_users_or_settings(node, flood):
    lines = [flood.format(1000 + number) for number in range(300)]
    with node.connect() as connection:
        # In the log, a flood hides what follows it, and in the events what precedes it.
        for _ in range(3):
            pipeline(connection, lines + CHANGES + lines)
        history = [it["message"] for it in json.loads(connection.call("PICCOLO", "EVENTS", 5000))["events"]]
    node.stop()
    logged = [event["command"] for event in events(node, "admin command")]
    assert [it for it in logged if it in CHANGES] == CHANGES * 3
    assert [change for it in history for change in CHANGES if it.endswith(f" sent {change}")] == CHANGES * 3


def test_a_client_that_floods_the_log_with_changes_is_slowed_down_and_loses_no_line(node):
    with node.connect() as connection:
        began = time.monotonic()
        # Over 3 MiB of lines.
        assert pipeline(connection, ["MULTI", *["FLUSHDB"] * 16_000, "DISCARD"])[-1] == "OK"
        assert time.monotonic() - began > 2
    node.stop()
    assert len(events(node, "admin command")) == 16_000


def test_a_name_stays_on_its_line_of_a_text_log(make_node):
    node = make_node(log__format="text", redis__bind_port=free_port()).spawn()
    node.wait_for_text("ready to serve")
    name = 'a\n\x1b[2J"' + "x" * 5000
    with Connection(("127.0.0.1", node.settings["redis.bind_port"])) as connection:
        pipeline(connection, [f"AUTH {name} wrong", f"ACL DELUSER {name}"])
    node.stop()
    lines = [line for line in node.log_text().splitlines() if "xxx" in line]
    assert len(lines) == 2
    assert all(r"a\n\u{1b}[2J\"xxx" in line and len(line) < 400 for line in lines)
