"""The TLS port and the Unix socket of clients, and certificate rotation."""

import os
import socket
import ssl
import stat
import subprocess
import time
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path

import pytest
import redis
import trustme

from support.certificates import EXPIRED, Authority, Identity, connect
from support.history import Load
from support.node import environment, free_port
from support.resp import Closed, Connection, ReplyError, command
from support.waiting import wait_until
from support.web import fetch, result


@pytest.fixture
def serve(make_node, ca):
    """Starts a node with both ports."""
    return lambda **settings: make_node(redis__tls_port=0, **ca.issue("node").settings, **settings).start()


def output(*words, **env):
    ended = subprocess.run(
        list(map(str, words)), env=environment(**env), capture_output=True, text=True, timeout=60, check=False
    )
    assert ended.returncode == 0, ended.stderr
    return ended.stdout.strip()


@pytest.mark.quick
def test_a_write_passes_through_tls_from_the_client_and_between_nodes(make_cluster, tmp_path):
    authority, own, trusted = trustme.CA(), tmp_path / "node.pem", tmp_path / "ca.pem"
    authority.cert_pem.write_to_path(trusted)
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(own)
    cluster = make_cluster(3, redis__tls_port=0, discovery__tls="required", **Identity(own, own, trusted).settings)
    context = ssl.create_default_context(cafile=trusted)
    assert [connect(node.bound("tls"), context).call("INCR", "n") for node in cluster.start().nodes] == [1, 2, 3]


def test_redis_cli_redis_py_and_ioredis_with_plaintext_off(make_node, ca, tool):
    node = make_node(redis__tls_port=0, redis__plaintext=False, redis__bind_port=free_port())
    node.settings |= ca.issue("node", key="rsa:2048").settings | {"tls.client_auth": "required"}
    node.spawn().wait_until_ready()
    port, own = node.bound("tls")[1], ca.issue("client", usage="clientAuth")
    node.wait_for_text(f"redis-cli --tls -p {port}")
    with pytest.raises(ConnectionRefusedError):
        Connection(("127.0.0.1", node.settings["redis.bind_port"]))

    cli = [tool("PICCOLO_REDIS_CLI"), "-p", port, "--tls", "--cacert", ca.cert, "--cert", own.cert, "--key", own.key]
    assert output(*cli, "SET", "clients", "redis-cli") == "OK"
    url = f"rediss://127.0.0.1:{port}"
    with redis.from_url(
        url, ssl_ca_certs=ca.cert, ssl_certfile=own.cert, ssl_keyfile=own.key, socket_timeout=30
    ) as client:
        assert client.append("clients", " redis-py") == 18
        assert client.config_get("tls-port", "port") == {"tls-port": str(port), "port": "0"}
    program = ["node", Path(__file__).parent / "programs/tls.js", url, ca.cert, own.cert, own.key]
    assert output(*program, NODE_PATH=tool("PICCOLO_NODE_MODULES")) == "redis-cli redis-py ioredis"


@pytest.mark.parametrize(
    ("mode", "expected"), [("off", "none good expired foreign"), ("optional", "none good"), ("required", "good")]
)
def test_client_certificates(serve, ca, tmp_path, mode, expected):
    node = serve(tls__client_auth=mode)
    identities = {
        "none": None,
        "good": ca.issue("good", usage="clientAuth"),
        "expired": ca.issue("expired", usage="clientAuth", dates=EXPIRED),
        "foreign": Authority(tmp_path / "foreign").issue("client", usage="clientAuth"),
    }
    for version in [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3]:
        served = []
        for name, identity in identities.items():
            context = ca.context(identity)
            context.maximum_version = version
            with suppress(ssl.SSLError, Closed, ConnectionError), connect(node.bound("tls"), context) as connection:
                served.append(connection.call("ECHO", name).decode())
        assert served == expected.split()
    assert ("serves clients without a certificate" in str(node.log())) == (mode == "required")
    if mode != "off":
        assert node.wait_for_text("not signed by a trusted CA")["address"].startswith("127.0.0.1:")


