"""The connection options of the subcommands."""

import json
import os

import pytest

from support.certificates import Authority
from support.node import environment, free_port, run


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
