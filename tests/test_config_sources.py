"""Configuration by environment and secret files, paths, strict ports and initial settings."""

import socket

import pytest

from support.node import environment, options, run
from support.resp import ReplyError
from support.waiting import wait_until


def check(directory, text="", **variables):
    (directory / "config.toml").write_text(text)
    return run("--check", cwd=directory, env=environment(**variables))


def test_a_password_file_named_by_the_environment_overrides_the_configuration_file(make_node):
    node = make_node()
    (node.folder / "config.toml").write_text("redis.password = 'old'")
    (node.folder / "password").write_bytes("\ufeffpäss word\r\n \r\n".encode())
    with node.start(PICCOLO_REDIS_PASSWORD_FILE="password").connect() as client:
        with pytest.raises(ReplyError, match="WRONGPASS"):
            client.call("AUTH", "old")
        assert client.call("AUTH", "päss word") == "OK"


def test_a_secret_file_matches_the_same_secret_given_inline(make_node, tmp_path):
    (tmp_path / "secret").write_text("0123456789abcdef\n")
    first = make_node(discovery__secret="0123456789abcdef").start()
    second = make_node(discovery__hosts=first.settings["discovery.hosts"], discovery__secret_file="~/secret")
    assert second.start(HOME=str(tmp_path)).info()["cluster_id"] == first.info()["cluster_id"]


@pytest.mark.parametrize(
    "content, cause",
    [
        (None, "No such file"),
        (b"\n", "is empty"),
        (b"hunter2\nhunter3\n", "several lines"),
        (b"hunter2\xff", "not valid UTF-8"),
        ("hunter2".encode("utf-16"), "UTF-16"),
        (b"hunter2", "at least 16"),
    ],
)
def test_a_bad_secret_file_is_reported_without_its_content(tmp_path, content, cause):
    if content:
        (tmp_path / "secret").write_bytes(content)
    result = check(tmp_path, "discovery.secret_file = 'secret'")
    assert result.returncode == 2 and "config.toml:1:25" in result.stderr
    assert cause in result.stderr and "hunter" not in result.stderr


@pytest.mark.parametrize(
    "name, meant",
    [
        ("PASSWORD", "REDIS_PASSWORD"),
        ("PORT", "REDIS_BIND_PORT"),
        ("URL", "BACKUP_URL"),
        ("REDIS_URL", "BACKUP_URL"),
        ("HOSTS", "DISCOVERY_HOSTS"),
        ("MAXMEMORY", "SETTINGS_MAXMEMORY"),
    ],
)
def test_a_variable_without_effect_is_a_warning(tmp_path, name, meant):
    result = check(tmp_path, **{f"PICCOLO_{name}": "31337"})
    assert result.returncode == 0 and f"warning: PICCOLO_{name}: " in result.stderr
    assert f"PICCOLO_{meant}" in result.stderr and "31337" not in result.stderr


@pytest.mark.parametrize(
    "name, meant, text",
    [
        ("REDIS_PASWORD", "REDIS_PASSWORD", "redis.password = 'x'"),
        ("REQUIREPASS", "REDIS_PASSWORD", "redis.password = 'x'"),
        ("DISCOVERY_SECERT", "DISCOVERY_SECRET", "discovery.secret = '0123456789abcdef'"),
        ("DISCOVERY_HOST", "DISCOVERY_HOSTS", "discovery.hosts = ['127.0.0.1:19919']"),
        ("DATA_DIR", "NODE_DATA_DIR", "node.data_dir = 'data'"),
        ("BACKUP_URI", "BACKUP_URL", "backup.url = 'file:///archive'"),
        ("BACKUP_KEYFILE", "BACKUP_KEY_FILE", None),
        ("DISCOVERY_TSL", "DISCOVERY_TLS", None),
        ("TLS_CLIENT_AUHT", "TLS_CLIENT_AUTH", None),
        ("REDIS_PLAIN_TEXT", "REDIS_PLAINTEXT", None),
    ],
)
def test_a_misspelt_protection_stops_startup_unless_another_source_sets_it(tmp_path, name, meant, text):
    variable = {f"PICCOLO_{name}": "31337"}
    result = check(tmp_path, **variable)
    assert result.returncode == 2 and f"PICCOLO_{meant}," in result.stderr and "31337" not in result.stderr
    if text:
        result = check(tmp_path, text, **variable)
        assert result.returncode == 0 and f"warning: PICCOLO_{name}: " in result.stderr


@pytest.mark.parametrize("name", ["PICCOLO_REDIS_PASSWORD", "PICCOLO_DISCOVERY_SECRET"])
def test_a_secret_that_ends_in_a_newline_is_a_warning(tmp_path, name):
    for end in ("\n", "\r", ""):
        result = check(tmp_path, **{name: "hunter2-hunter2-hunter2" + end})
        assert result.returncode == 0 and "hunter" not in result.stderr
        assert (f"warning: {name}: " in result.stderr and "ends in a newline" in result.stderr) == bool(end)


