"""Starting a node with a redis.conf and the options of redis-server."""

import hashlib
import re
import shlex
import signal
import socket
import stat
import subprocess
from pathlib import Path

import pytest
import redis

from support.certificates import connect
from support.node import binary, free_port, run
from support.redis_server import REFERENCE_SERVERS
from support.resp import Closed, Connection, ReplyError
from support.standalone import client
from support.waiting import wait_until
from support.web import fetch


@pytest.mark.quick
def test_the_options_of_a_compose_file_take_effect(serve, tmp_path):
    port = free_port()
    options = f"""redis-server --port {port} --bind 127.0.0.2 127.0.0.3 --dir data --requirepass 'z z' --maxmemory 64mb
        --maxmemory-policy allkeys-lru --appendonly yes --appendfsync everysec --save 60 1 --save '300 10' --hz 20
        --maxclients 77 --databases 32 --slowlog-log-slower-than -1 --tcp-backlog 511"""
    server = serve(*shlex.split(options))
    expected = {
        "maxmemory": str(64 << 20),
        "maxmemory-policy": "allkeys-lru",
        "appendfsync": "everysec",
        "save": "60 1 300 10",
        "maxclients": "77",
        "slowlog-log-slower-than": "-1",
    }
    for host in ("127.0.0.2", "127.0.0.3"):
        assert client(port, host=host, password="z z", db=31).config_get(*expected) == expected
    with pytest.raises(redis.AuthenticationError):
        client(port, host="127.0.0.2").ping()
    assert (tmp_path / "data/node-19919/identity").exists()
    assert re.findall("no effect.*", server.log) == ["no effect: save, hz, tcp-backlog"]
    assert re.search("WARN.*--appendfsync: `everysec` lowers durability", server.log)
    assert "z z" not in server.log


@pytest.mark.quick
@pytest.mark.parametrize("own", [("--dir", "{}"), (), ("--dir", ".", "--dbfilename", "{}.rdb")], ids=" ".join)
def test_two_fixtures_share_nothing_and_keep_their_data(serve, own):
    def start(port):
        return serve("--port", port, "--save", "", *(word.format(port) for word in own))

    ports = [free_port(), free_port()]
    servers = [start(port) for port in ports]
    for port, server in zip(ports, servers, strict=True):
        assert client(port).set("owner", port, nx=True)
        assert "ERROR" not in server.log and ":19919" not in server.log
    for server in servers:
        server.process.kill()
    for port in reversed(ports):
        servers[ports.index(port)].process.wait()
        start(port)
        assert client(port).get("owner") == str(port)


def test_a_directory_keeps_its_data_on_another_port_and_serves_one_node(serve, tmp_path):
    first, second = free_port(), free_port()
    server = serve("--port", first, "--dir", "data")
    client(first).set("city", "Oslo")
    for port, directory, cause in ((first, "other", "the port is in use"), (second, "data", "is in use by process")):
        ended = run("--port", port, "--dir", directory, cwd=tmp_path)
        assert ended.returncode == 1 and cause in ended.stderr
    server.stop()
    serve("--port", second, "--dir", "data")
    assert client(second).get("city") == "Oslo"


def test_a_node_admits_another_only_with_a_discovery_key(serve, make_node, tmp_path):
    port, peer_port = free_port(), free_port()
    options = ("--port", port, "--dir", "data")
    server = serve(*options)
    client(port).set("city", "Oslo")
    stranger = make_node(discovery__hosts=[client(port).info("piccolo")["peer_address"]]).spawn()
    stranger.wait_for_text("discovery.secret")
    stranger.kill()
    server.stop()

    alone, member = tmp_path / "data/node-19919", tmp_path / f"data/node-{peer_port}"
    alone.rename(member)
    server = serve(*options, "--set", f"discovery.bind_port={peer_port}", "--set", "discovery.hosts=127.0.0.1")
    assert make_node(discovery__hosts=[f"127.0.0.1:{peer_port}"]).start().client().get("city") == "Oslo"
    server.stop()

    member.rename(alone)
    ended = run(*options, cwd=tmp_path)
    assert ended.returncode == 1 and "belongs to a cluster of 2 nodes" in ended.stderr