def test_large_values_pipelines_and_messages(serve, ca):
    node, value = serve(), os.urandom(3 << 20)
    with connect(node.bound("tls"), ca.context()) as connection, node.connect() as plain:
        assert connection.call("SET", "large", value) == "OK"
        # More than the socket buffers hold.
        connection.send(command("GET", "large") * 5 + command("INCR", "n") * 1000)
        assert plain.call("GET", "large") == value
        assert [connection.reply() for _ in range(1005)] == [value] * 5 + list(range(1, 1001))
        connection.call("SUBSCRIBE", "channel")
        assert plain.call("PUBLISH", "channel", value) == 1
        assert connection.reply() == [b"message", b"channel", value]
        assert connection.call("QUIT") == "OK"
        assert connection.socket.recv(1) == b""


@pytest.mark.parametrize("piece", [1, 1 << 16])
def test_a_command_and_the_end_may_arrive_with_the_handshake(serve, ca, piece):
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    session = ca.context().wrap_bio(incoming, outgoing, server_hostname="localhost")
    node = serve()
    with Connection(node.bound("tls")) as raw:
        while True:
            with suppress(ssl.SSLWantReadError):
                session.do_handshake()
                break
            raw.send(outgoing.read())
            incoming.write(raw.exactly(1))
        session.write(command("SET", "key", "early"))
        with suppress(ssl.SSLWantReadError):
            session.unwrap()
        while outgoing.pending:
            raw.send(outgoing.read(piece))
        raw.closed()
    assert node.client().get("key") == "early"


@pytest.mark.parametrize(("end", "behind"), [("close_notify", 0), ("fin", 0), ("fin", 1 << 20)])
def test_a_blocked_client_that_hangs_up_takes_nothing(serve, ca, end, behind):
    node = serve()
    client = node.client()
    with connect(node.bound("tls"), ca.context()) as connection:
        connection.send(command("BLPOP", "jobs", 0))
        wait_until(lambda: client.info("clients")["blocked_clients"] == 1, "it blocks")
        connection.send(command("SET", "behind", b"x" * behind))
        if end == "fin":
            connection.socket.shutdown(socket.SHUT_WR)
        else:
            connection.socket.unwrap()
        wait_until(lambda: client.info("clients")["connected_clients"] == 1, "the hang-up is noticed")
    client.rpush("jobs", "job")
    assert (client.lrange("jobs", 0, -1), client.exists("behind")) == (["job"], 0)


def test_close_notify_drops_a_write_that_waits_for_a_leader(make_cluster, ca):
    cluster = make_cluster(3, cluster__patience_ms=60_000, redis__tls_port=0, **ca.issue("node").settings).start()
    node, *others = cluster.nodes
    for other in others:
        other.kill()
    cluster.wait_for(lambda status: status["shards"][0]["leader"] is None, "no leader", node=node)
    with connect(node.bound("tls"), ca.context()) as connection, node.connect() as observer:
        number = connection.call("CLIENT", "ID")
        connection.send(command("SET", "key", "value"))
        # The socket stays open, so only TLS announces the end.
        connection.socket.setblocking(False)
        with suppress(ssl.SSLError):
            connection.socket.unwrap()
        wait_until(lambda: not observer.call("CLIENT", "LIST", "ID", number), "the connection is gone")
    for other in others:
        other.spawn()
    cluster.wait_until_ok()
    assert node.client().get("key") is None