def test_a_refused_password_variable_that_ends_in_a_newline_is_explained(make_node):
    node = make_node(redis__password="hunter2").start()
    address = "{}:{}".format(*node.redis_address)
    result = run("status", "--address", address, cwd=node.folder, env=environment(PICCOLO_PASSWORD="hunter2\n"))
    assert result.returncode == 1 and "PICCOLO_PASSWORD ends in a newline" in result.stderr


@pytest.mark.parametrize(
    "text",
    [
        "redis.password = '${HUNTER}'",
        "discovery.secret = '${HUNTER_OF_THE_CLUSTER}'",
        "node.data_dir = '$HUNTER/data'",
        "node.name = 'db-${HUNTER}'",
    ],
)
def test_a_variable_reference_stops_startup(tmp_path, text):
    result = check(tmp_path, text, HUNTER="2")
    assert result.returncode == 2 and "variables are not expanded" in result.stderr and "HUNTER" not in result.stderr


def test_an_empty_variable_does_not_leave_a_backup_unencrypted(tmp_path):
    assert check(tmp_path, PICCOLO_BACKUP_KEY_FILE="").returncode == 0
    result = check(tmp_path, PICCOLO_BACKUP_KEY_FILE="", PICCOLO_BACKUP_URL="file:///archive")
    assert result.returncode == 2 and "PICCOLO_BACKUP_KEY_FILE: the value is empty" in result.stderr


def test_a_secret_file_may_hold_what_looks_like_a_variable_reference(tmp_path):
    (tmp_path / "password").write_text("${HUNTER}")
    assert check(tmp_path, "redis.password_file = 'password'").returncode == 0


def test_a_tilde_is_the_home_directory_unless_a_literal_one_holds_data(make_node, tmp_path):
    home = tmp_path / "user"
    node = make_node(node__data_dir="~/data").start(HOME=str(home))
    node.client().set("city", "Oslo")
    assert node.stop() == 0
    assert not (node.folder / "~").exists()
    home.rename(node.folder / "~")
    assert node.start(HOME=str(home)).client().get("city") == "Oslo"
    node.wait_for_text("a directory named `~`")
    assert not home.exists()


@pytest.mark.parametrize("key", ["discovery.bind_port", "redis.bind_port", "http.bind_port"])
def test_strict_ports_fail_on_a_port_in_use(make_node, key):
    node = make_node(node__strict_ports=True)
    with socket.create_server(("127.0.0.1", 0)) as other:
        result = run(*options({**node.settings, key: other.getsockname()[1]}), cwd=node.folder)
    assert result.returncode == 1 and "in use" in result.stderr and key in result.stderr, result.stderr


def test_settings_are_initial_values(make_node):
    node = make_node()
    (node.folder / "config.toml").write_text("[settings]\nmaxmemory = '64Mi'\nlatency_tracking = false")
    client = node.start(PICCOLO_SETTINGS_MAXMEMORY_POLICY="AllKeys-LRU").client()
    expected = {"maxmemory": str(64 << 20), "maxmemory-policy": "allkeys-lru", "latency-tracking": "no"}
    assert client.config_get(*expected) == expected
    client.config_set("maxmemory", 0)
    node.kill()
    client = node.start("--set", "settings.timeout=600").client()
    expected |= {"maxmemory": "0", "timeout": "600"}
    assert client.config_get(*expected) == expected
    assert node.wait_for_text("CONFIG SET maxmemory")["level"] == "WARN"


def test_nodes_with_different_initial_settings_agree_on_one_value(make_cluster):
    cluster = make_cluster(3, cluster__shards=2)
    for number, node in enumerate(cluster.nodes, 1):
        node.settings |= {"settings.timeout": 600 + number, "settings.script-max-steps": 5000}
    cluster.start()

    def values(name):
        return {node.client().config_get(name)[name] for node in cluster.nodes}

    wait_until(lambda: values("timeout") in ({"601"}, {"602"}, {"603"}), "one value wins", 60)
    wait_until(lambda: values("script-max-steps") == {"5000"}, "a setting is applied", 60)


@pytest.mark.parametrize(
    "text, cause",
    [
        ("maxmemory = '1gb'", "did you mean `settings.maxmemory`"),
        ("[redis]\nmaxmemory = '1gb'", "did you mean `settings.maxmemory`"),
        ("maxmemory 1gb", "redis.conf"),
        ("settings.maxmemroy = 1", "did you mean `settings.maxmemory`"),
        ("settings.maxmemory-policy = 'lru'", "allkeys-lru"),
        ("settings.requirepass = 'x'", "did you mean `redis.password`"),
        ("settings.appendfsync = 'no'", "did you mean `storage.fsync`"),
    ],
)
def test_a_misplaced_or_invalid_setting_is_explained(tmp_path, text, cause):
    result = check(tmp_path, text)
    assert result.returncode == 2 and cause in result.stderr, result.stderr