def test_directives_hold_at_every_start_and_end_when_they_are_removed(serve):
    port = free_port()
    server = serve("--port", port, *shlex.split("--timeout 100 --maxmemory 9mb --databases 20 --requirepass one"))
    first = client(port, password="one")
    assert first.config_set("slowlog-max-len", 7) and first.config_rewrite()
    first.config_set("timeout", 200, "requirepass", "two")
    with pytest.raises(redis.ResponseError, match="the next start resets timeout, requirepass"):
        first.config_rewrite()
    server.stop()

    server = serve("--port", port, "--timeout", 300, "--requirepass", "three")
    expected = {"timeout": "300", "maxmemory": "0", "databases": "20", "slowlog-max-len": "7"}
    assert client(port, password="three").config_get(*expected) == expected
    with pytest.raises(redis.AuthenticationError):
        client(port, password="two").ping()
    server.stop()

    serve("--port", port)
    assert client(port).config_get("timeout") == {"timeout": "0"}


@pytest.mark.parametrize("end", [signal.SIGTERM, signal.SIGKILL])
def test_a_start_without_any_directive_ends_the_last_ones(end, serve, make_node, tmp_path):
    first = serve("--port", free_port(), "--dir", "data", "--maxmemory-policy", "allkeys-lru").process
    first.send_signal(end)
    assert first.wait(30) == (0 if end == signal.SIGTERM else -end)
    node = make_node(node__data_dir=str(tmp_path / "data"))
    (tmp_path / "data/node-19919").rename(tmp_path / f"data/node-{node.settings['discovery.bind_port']}")
    plain = node.start().client()
    wait_until(lambda: plain.info("memory")["maxmemory_policy"] == "noeviction", "the default policy holds")


def test_a_port_that_is_in_use_on_ipv6_is_not_shared(tmp_path):
    with socket.create_server(("::1", port := free_port()), family=socket.AF_INET6):
        ended = run("--port", port, cwd=tmp_path)
    assert ended.returncode == 1 and f"[::1]:{port}: the port is in use" in ended.stderr


@pytest.mark.quick
def test_all_refused_directives_are_reported_with_their_remedies(tmp_path):
    lines = {
        "replicaof 192.0.2.1 6379": "piccolo import --follow",
        "rename-command FLUSHALL hunter2": "ACL SETUSER",
        "rename-command KEYS ''": "ACL SETUSER",
        "user app on >hunter2 ~* +@all": "ACL SETUSER",
        "daemonize yes": "--daemonize no",
        "min-replicas-to-write 1": "remove it",
        "maxmemroy 1gb": "did you mean `maxmemory`",
        "maxmemory lots": "expected a size",
        "requirepass hunter2 # a comment": "expected one",
        "port abc": "0 to turn the port off",
        "requirepass=hunter2": "a space",
        "masterauth 'hunter2": "unbalanced quotes",
        "include nowhere.conf": "cannot read",
    }
    (tmp_path / "redis.conf").write_text("\n".join(lines))
    ended = run("redis.conf", "--cluster-enabled", "yes", "--maxclients", "--requirepass:hunter2", cwd=tmp_path)
    assert ended.returncode == 2 and len(ended.stderr.splitlines()) == len(lines) + 3, ended.stderr
    for number, remedy in enumerate(lines.values(), 1):
        assert re.search(f"redis.conf:{number}:1: .*{remedy}", ended.stderr), ended.stderr
    assert re.search("--cluster-enabled: .*redis.cluster_port", ended.stderr)
    assert "hunter" not in ended.stderr and not (tmp_path / "piccolo-data").exists()


def test_options_override_a_file_and_its_includes(serve, tmp_path):
    port = free_port()
    (tmp_path / "config.toml").write_text("title = 'of another program'")
    (tmp_path / "base.conf").write_text("timeout 1\nslowlog-max-len 1\nacllog-max-len 1\ndaemonize yes")
    (tmp_path / "redis.conf").write_bytes(b"\xef\xbb\xbfinclude base.conf\r\nTIMEOUT 20\r\nslowlog-max-len 2\r\n")
    serve("redis.conf", "--daemonize", "no", f"--port {port}", "--timeout=30")
    expected = {"acllog-max-len": "1", "slowlog-max-len": "2", "timeout": "30"}
    assert client(port).config_get(*expected) == expected

    (tmp_path / "base.conf").write_text("include redis.conf")
    assert "look for a cycle" in run("redis.conf", "--check", cwd=tmp_path).stderr


