"""Only a command that sets the default user's password overrides `redis.password`."""

import pytest
import redis

from support.node import run


def restart_with(node, password):
    node.kill()
    node.settings["redis.password"] = password
    return node.start()


def admits(node, password):
    try:
        return redis.Redis(*node.redis_address, password=password, retry=None).dbsize() == 0
    except redis.AuthenticationError:
        return False


@pytest.mark.parametrize(
    "commands",
    [
        ["ACL SETUSER default -flushall"],
        ["ACL SETUSER default -flushall nopass"],
        ["CONFIG SET requirepass first", "CONFIG SET requirepass "],
    ],
)
def test_a_password_that_is_configured_later_holds(node, commands):
    with node.connect() as connection:
        for words in commands:
            assert connection.call(*words.split(" ")) == "OK"
    restart_with(node, "old")
    assert [admits(node, it) for it in (None, "old")] == [False, True]
    node.client().execute_command("ACL", "SETUSER", "default", "-flushdb")
    restart_with(node, "new")
    assert [admits(node, it) for it in (None, "old", "new")] == [False, False, True]
    with pytest.raises(redis.exceptions.NoPermissionError):
        node.client().flushdb()


def test_a_configured_password_can_be_removed_by_a_command(make_node):
    node = make_node(redis__password="own").start()
    node.client().config_set("requirepass", "")
    assert admits(node, None)


def test_the_users_of_an_open_cluster_leave_the_password_of_the_target(node, make_node, tmp_path):
    node.client().execute_command("ACL", "SETUSER", "default", "-flushall")
    target, address = make_node(redis__password="own").start(), "{}:{}".format
    assert run("export", "all.rdb", "--address", address(*node.redis_address), cwd=tmp_path).returncode == 0
    options = ("--users", "--password", "own", "--address", address(*target.redis_address))
    assert run("import", "all.rdb", *options, cwd=tmp_path).returncode == 0
    assert [admits(target, it) for it in (None, "own")] == [False, True]
    with pytest.raises(redis.exceptions.NoPermissionError):
        target.client().flushall()
