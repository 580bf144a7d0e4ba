"""The data API: its forms, its access checks and its limits, and Upstash's own clients."""

import json
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest
import upstash_redis
from upstash_redis.errors import UpstashError

from support.node import ROOT, Node, environment
from support.sizes import full_only
from support.waiting import wait_until
from support.web import basic, fetch, metrics, result, send, url

WRITE = ["SET", "a", "1"]
DATA_ROUTES = [
    ("/", WRITE),
    ("/set/a/1", None),
    ("/set/a", b"1"),
    ("/pipeline", [WRITE]),
    ("/multi-exec", [WRITE]),
    ("/subscribe/a", None),
    ("/psubscribe/a", b""),
    ("/monitor", None),
    ("/piccolo/status", None),
    ("/dashboard/history", None),
    ("/dashboard/cluster", None),
    ("/dashboard/others", None),
    ("/dashboard/save", ["a", [["TYPE", "a"]], ["none"], [WRITE]]),
    ("/dashboard/digest", WRITE),
]
ROUTES = [*DATA_ROUTES, ("/metrics", None)]


def statuses(node, routes, **headers):
    return {fetch(node, path, body, **headers).status for path, body in routes}


@pytest.mark.quick
def test_commands_come_in_the_path_the_query_or_the_body(node):
    redis = node.connect()
    assert result(node, "/set/a%2Fb/c+d%FF?EX=1000&NX") == "OK"
    assert redis.call("GET", "a/b") == b"c+d\xff" and redis.call("TTL", "a/b") > 0
    assert result(node, "/get/a%2Fb") == {"base64": "Yytk/w=="}
    assert result(node, "/set/raw?EX=1000", b'["\r\n\0') == "OK"
    assert result(node, "/mget/raw/none") == ['["\r\n\0', None]
    assert result(node, "/", b'["RPUSH", "l", 123456789012345678901234567890, 1.10, true, "", {"base64": "/w=="}]') == 5
    assert redis.call("LRANGE", "l", 0, -1) == [b"123456789012345678901234567890", b"1.10", b"true", b"", b"\xff"]
    assert result(node, "/lrange/l/2/4", upstash_encoding="base64") == ["dHJ1ZQ==", "", "/w=="]
    assert fetch(node, "/lindex/l/4", upstash_response_format="resp2").body == b"$1\r\n\xff\r\n"
    assert result(node, "/incrby/n/9223372036854775807", piccolo_database="3") == 2**63 - 1
    assert result(node, "/exists/n") == 0
    assert fetch(node, "/set/n/1", piccolo_database="16").status == 400
    assert fetch(node, "/set/n/1", method="HEAD").status == 405
    assert result(node, "/exists/n") == 0
    assert result(node, "/hset/h?a=&b=") == 2
    refused = fetch(node, "/get/l")
    assert refused.status == 400 and refused.json["error"].startswith("WRONGTYPE")


@pytest.mark.quick
def test_pipelines_and_transactions(node):
    commands = [["SET", "a", "x"], ["INCR", "a"], ["PUBLISH", "c", "m"], ["GET", "a"]]
    error = {"error": "ERR value is not an integer or out of range"}
    for path in ("/pipeline", "/multi-exec"):
        assert fetch(node, path, commands).json == [{"result": "OK"}, error, {"result": 0}, {"result": "x"}]
    for bad in (["GET"], ["EXEC"], ["discard"], ["RESET"]):
        assert fetch(node, "/multi-exec", [WRITE, bad, WRITE]).status == 400
    assert result(node, "/get/a") == "x"
    long = fetch(node, "/pipeline", [["INCR", "n"], ["ECHO", "x" * 1000]] * 2000).json
    assert [reply["result"] for reply in long[::2]] == list(range(1, 2001))


@pytest.mark.quick
def test_concurrent_saves_of_the_dashboard_lose_no_update(node: Node) -> None:
    def increment(_: int) -> bool:
        seen = result(node, "/get/a")
        response = fetch(node, "/dashboard/save", ["a", [["GET", "a"]], [seen], [["SET", "a", int(seen) + 1]]])
        assert response.json in ([{"result": "OK"}], {"result": None})
        return response.json != {"result": None}

    result(node, "/set/a/0")
    with ThreadPoolExecutor(8) as pool:
        saves = sum(pool.map(increment, range(200)))
    assert 0 < saves == int(result(node, "/get/a"))
    for invalid in (["a"], ["a", [], [], [WRITE]], [None, [["GET", "a"]], [saves], [WRITE]]):
        assert fetch(node, "/dashboard/save", invalid).status == 400


