"""Files and diagnostics do not expose data or secrets."""

import os
import stat
from contextlib import suppress

import pytest

from support.node import run
from support.resp import ReplyError

SECRET_PARAMETERS = (
    "masterauth masteruser primaryauth primaryuser tls-key-file-pass tls-client-key-file-pass requirepass"
)


@pytest.fixture
def open_umask():
    before = os.umask(0)
    yield
    os.umask(before)


def modes(paths):
    found = {}
    for path in paths:
        with suppress(FileNotFoundError):
            found[path] = stat.filemode(path.stat().st_mode)
    return found


def test_data_directories_are_private(open_umask, make_node):
    node = make_node().start()
    client, root = node.client(), node.data.parent
    assert client.set("key", "value") and client.save()
    found = modes([root, *root.rglob("*")])
    assert node.stop() == 0
    found |= modes(root.rglob("*"))
    assert set(found.values()) == {"drwx------", "-rw-------"}, found


def test_exports_are_private(open_umask, node, tmp_path):
    file, address = tmp_path / "dump.rdb", "{}:{}".format(*node.redis_address)
    for options in [[], ["--replace"]]:
        assert run("export", file, "--address", address, *options, cwd=tmp_path).returncode == 0
        assert modes([file]) == {file: "-rw-------"}
        file.chmod(0o644)


def test_the_slow_log_and_the_log_hide_what_redis_and_valkey_hide(node):
    calls = ["ACL GETUSER hunter2", "CONFIG SET timeout requirepass hunter2 0"]
    calls += [f"CONFIG SET {name} hunter2" for name in SECRET_PARAMETERS.split()]
    with node.connect() as connection:
        connection.call("CONFIG", "SET", "slowlog-log-slower-than", 0)
        for call in ["ACL DELUSER ann bob", *calls]:
            with suppress(ReplyError):
                connection.call(*call.split())
        shown = [b" ".join(entry[3]).decode() for entry in connection.call("SLOWLOG", "GET", -1)]
    assert {call.replace("hunter2", "(redacted)") for call in calls} <= set(shown)
    assert "ACL DELUSER (redacted) (redacted)" in shown
    node.stop()
    log = node.log_path.read_text()
    assert "hunter2" not in log and "ACL DELUSER ann bob" in log
