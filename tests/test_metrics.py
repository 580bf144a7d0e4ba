"""/metrics, and the files of deploy/monitoring under a real Prometheus."""

import json
import re
import shutil
import subprocess
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import urlencode

import pytest

from support.node import ROOT, free_port
from support.waiting import wait_until
from support.web import fetch, metrics

MONITORING = ROOT / "deploy/monitoring"


@pytest.mark.quick
def test_metrics_count_what_happened(node):
    redis, before = node.connect(), metrics(node)
    for key in range(10):
        redis.call("SET", key, "x")
    redis.call("MGET", 1, 2, "none")
    redis.call("SAVE")
    fetch(node, "/incr/1")
    grown = {name: value - before.get(name, 0) for name, value in metrics(node).items()}
    for name, count in {
        'redis_commands_total{cmd="set"}': 10,
        'redis_commands_latencies_usec_bucket{cmd="set",le="+Inf"}': 10,
        'redis_commands_failed_calls_total{cmd="incr"}': 1,
        'redis_errors_total{err="ERR"}': 1,
        'redis_db_keys{db="db0"}': 10,
        "redis_keyspace_misses_total": 1,
        'piccolo_http_responses_total{code="400"}': 1,
        "piccolo_snapshot_failures_total": 0,
    }.items():
        assert grown[name] == count, name
    for name, least in {"commit": 9, "wal_fsync": 9, "snapshot": 1}.items():
        assert grown[f"piccolo_{name}_duration_seconds_count"] >= least, name
        assert grown[f"piccolo_{name}_duration_seconds_sum"] > 0, name


def test_promtool_accepts_metrics_and_rules(make_node, ca, tool, tmp_path):
    promtool = tool("PICCOLO_PROMTOOL")
    node = make_node(**ca.issue("node").settings, backup__url=f"file://{tmp_path}/archive").start()
    fetch(node, "/", ["EVAL", "return redis.error_reply(ARGV[1])", 0, 'A"\\}B oops'])
    text = fetch(node, "/metrics").body
    assert b'err="A\\"\\\\}B"' in text
    subprocess.run([promtool, "check", "metrics"], input=text, check=True, timeout=60)
    subprocess.run([promtool, "check", "rules", MONITORING / "alerts.yml"], check=True, timeout=60)
    families = set(re.findall(r"# TYPE (\w+)", text.decode()))
    used = re.findall(r"\b(?:redis|piccolo)_\w+", (MONITORING / "alerts.yml").read_text())
    assert {name.removesuffix("_bucket") for name in used} <= families
    manual = (ROOT / "docs/monitoring.md").read_text()
    assert [name for name in families if name.startswith("piccolo_") and f"`{name}`" not in manual] == []


@pytest.mark.quick
def test_memory_refusals_have_their_series_before_the_first_error(node):
    def series():
        now = metrics(node)
        return now.get('redis_errors_total{err="OOM"}'), now.get("piccolo_memory_full")

    wait_until(lambda: series() == (0, 0), "both are 0")
    client = node.client()
    client.set("large", bytes(2 << 20))
    client.config_set("maxmemory", "1mb")
    assert b"OOM" in fetch(node, "/set/a/1").body
    wait_until(lambda: series() == (1, 1), "both are 1")
    client.delete("large")
    client.config_resetstat()
    wait_until(lambda: series() == (0, 0), "both are 0 again")


@pytest.fixture
def start_prometheus(tool, tmp_path):
    """Starts one with the shipped configuration. Returns a function from a query to its values."""
    program, port, processes = tool("PICCOLO_PROMETHEUS"), free_port(), []

    def query(expression):
        with closing(HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
            try:
                connection.request("GET", "/api/v1/query?" + urlencode({"query": expression}))
            except ConnectionRefusedError:
                return []
            response = connection.getresponse()
            series = [] if response.status == 503 else json.load(response)["data"]["result"]
            return [float(each["value"][1]) for each in series if each["value"][1] != "NaN"]

    def start(nodes, password):
        home = shutil.copytree(MONITORING, tmp_path / "prometheus")
        targets = json.dumps(["{}:{}".format(*node.bound("http")) for node in nodes])
        config, count = re.subn(r"targets: .*", f"targets: {targets}", (home / "prometheus.yml").read_text())
        assert count == 1
        (home / "prometheus.yml").write_text(config.replace("15s", "1s"))
        (home / "piccolo-password").write_text(password)
        options = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address=127.0.0.1:{port}"]
        processes.append(subprocess.Popen([program, *options], cwd=home, stdin=subprocess.DEVNULL))
        return query

    yield start
    for process in processes:
        process.kill()
        process.wait()


def test_prometheus_answers_every_grafana_query_and_sees_a_failover(make_cluster, start_prometheus):
    cluster = make_cluster(3, redis__password="secret").start()
    query = start_prometheus(cluster.nodes, "scrape")
    user = ["ACL", "SETUSER", "prometheus", "on", ">scrape", "+info"]
    wait_until(lambda: fetch(cluster.nodes[0], "/", user).status == 200, "the user is created", 60)

    def wait_for_data(expression):
        def write_and_query():
            fetch(cluster.running()[0], "/incr/n")
            return query(expression)

        wait_until(write_and_query, expression, 60, interval=0.1)

    wait_for_data("sum(up) == 3 and sum(piccolo_ready) == 3 and sum(piccolo_shard_is_leader) == 1")
    for panel in json.loads((MONITORING / "grafana.json").read_text())["panels"]:
        for target in panel["targets"]:
            expression = target["expr"].replace("$namespace", "").replace("$job", "piccolo")
            wait_for_data(expression.replace("$__rate_interval", "1m"))

    before = {node: metrics(node) for node in cluster.nodes}
    cluster.leader().kill()
    for alert in ("PiccoloNodeDown", "PiccoloClusterDegraded"):
        wait_for_data(f'ALERTS{{alertname="{alert}"}}')
    wait_for_data("sum(up) == 2 and sum(piccolo_shard_is_leader) == 1 and max(piccolo_shard_voters_up) == 2")
    for name in ("piccolo_elections_total", "piccolo_leader_changes_total"):
        assert any(metrics(node)[name] > before[node][name] for node in cluster.running()), name