def test_handshakes_count_as_clients_and_time_out(serve, ca):
    node = serve(redis__max_clients=4)
    address, client = node.bound("tls"), node.client()

    def wait_for_clients(count):
        wait_until(lambda: client.info("clients")["connected_clients"] == count, f"{count} clients")

    def refusal():
        # A refused client has only a second for its handshake.
        with suppress(OSError, Closed), connect(address, ca.context()) as connection:
            return connection.reply()

    with Connection(address) as plain, pytest.raises(ReplyError, match="requires TLS"):
        plain.call("PING")
    with Connection(address) as garbage:
        garbage.send(b"\x16\x03\x01\x00\x08\x01\x00\x00\x04junk")
        assert garbage.closed().startswith(b"\x15"), "an alert"
    wait_for_clients(1)
    with ExitStack() as stack:
        stalled = [stack.enter_context(Connection(address, timeout=60)) for _ in range(3)]
        stalled[0].send(b"\x16\x03\x01\x02\x00\x01")
        wait_for_clients(4)
        assert "max number of clients" in str(wait_until(refusal, "one more is refused"))
        for connection in stalled:
            connection.closed()
    wait_for_clients(1)
    with Connection(address):
        wait_for_clients(2)
        assert node.stop() == 0


def test_protected_mode_holds_on_the_tls_port(make_cluster, network_of, ca):
    hosts = network_of(1)
    identity = ca.issue("node", names=f"IP:{hosts.address(0)}")
    (node,) = make_cluster(1, hosts=hosts, redis__tls_port=6380, **identity.settings).nodes
    del node.settings["redis.password"]
    address = node.spawn().bound("tls")

    def reply():
        with suppress(OSError, Closed), connect(address, ca.context()) as connection:
            connection.send(command("PING"))
            return connection.reply()

    assert str(wait_until(reply, "a reply")).startswith("DENIED")


def test_an_http_port_that_bypasses_tls_is_a_warning(make_cluster, network_of, ca):
    hosts = network_of(1)
    (node,) = make_cluster(1, hosts=hosts, redis__tls_port=6380, redis__plaintext=False, **ca.root.settings).nodes
    node.settings |= {"http.bind_host": hosts.address(0), "tls.client_auth": "required"}
    node.spawn().wait_for_text("serves data unencrypted")


@pytest.mark.parametrize("has_tls", [True, False])
def test_the_data_api_requires_client_certificates_from_other_machines(make_cluster, network_of, ca, has_tls):
    hosts = network_of(1)
    identity = ca.issue("node", names=f"IP:{hosts.address(0)}")
    (node,) = make_cluster(1, hosts=hosts, redis__tls_port=6380, **identity.settings).nodes
    node.settings |= {"http.bind_host": hosts.address(0), "http.tls": has_tls, "tls.client_auth": "required"}
    node.start()
    anonymous = ca.context() if has_tls else None
    refused = fetch(node, "/set/key/1", tls=anonymous)
    assert refused.status == 403 and "client certificate" in refused.json["error"]
    assert [fetch(node, path, tls=anonymous).status for path in ("/livez", "/metrics")] == [200, 200]
    if has_tls:
        assert result(node, "/get/key", tls=ca.context(ca.issue("client", usage="clientAuth"))) is None


def put(path, text):
    """Replaces a file as Kubernetes does: by swapping a symbolic link."""
    version = path.with_name(f"{path.name}-{time.monotonic_ns()}")
    version.write_text(text)
    path.with_name("link").symlink_to(version)
    os.replace(path.with_name("link"), path)


def served_certificate(node, context):
    with connect(node.bound("tls"), context) as connection:
        return connection.socket.getpeercert(binary_form=True)


def test_a_bad_new_file_keeps_the_old_certificate(serve, ca):
    node, new = serve(), ca.issue("new")
    old = served_certificate(node, ca.context())
    put(Path(node.settings["tls.cert_file"]), new.cert.read_text())
    assert node.wait_for_text("the key does not match")["level"] == "WARN"
    assert served_certificate(node, ca.context()) == old != new.der
    with connect(node.bound("tls"), ca.context()) as connection:
        assert b"rejected its new TLS files" in connection.call("PICCOLO", "STATUS")
        put(Path(node.settings["tls.key_file"]), new.key.read_text())
        wait_until(lambda: b'"warnings":[]' in connection.call("PICCOLO", "STATUS"), "the warning ends", interval=0.1)
    assert served_certificate(node, ca.context()) == new.der


