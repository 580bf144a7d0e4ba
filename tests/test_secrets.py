"""Files and diagnostics do not expose data or secrets."""

import os
import socket
import stat
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from support.node import binary, free_port, run
from support.resp import ReplyError
from support.standalone import client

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


def command_line(process):
    return Path(f"/proc/{process.pid}/cmdline").read_bytes().rstrip(b"\0").decode().split("\0")[1:]


@pytest.mark.quick
def test_ps_shows_no_secret_of_a_node(serve):
    port = str(free_port())
    words = ["--requirepass", "{}", "--masterauth={}", "--primaryauth {}", "--set", "discovery.secret={}"]
    words += ["--set", "discovery.bind_port=" + (peer_port := str(free_port())), "--port", port]
    words += ["--set", f"discovery.hosts=127.0.0.1:{peer_port}"]
    server = serve(*(word.format("hunter2-hunter2-hunter2") for word in words))
    assert command_line(server.process) == [word.format("*") for word in words]
    assert client(port, password="hunter2-hunter2-hunter2").ping()


@pytest.mark.parametrize(
    "line",
    [
        "status --address ADDRESS --password {}",
        "export - -a{} -u ADDRESS",
        "events --address redis://{}@ADDRESS",
        "import redis://ADDRESS?password={} --pass={} --address ADDRESS",
    ],
)
def test_ps_shows_no_secret_of_a_subcommand(line):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(30)
        line = line.replace("ADDRESS", "{}:{}".format(*listener.getsockname()))
        process = subprocess.Popen([binary(), *line.replace("{}", "hunter2").split()], stderr=subprocess.DEVNULL)
        try:
            with listener.accept()[0] as connection:
                assert b"hunter2" in connection.recv(1000)
                assert command_line(process) == line.replace("{}", "*").split()
        finally:
            process.kill()
            process.wait()
