"""Mutual TLS between nodes, and the checks of certificate files."""

import json
import os
import socket
import ssl
import time
from contextlib import ExitStack
from dataclasses import replace

import pytest

from support.certificates import ECDSA, EXPIRED, FUTURE, VALID, Authority, connect
from support.cluster import Cluster
from support.errors import call_when_led
from support.node import options, run
from support.releases import PREVIOUS, each_release
from support.resp import Closed


def test_check_names_the_file_and_its_problem(ca, tmp_path):
    def check(identity):
        return run("--check", *options(identity.settings | {"discovery.tls": "required"}), cwd=tmp_path)

    good, other = ca.issue("good"), ca.issue("other", key="ed25519")
    ca.openssl("pkey -in good.key -aes128 -passout pass:phrase -out locked.key")
    (tmp_path / "cut").write_text(good.cert.read_text()[:200])
    for identity in [good, other, ca.issue("rsa", key="rsa:2048"), ca.root]:
        assert check(identity).returncode == 0
    for identity, key, problem in [
        (ca.issue("old", dates=EXPIRED), "cert", "expired at 2021-01-01"),
        (ca.issue("early", dates=FUTURE), "cert", "not valid before 2099-01-01"),
        (replace(good, key=other.key), "key", f"does not match the first certificate in {good.cert}"),
        (replace(good, key=tmp_path / "absent"), "key", "cannot read"),
        (replace(good, key=ca.directory / "locked.key"), "key", "passphrase"),
        (replace(good, cert=good.key), "cert", "no PEM certificate"),
        (replace(good, cert=tmp_path / "cut"), "cert", "damaged or truncated"),
        (replace(good, ca=tmp_path), "ca", "not a regular file"),
        (replace(good, ca=Authority(tmp_path / "old", EXPIRED).cert), "ca", "expired at"),
        (replace(good, ca=Authority(tmp_path / "foreign").cert), "cert", "not signed by a trusted CA"),
        (ca.issue("client", usage="clientAuth"), "cert", "server authentication"),
    ]:
        ended = check(identity)
        assert ended.returncode == 2
        assert f"tls.{key}_file {getattr(identity, key)}: " in ended.stderr and problem in ended.stderr
        assert good.key.read_text().splitlines()[1] not in ended.stderr


@pytest.mark.parametrize("mode", ["optional", "required"])
def test_a_peer_with_a_foreign_certificate_is_refused(make_cluster, ca, tmp_path, mode):
    cluster = make_cluster(2, discovery__tls=mode, **ca.issue("node").settings)
    ours, theirs = cluster.nodes
    # It trusts both CAs, so only our node's checks keep it out: when it dials, and when it is dialled.
    foreign, both = Authority(tmp_path / "foreign").issue("node"), tmp_path / "both.crt"
    both.write_text(ca.cert.read_text() + foreign.ca.read_text())
    theirs.settings |= replace(foreign, ca=both).settings
    for node in cluster.nodes:
        node.spawn(RUST_LOG="info,peer=debug")
    for side in ["peer::listener", "peer::dialling"]:
        ours.wait_for_event(lambda e, side=side: e["target"] == side and "not signed by a trusted CA" in str(e), side)
    theirs.wait_for_text("does not trust the CA of our certificate")
    assert ours.peers() == theirs.peers() == []
    # With a proper certificate it joins, without a restart.
    proper = ca.issue("proper")
    os.replace(proper.cert, foreign.cert)
    os.replace(proper.key, foreign.key)
    cluster.wait_until_ok()


def test_required_refuses_plaintext_and_certificates_of_clients(make_cluster, ca):
    cluster = make_cluster(2, **ca.issue("node").settings)
    strict, plain = cluster.nodes
    strict.settings["discovery.tls"] = "required"
    for node in cluster.nodes:
        node.spawn(RUST_LOG="info,peer=debug")
    plain.wait_for_text("and the other has no TLS")
    plain.wait_for_text("the peer tried TLS")
    strict.wait_for_text("is discovery.tls off on that node?")
    assert strict.peers() == plain.peers() == []
    for identity, reason in [
        (None, "presented no certificate"),
        (ca.issue("client", usage="clientAuth"), "server authentication"),
        (ca.issue("old", dates=EXPIRED), "expired"),
    ]:
        with pytest.raises((ssl.SSLError, Closed)), connect(strict.peer_address, ca.context(identity)) as connection:
            connection.reply()
        strict.wait_for_text(reason)


def test_stalled_handshakes_are_closed_and_large_values_replicate(make_cluster, ca):
    cluster = make_cluster(3, discovery__tls="required", **ca.root.settings)
    first = cluster.nodes[0].spawn()
    with ExitStack() as stack:
        stalled = [stack.enter_context(socket.create_connection(first.peer_address, 30)) for _ in range(200)]
        for node in cluster.others(first):
            node.spawn()
        cluster.wait_until_ok()
        value = os.urandom(3 << 20)
        assert call_when_led(first, "SET", "large", value) == "OK"
        for node in cluster.nodes:
            assert call_when_led(node, "GET", "large") == value
        for connection in stalled:
            while connection.recv(4096):
                pass