def test_rotating_certificates_and_their_ca_under_load_loses_nothing(make_cluster, ca, tmp_path):
    files = replace(ca.issue("node"), ca=tmp_path / "trusted.crt")
    put(files.ca, ca.cert.read_text())
    new = Authority(tmp_path / "new").issue("node")
    context = ca.context()
    context.load_verify_locations(new.ca)
    cluster = make_cluster(3, discovery__tls="required", **files.settings)
    for node in cluster.nodes:
        node.settings["redis.tls_port"] = free_port()
    addresses = [node.bound("tls") for node in cluster.start().nodes]
    load = Load(lambda: addresses, clients=4, pause=0.01, tls=context).start()
    with ExitStack() as stack:
        stack.callback(load.stopping.set)
        kept = [stack.enter_context(connect(address, context)) for address in addresses]
        for step in [
            {files.ca: [ca.cert, new.ca]},
            {files.cert: [new.cert], files.key: [new.key]},
            {files.ca: [new.ca]},
        ]:
            marks = [len(node.log()) for node in cluster.nodes]
            for path, parts in step.items():
                put(path, "".join(part.read_text() for part in parts))
            for node, mark in zip(cluster.nodes, marks, strict=True):
                node.wait_for_text("reloaded the TLS certificates", after=mark)
            load.acknowledged_after(time.monotonic())
        assert [served_certificate(node, context) for node in cluster.nodes] == [new.der] * 3
        assert [connection.call("PING") for connection in kept] == ["PONG"] * 3
        # It knows only the new CA, so it can rejoin only if the others use the new files for peers too.
        cluster.stop(cluster.nodes[0])
        cluster.restart(cluster.nodes[0]).wait_until_ready(60)
        cluster.wait_until_ok()
        load.judge(tmp_path)


def test_the_unix_socket_serves_and_never_replaces_what_is_in_use(make_node, monkeypatch):
    # Relative, because the path of a socket has at most 107 bytes.
    node, path = make_node(redis__unix_socket="redis.sock", redis__password="word").start(), Path("redis.sock")
    monkeypatch.chdir(node.folder)
    assert stat.S_IMODE(path.stat().st_mode) == 0o660
    with pytest.raises(redis.AuthenticationError):
        redis.Redis(unix_socket_path=str(path), retry=None, socket_timeout=30).ping()
    client, value = redis.Redis(unix_socket_path=str(path), password="word", socket_timeout=30), os.urandom(1 << 20)
    assert client.set("key", value)
    assert client.config_get("unixsocket") == {"unixsocket": str(path)}
    Path("file").write_text("kept")
    for name, reason in [(path, "another process is listening"), ("file", "not a socket")]:
        other = make_node(redis__unix_socket=f"../{node.folder.name}/{name}").spawn()
        assert other.wait() == 1 and reason in other.log_text()
    assert Path("file").read_text() == "kept"
    client.close()
    node.kill()
    node.start()
    assert client.get("key") == value
    assert node.stop() == 0 and not path.exists()


def test_pem_files_may_have_byte_order_marks(make_node, ca, tmp_path):
    node, own = make_node(redis__tls_port=0, tls__client_auth="required"), ca.issue("node")
    files = {"cert": [own.cert], "key": [own.key], "ca": [Authority(tmp_path / "other").cert, ca.cert]}
    for name, parts in files.items():
        path = tmp_path / f"{name}.pem"
        path.write_bytes(b"".join(part.read_text().replace("\n", "\r\n").encode("utf-8-sig") for part in parts))
        node.settings[f"tls.{name}_file"] = str(path)
    with connect(node.start().bound("tls"), ca.context(ca.issue("client", usage="clientAuth"))) as connection:
        assert connection.call("PING") == "PONG"
