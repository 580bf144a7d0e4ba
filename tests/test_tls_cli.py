"""The connection options of the subcommands."""

import json
import os

import pytest

from support.certificates import ECDSA, EXPIRED, Authority
from support.node import environment, free_port, run
from support.waiting import wait_until


@pytest.fixture
def piccolo(tmp_path):
    def call(*words, code=0, **env):
        ended = run(*words, cwd=tmp_path, env=environment(**env), timeout=120)
        assert ended.returncode == code, ended.stdout + ended.stderr
        return ended.stderr if code else ended.stdout

    return call


def test_every_subcommand_takes_tls_a_user_and_several_addresses(make_node, ca, piccolo):
    node = make_node(redis__tls_port=0, redis__password="other", tls__client_auth="required", node__name="n1")
    node.settings |= ca.issue("node").settings
    client, value = node.start().client(decode_responses=False), os.urandom(1 << 20)
    client.execute_command(*["ACL", "SETUSER", "ops", "on", ">p@ss,word", "~*", "&*", "+@all"])
    client.set("large", value)
    own, address = ca.issue("client", usage="clientAuth"), "{}:{}".format(*node.bound("tls"))
    tls, down = ["--cacert", ca.cert, "--cert", own.cert, "--key", own.key], f"127.0.0.1:{free_port()}"
    flags = [*tls, "--tls", "--address", f"{down},{address}", "--user", "ops", "--password", "p@ss,word"]
    urls = [*tls, "-u", f"rediss://{down}", "-u", f"rediss://ops:p%40ss%2Cword@{address}/0"]

    assert json.loads(piccolo("status", "--json", *flags))["cluster"]["state"] == "ok"
    assert "n1" in piccolo("status", *tls, "-u", f"rediss://ops@{address}", PICCOLO_PASSWORD="p@ss,word")
    assert "n1" in piccolo("status", "-u", "redis://:other@{}:{}".format(*node.redis_address))
    for words in [
        "verify",
        "node undrain n1",
        "shard lead 0 n1",
        "export a.rdb",
        "export b.rdb --no-snapshot",
        "health",
    ]:
        piccolo(*words.split(), *urls)
    for file in ["a.rdb", "b.rdb"]:
        client.flushall()
        piccolo("import", file, *flags)
        assert client.get("large") == value
    piccolo(*["bench", "--op", "fill", "--keys", "3", "--value-size", "5000000"], *urls)
    assert client.strlen("key:000000000002") == 5_000_000
    result = piccolo(
        *["bench", "--json", "--keys", "3", "--value-size", "100000", "--clients", "2", "--seconds", "2"], *flags
    )
    assert json.loads(result)["servers"][0]["median"]["misses"] == 0
    assert "requires a client certificate" in piccolo("status", "-u", address, "--cacert", ca.cert, code=1)


def test_the_server_is_verified_and_errors_keep_passwords_secret(make_node, ca, piccolo, tmp_path):
    node = make_node(redis__tls_port=0, **ca.issue("node", names="DNS:db.test").settings).start()
    tls, plain = "{}:{}".format(*node.bound("tls")), "{}:{}".format(*node.redis_address)
    piccolo("status", "-u", tls, "--cacert", ca.cert, "--sni", "db.test")
    piccolo("status", "-u", tls, "--sni", "db.test", SSL_CERT_FILE=str(ca.cert))
    piccolo("status", "-u", tls, "--insecure")
    for words, expected in [
        ([tls, "--cacert", ca.cert], "not valid for name"),
        ([tls, "--cacert", Authority(tmp_path / "foreign").cert, "--sni", "db.test"], "not signed by a trusted CA"),
        ([tls, "--cacert", "absent"], "absent: cannot read"),
        ([tls], "requires TLS"),
        ([f"rediss://:hunter2@{plain}"], "is this the TLS port?"),
        ([f"rediss://127.0.0.1:{free_port()},{plain}"], "is this the TLS port?"),
        ([f"redis://:hunter2@{plain}", "--cacert", ca.cert], "write rediss://"),
        ([f"redis://me:hunter2@{plain}"], "WRONGPASS"),
        ([f"redis://me:hunter2@{plain}/3"], "does not select a database"),
        ([f"redis://me:hunter2,hunter2@{plain}"], "%2C"),
        ([f"redis://me:hunter2/@{plain}"], "%2F"),
        ([f"127.0.0.1:{free_port()},127.0.0.1:{free_port()}"], "none of the 2 addresses"),
    ]:
        error = piccolo("status", "-u", *words, code=1)
        assert expected in error and "hunter2" not in error