def test_every_route_refuses_missing_and_wrong_credentials(make_node):
    node = make_node(redis__password="default:secret").start()
    wrong = [None, "", "Bearer", "Bearer wrong", "Basic !", basic("default", ""), basic("nobody", node.password)]
    for header in wrong:
        assert statuses(node, ROUTES, authorization=header) == {401}, header
    assert fetch(node, f"/set/a/1?_token={node.password}", authorization=None).status == 401
    assert result(node, "/dbsize") == result(node, "/dbsize", authorization=basic("default", node.password)) == 0
    assert any(entry["username"] == "nobody" for entry in node.client().acl_log())
    for path in ("/", "/dashboard/main.js"):
        page = fetch(node, path, authorization=None)
        assert page.status == 200 and "default-src 'none'" in page.headers["content-security-policy"]
    assert fetch(node, "/dashboard/../Cargo.toml").status == 404


def test_wrong_credentials_are_reported_first_and_without_the_body(make_node):
    node = make_node(redis__password="secret").start()
    assert fetch(node, "/pipeline", b"[", authorization="Bearer wrong").status == 401
    with closing(send(node, "/set/a", b"1", content_length="2", authorization="Bearer wrong")) as partial:
        assert partial.getresponse().status == 401
    with closing(send(node, "/set/a", b"1", content_length="2")) as partial:
        wait_until(lambda: len(node.client().client_list()) > 1, "the request has logged in")
        partial.send(b"2")
        assert partial.getresponse().status == 200
    assert result(node, "/get/a") == "12"


@pytest.mark.parametrize("unit", ["x", "é€", '"\\\0'])
def test_strings_of_any_length_are_converted(node, unit):
    redis = node.client()
    for count in (1, 4096, 12_288, 12_289, 100_000, 1_100_000):
        redis.set("a", unit * count)
        assert result(node, "/get/a") == unit * count


def test_without_a_password_only_metrics_need_no_header(node):
    assert statuses(node, DATA_ROUTES, authorization=None) == {401}
    assert metrics(node, authorization=None)["redis_up"] == 1


def test_metrics_can_be_public(make_node):
    node = make_node(redis__password="secret", http__metrics_auth=False).start()
    assert metrics(node, authorization=None)["redis_up"] == 1
    assert statuses(node, DATA_ROUTES, authorization=None) == {401}


@pytest.mark.quick
def test_acls_apply(node):
    redis = node.connect()
    redis.call("ACL", "SETUSER", "app", "on", ">p:w", "~app:*", "+set", "+eval", "+exec")
    for app in (basic("app", "p:w"), "Bearer app:p:w"):
        assert result(node, "/set/app:1/x", authorization=app) == "OK"
    refused = [route for route in ROUTES if route[0] not in ("/pipeline", "/dashboard/others")]
    assert statuses(node, refused, authorization=app) == {403}
    assert fetch(node, "/dashboard/others", authorization=app).json == []
    assert fetch(node, "/pipeline", [WRITE], authorization=app).json[0]["error"].startswith("NOPERM")
    assert "error" in fetch(node, "/", ["EVAL", "redis.call('SET', 'a', 1)", 0], authorization=app).json
    assert fetch(node, "/multi-exec", [["SET", "app:2", "x"]], authorization=app).status == 403
    assert fetch(node, "/set/a/1", authorization="Bearer app:wrong").status == 401
    assert redis.call("KEYS", "*") == [b"app:1"]
    redis.call("ACL", "SETUSER", "app", "off")
    assert fetch(node, "/set/app:1/x", authorization=app).status == 401