def test_a_link_named_redis_server_serves_a_socket_with_a_log_and_a_pid_file(serve, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (link := tmp_path / "redis-server").symlink_to(binary())
    assert subprocess.check_output([link, "--version"], text=True).startswith("Redis server v=8.8.")
    options = "--port 0 --unixsocket s --unixsocketperm 700 --logfile log --pidfile pid --dir data"
    data = Path("data")
    server = serve(*options.split(), program=link)
    assert redis.Redis(unix_socket_path="data/s").config_get("port") == {"port": "0"}
    assert stat.S_IMODE((data / "s").stat().st_mode) == 0o700
    assert int((data / "pid").read_text()) == server.process.pid
    rotated = (data / "log").rename(data / "log.1")
    assert re.findall(r'bound listener="(\w+)"', rotated.read_text()) == ["peer", "unix"]
    server.stop()
    assert "stopped" in (data / "log").read_text() and not (data / "pid").exists()


def test_tls_needs_client_certificates_by_default(serve, ca):
    port, own = free_port(), ca.issue("node")
    files = ("--tls-cert-file", own.cert, "--tls-key-file", own.key, "--tls-ca-cert-file", own.ca)
    serve("--port", 0, "--tls-port", port, *files)
    assert connect(("127.0.0.1", port), ca.context(ca.issue("client", usage="clientAuth"))).call("PING") == "PONG"
    with pytest.raises((OSError, Closed)):
        connect(("127.0.0.1", port), ca.context()).call("PING")


def test_without_protected_mode_another_machine_needs_no_password(network_of, make_node):
    hosts, node = network_of(1), make_node(redis__bind_port=6379)
    node.enter, node.settings["http.bind_host"] = hosts.enter(0), hosts.address(0)
    address, bind = (hosts.address(0), 6379), ("--bind", "*", "-::*")
    node.start(*bind)
    with pytest.raises(ReplyError, match="DENIED.*--protected-mode no"):
        Connection(address).call("PING")
    assert node.stop() == 0
    node.start(*bind, "--protected-mode", "no").wait_for_text("protected mode is off")
    assert Connection(address).call("PING") == "PONG"
    assert fetch(node, "/ping").status == 403


def test_each_dir_and_include_is_relative_to_the_last_dir(serve, tmp_path):
    (volume := tmp_path / "volume/sub").mkdir(parents=True)
    (tmp_path / "site.conf").write_text(f"dir {volume.parent}\nlogfile log")
    (volume / "more.conf").write_text("timeout 77\ndir ./")
    (tmp_path / "redis.conf").write_text("include site.conf\ndir sub\ninclude more.conf")
    serve("redis.conf", "--port", port := free_port())
    assert client(port).config_get("timeout") == {"timeout": "77"}
    assert {it.name for it in volume.iterdir()} == {"more.conf", "log", "node-19919"}


def test_a_node_does_not_start_empty_if_its_data_is_under_the_last_dir_alone(serve, tmp_path):
    port, former, own = free_port(), tmp_path / "node-19919", tmp_path / "volume/node-19919"
    server = serve("--port", port, "--dir", "./")
    client(port).set("city", "Oslo")
    server.stop()
    own.parent.mkdir()
    options = ("--port", port, "--dir", own.parent, "--dir", "./")
    ended = run(*options, cwd=tmp_path)
    assert ended.returncode == 1 and re.search(f"{former} holds data.* would start empty in {own}", ended.stderr)
    former.rename(own)
    serve(*options)
    assert client(port).get("city") == "Oslo"


def test_debians_stock_configuration_starts_a_node(serve, tool, tmp_path):
    port, text = free_port(), Path(tool("PICCOLO_DEBIAN_CONF")).read_text()
    changes = {"port": port, "daemonize": "no", "dir": tmp_path, "logfile": "log", "pidfile": "pid"}
    for name, value in changes.items():
        text, count = re.subn(f"(?m)^{name} .*", f"{name} {value}", text)
        assert count == 1, name
    (tmp_path / "redis.conf").write_text(text)
    serve("redis.conf")
    assert client(port).set("city", "Oslo")
    socket.create_connection(("::1", port)).close()
    limits = "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60"
    assert client(port).config_get("client-output-buffer-limit") == {"client-output-buffer-limit": limits}
    log = (tmp_path / "log").read_text()
    assert log.count("no effect") == log.count("lowers durability") == 1 and "ERROR" not in log


@pytest.mark.parametrize("version", REFERENCE_SERVERS)
def test_every_directive_of_a_reference_server_is_accepted_with_its_default(make_redis, tmp_path, version):
    defaults = make_redis(version=version).client(decode_responses=True).config_get("*")
    ended = run("--check", *(word for name, value in defaults.items() for word in (f"--{name}", value)), cwd=tmp_path)
    assert len(defaults) > 150 and ended.returncode == 0, ended.stderr


def test_the_default_user_of_a_rewritten_file_must_match_requirepass(tmp_path):
    rules = f"on sanitize-payload #{hashlib.sha256(b'hunter2').hexdigest()} ~* &* +@all"
    (tmp_path / "redis.conf").write_text(f"user default {rules}")
    for password, code in (("hunter2", 0), ("other", 2), ("", 2)):
        assert run("redis.conf", "--check", "--requirepass", password, cwd=tmp_path).returncode == code