def test_import_reads_a_redis_over_tls(node, make_redis, ca, piccolo):
    own, port = ca.issue("both", usage="serverAuth,clientAuth"), free_port()
    files = ["--tls-cert-file", own.cert, "--tls-key-file", own.key, "--tls-ca-cert-file", ca.cert]
    source = make_redis("--bind", "127.0.0.1", "--tls-port", str(port), *files)
    source.client().set("key", "value")
    words = ["import", f"rediss://127.0.0.1:{port}", "-u", "{}:{}".format(*node.redis_address)]
    assert "not signed by a trusted CA" in piccolo(*words, code=1)
    piccolo(*words, "--source-cacert", ca.cert, "--source-cert", own.cert, "--source-key", own.key)
    assert node.client().get("key") == "value"
    piccolo("import", f"redis://name@127.0.0.1:{source.port}", *words[2:])


def tls_options(identity, port):
    files = ["--tls-cert-file", identity.cert, "--tls-key-file", identity.key, "--tls-ca-cert-file", identity.ca]
    return ["--bind", "127.0.0.1", "--tls-port", str(port), *files]


@pytest.mark.parametrize("key", [ECDSA, "rsa:2048"], ids=["ecdsa", "rsa"])
@pytest.mark.parametrize("protocol", ["TLSv1.2", "TLSv1.3"])
def test_import_accepts_version_1_certificates(node, make_redis, ca, piccolo, protocol, key):
    own, port = ca.issue_version_1("old", key=key), free_port()
    source = make_redis(*tls_options(own, port), "--tls-protocols", protocol).client()
    source.set("key", "value")

    def imports(*options, query="", code=0):
        words = ["import", f"rediss://127.0.0.1:{port}{query}", "-u", "{}:{}".format(*node.redis_address)]
        return piccolo(*words, "--source-cert", own.cert, "--source-key", own.key, *options, code=code)

    trusted, named = ["--source-cacert", ca.cert], ["--source-sni", f"{ca.directory.name}-old"]
    imports("--source-insecure")
    assert node.client().get("key") == "value"
    imports(*trusted, *named)
    imports(*trusted, query="?ssl_check_hostname=false")
    assert "not valid for name" in imports(*trusted, code=1)
    namesake = Authority(ca.directory / ca.directory.name)
    assert "not signed by a trusted CA" in imports("--source-cacert", namesake.cert, *named, code=1)
    expired = ca.issue_version_1("expired", dates=EXPIRED)
    source.config_set("tls-cert-file", str(expired.cert), "tls-key-file", str(expired.key))
    assert "expired at" in imports(*trusted, query="?ssl_check_hostname=false", code=1)


def test_import_uses_the_host_names_of_a_redis_cluster(node, make_redis, ca, piccolo):
    own = ca.issue("named", names="DNS:localhost", usage="serverAuth,clientAuth")
    options = ["--cluster-enabled", "yes", "--tls-cluster", "yes", "--tls-auth-clients", "no"]
    options += ["--cluster-announce-hostname", "localhost", "--cluster-port"]
    ports = [(free_port(), free_port()) for _ in range(2)]
    first, second = [make_redis(*tls_options(own, port), *options, str(bus)).client() for port, bus in ports]
    first.execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 8000)
    second.execute_command("CLUSTER", "ADDSLOTSRANGE", 8001, 16383)
    first.execute_command("CLUSTER", "MEET", "127.0.0.1", *ports[1])
    for client, key in [(first, "b"), (second, "a")]:
        wait_until(lambda it=client: b"state:ok" in it.execute_command("CLUSTER", "INFO"), "it serves", 60, 0.1)
        client.set(key, key)
    wait_until(lambda: first.execute_command("CLUSTER", "NODES").count(b"localhost") == 2, "both names are known")
    target = "{}:{}".format(*node.redis_address)
    piccolo("import", f"rediss://localhost:{ports[0][0]}", "-u", target, "--source-cacert", ca.cert)
    assert node.client().mget("a", "b") == ["a", "b"]


def test_bench_sends_the_password_of_the_environment_only_where_it_is_needed(make_node, piccolo):
    nodes = make_node(redis__password="secret").start(), make_node().start()
    locked, unlocked = ("{}:{}".format(*node.redis_address) for node in nodes)
    bench = "bench", "--op", "fill", "--keys", "3", "-u"
    piccolo(*bench, locked, "--vs", unlocked, PICCOLO_PASSWORD="secret")
    piccolo(*bench, unlocked, PICCOLO_PASSWORD="secret")
    assert "cmdstat_auth" not in nodes[1].client().info("commandstats")
    assert "WRONGPASS" in piccolo(*bench, locked, code=1, PICCOLO_PASSWORD="other")