def test_other_web_pages_are_refused(make_node):
    node = make_node(http__allowed_hosts=["db.test"], http__allowed_origins=["https://app.test"]).start()
    for headers in [
        {"host": "page.test", "origin": "http://page.test"},
        {"host": "localhost.page.test"},
        {"host": "127.0.0.1.page.test:8379"},
        {"origin": "https://app.test.page.test"},
        {"origin": "http://127.0.0.1:1"},
        {"origin": "null"},
        {"sec_fetch_site": "cross-site"},
        {"origin": "https://page.test", "method": "OPTIONS"},
    ]:
        assert statuses(node, ROUTES, **headers) == {403}, headers
    for headers in [{"host": "DB.test:1"}, {"host": "[::1]:1"}, {"host": "localhost"}, {"origin": url(node)}]:
        assert result(node, "/dbsize", **headers) == 0
    asked = {"origin": "https://app.test", "access_control_request_headers": "authorization", "authorization": None}
    preflight = fetch(node, "/", method="OPTIONS", **asked)
    assert (preflight.status, preflight.headers["access-control-allow-headers"]) == (204, "authorization")
    assert fetch(node, "/ping", origin="https://app.test").headers["access-control-allow-origin"] == "https://app.test"


def test_other_machines_need_a_password(network_of, make_node):
    hosts = network_of(1)
    for settings, status in [({}, 403), ({"redis.password": "secret"}, 200)]:
        node = make_node(http__bind_host=hosts.address(0), **settings)
        node.enter = hosts.enter(0)
        assert statuses(node.start(), [("/ping", None), ("/metrics", None)]) == {status}
        assert fetch(node, "/livez").status == 200


def test_invalid_and_oversized_requests_run_nothing(node):
    for body, message in [
        (b"", "expected a JSON array"),
        (b'[["SET", "a", "1"]', "line 1 column 18"),
        (b'[["SET", "a", "\xff"]]', "expected a JSON array"),
        (WRITE, "command 1: expected a JSON array"),
        ([WRITE, []], "command 2: expected 1 to"),
        ([WRITE, ["SET", "a", None]], "command 2: argument 3"),
        ([WRITE, ["CLIENT", "reply", "off"]], "not available over HTTP"),
        ([WRITE, ["SUBSCRIBE", "a"]], "/subscribe/CHANNEL"),
        (b"[" * 100_000 + b"]" * 100_000, "argument 1"),
        ([WRITE] * 100_001, "1 to 100000 commands"),
    ]:
        refused = fetch(node, "/pipeline", body)
        assert refused.status == 400 and message in refused.json["error"]
    assert fetch(node, "/set/a", bytes(17 << 20)).status == 413
    assert fetch(node, "/set/a", iter([bytes(1 << 20)] * 17)).status == 413
    assert fetch(node, "/set/a", b"", content_length=str(1 << 40)).status == 413
    assert fetch(node, "/set/a/1", **{f"x{number}": "1" for number in range(101)}).status == 431
    assert result(node, "/dbsize") == 0
    assert result(node, "/set/a", bytes(16 << 20)) == "OK"
    assert "exceed 64 MiB" in fetch(node, "/pipeline", [["GET", "a"]] * 1000).json["error"]


def test_unread_responses_share_a_limit(node):
    node.connect().call("SETRANGE", "a", 50 << 20, "x")
    with ExitStack() as stack:
        unread = (send(node, "/get/a", upstash_response_format="resp2") for _ in range(3))
        assert [stack.enter_context(closing(each)).getresponse().status for each in unread] == [200, 200, 500]
        assert result(node, "/ping") == "PONG"
    wait_until(lambda: fetch(node, "/get/a", upstash_response_format="resp2").status == 200, "the memory is free", 60)


def test_idle_connections_leave_some_for_probes(make_node):
    node = make_node()
    node.enter = ["sh", "-c", 'ulimit -n 1024 && exec "$@"', "sh"]
    node.start()
    with ExitStack() as stack:
        responses = [stack.enter_context(closing(send(node, "/livez"))).getresponse() for _ in range(30)]
        assert [response.will_close for response in responses] == [False] * 24 + [True] * 6