@pytest.mark.parametrize("release", [pytest.param(None, id="current"), *each_release(oldest=PREVIOUS)])
def test_a_rolling_switch_to_mutual_tls_loses_nothing(make_cluster, ca, released, tmp_path, release):
    cluster = make_cluster(3)
    for node in cluster.nodes:
        node.program = released(release) if release else None
    load = cluster.start().load(clients=4, pause=0.01)
    try:
        for mode in ["optional", "required"]:
            for node in cluster.nodes:
                load.acknowledged_after(time.monotonic())
                cluster.stop(node)
                node.program = None
                node.settings |= ca.issue(Cluster.name(node)).settings | {"discovery.tls": mode}
                node.spawn(RUST_LOG="info,peer::dialer=debug").wait_until_ready(60)
                cluster.wait_until_ok()
                # Only the first node finds no other with TLS.
                tls = (mode, node) != ("optional", cluster.nodes[0])
                node.wait_for_event(lambda e, tls=tls: e.get("tls") is tls, f"a connection with tls = {tls}")
        load.acknowledged_after(time.monotonic())
        load.judge(tmp_path)
    finally:
        load.stopping.set()


@pytest.mark.parametrize("guard", [None, "optional", "required", "secret", "password"])
def test_an_open_peer_port_is_a_warning_in_log_and_status(make_cluster, network_of, ca, tmp_path, guard):
    cluster = make_cluster(1, hosts=network_of(1), **ca.root.settings)
    (node,) = cluster.nodes
    if guard != "password":
        del node.settings["redis.password"]
        node.settings["redis.protected_mode"] = False
        node.settings |= {"discovery.secret": "s" * 32} if guard == "secret" else {"discovery.tls": guard or "off"}
    node.spawn()
    status = cluster.wait_for(lambda _: True, "the node answers")
    login = ["-a", node.password] if node.password else []
    shown = run("status", "-u", "{}:{}".format(*node.redis_address), *login, cwd=tmp_path).stdout
    assert shown.startswith("cluster")
    for text in [json.dumps(status["warnings"]), json.dumps(node.log()), shown]:
        assert ("anyone who can reach the peer port" in text) == (guard in (None, "optional"))


def test_a_separate_ca_for_peers_keeps_client_certificates_out(make_cluster, ca, tmp_path):
    clients = Authority(tmp_path / "clients")
    settings = ca.issue("node").settings | {"tls.ca_file": str(clients.cert), "tls.peer_ca_file": str(ca.cert)}
    cluster = make_cluster(2, discovery__tls="required", redis__tls_port=0, tls__client_auth="optional", **settings)
    node = cluster.nodes[0]
    del cluster.nodes[1].settings["tls.ca_file"], cluster.nodes[1].settings["tls.client_auth"]
    for each in cluster.nodes:
        each.spawn(RUST_LOG="info,peer=debug")
    assert "client certificate" not in str(cluster.wait_until_ok().status(node)["warnings"])
    for identity in [clients.issue("app", usage="serverAuth,clientAuth"), clients.root]:
        seen = len(node.log())
        with pytest.raises((ssl.SSLError, Closed)), connect(node.peer_address, ca.context(identity)) as connection:
            connection.reply()
        node.wait_for_text("certificate", after=seen)
    node.wait_for_text("not signed by a trusted CA")
    ended = run("--check", *options(node.settings | {"tls.peer_ca_file": str(clients.cert)}), cwd=tmp_path)
    assert ended.returncode == 2 and "nodes with this tls.peer_ca_file would refuse it" in ended.stderr


@pytest.mark.parametrize("setup", ["one file", "same CA", "intermediate", "secret", "no client certificates"])
def test_a_ca_that_clients_and_peers_share_is_a_warning(make_cluster, ca, setup):
    intermediate = ca.sign("sub", ["basicConstraints=critical,CA:TRUE"], VALID, ECDSA, "-cert ca.crt")
    settings = ca.issue("node").settings | {"discovery.tls": "required", "tls.client_auth": "optional"}
    settings |= {
        "one file": {},
        "same CA": {"tls.peer_ca_file": str(ca.cert)},
        "intermediate": {"tls.peer_ca_file": str(ca.cert), "tls.ca_file": str(intermediate.cert)},
        "secret": {"discovery.secret": "s" * 32},
        "no client certificates": {"tls.client_auth": "off"},
    }[setup]
    cluster = make_cluster(1, redis__tls_port=0, **settings).start()
    for text in [str(cluster.status()["warnings"]), str(cluster.nodes[0].log())]:
        assert ("a client certificate can join" in text) == (setup in ("one file", "same CA", "intermediate"))