def test_a_client_that_disconnects_while_blocked_takes_nothing(node):
    redis = node.client()

    def wait_for_blocked(count):
        wait_until(lambda: redis.info("clients")["blocked_clients"] == count, f"{count} blocked clients")

    with closing(send(node, "/blpop/jobs/0")):
        wait_for_blocked(1)
    wait_for_blocked(0)
    with closing(send(node, "/blpop/jobs/0")) as second:
        wait_for_blocked(1)
        redis.rpush("jobs", "one")
        assert second.getresponse().read() == b'{"result":["jobs","one"]}'
    wait_until(lambda: len(redis.client_list()) == 1, "the HTTP clients are gone")


@full_only
def test_slow_requests_time_out(node):
    with (
        socket.create_connection(node.bound("http"), timeout=60) as silent,
        closing(send(node, "/set/a", b"1", content_length="2")) as partial,
        closing(send(node, "/blpop/jobs/0")) as endless,
        closing(send(node, "/pipeline", [["BLPOP", "jobs", 60], ["SET", "later", 1]])) as pipeline,
    ):
        assert result(node, "/blpop/jobs/30") is None
        response = endless.getresponse()
        assert response.status == 503 and b"TRYAGAIN" in response.read()
        assert [reply["error"].split()[0] for reply in json.load(pipeline.getresponse())] == ["TRYAGAIN"] * 2
        assert not node.client().exists("later")
        assert partial.getresponse().status == 408
        assert silent.recv(1) == b""


def test_a_subscription_streams_until_its_user_is_deleted(node):
    redis = node.connect()
    redis.call("ACL", "SETUSER", "app", "on", ">pw", "&news", "+subscribe")
    with closing(send(node, "/subscribe/news", authorization=basic("app", "pw"))) as connection:
        stream = connection.getresponse()
        assert redis.call("PUBLISH", "news", "one\n\ntwo") == 1
        expected = b"data: subscribe,news,1\n\ndata: message,news,one\ndata:\ndata:two\n\n"
        assert redis.call("PUBLISH", "news", b"\xff") == 1
        expected += b'data: message,news,{"base64":"/w=="}\n\n'
        assert redis.call("PUBLISH", "news", b"a\r\n") == 1
        expected += b'data: message,news,{"base64":"YQ0K"}\n\n'
        assert stream.read(len(expected)) == expected
        redis.call("ACL", "DELUSER", "app")
        assert stream.read() == b""


def test_https(make_node, ca):
    node = make_node(http__tls=True, **ca.issue("node").settings).start()
    assert result(node, "/ping", tls=ca.context()) == "PONG"
    expiry = metrics(node, tls=ca.context())['piccolo_tls_certificate_expiry_timestamp_seconds{file="cert_file"}']
    assert expiry == 4_102_444_800  # 2100-01-01


@pytest.mark.parametrize("encoding", ["base64", None])
def test_upstash_python_client(make_node, encoding):
    node = make_node(redis__password="secret").start()
    redis = upstash_redis.Redis(url(node), "secret", rest_encoding=encoding, rest_retries=0)
    assert redis.ping() == "PONG"
    assert redis.set("city", "Tromsø", ex=1000) and redis.mset({"ok": "OK"})
    assert redis.mget("city", "ok", "none") == ["Tromsø", "OK", None]
    assert redis.hset("h", values={"a": 1}) == 1 and redis.hgetall("h") == {"a": "1"}
    assert redis.zadd("z", {"m": 0.1}) == 1 and redis.zrange("z", 0, -1, withscores=True) == [("m", 0.1)]
    assert redis.scan(0, match="c*", count=100_000) == (0, ["city"])
    assert redis.eval("return {KEYS[1], {1, ARGV[1]}}", ["k"], ["v"]) == ["k", [1, "v"]]
    for batch in (redis.pipeline(), redis.multi()):
        assert batch.set("n", 1).incr("n").get("n").exec() == [True, 2, "2"]
    with pytest.raises(UpstashError, match="WRONGTYPE"):
        redis.get("h")
    with pytest.raises(UpstashError, match="WRONGPASS"):
        upstash_redis.Redis(url(node), "wrong").get("city")


def test_upstash_javascript_client(make_node, tool):
    env = environment(NODE_PATH=tool("PICCOLO_NODE_MODULES"))
    node = make_node(redis__password="secret").start()
    subprocess.run(["node", ROOT / "tests/programs/upstash.js", url(node), "secret"], env=env, check=True, timeout=120)
    assert node.client().get("user") == '{"name":"Åse"}'
