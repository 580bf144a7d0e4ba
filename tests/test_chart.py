"""The Helm chart's values and rendered objects, without a cluster."""

import re
import subprocess

import pytest
import yaml

from support.manifests import DEPLOY
from support.node import ROOT

FULL_VALUES = "tests/kubernetes/full-values.yaml"


@pytest.fixture
def helm(tool, tmp_path):
    def run(line, code=0):
        how = {"cwd": ROOT, "env": {"HOME": tmp_path}, "capture_output": True, "text": True}
        result = subprocess.run([tool("PICCOLO_HELM"), *line.split()], check=False, **how)
        assert result.returncode == code, result.stdout + result.stderr
        return result.stderr if code else result.stdout

    return run


def documents(text):
    return list(yaml.safe_load_all(text))


def rendered(helm, values):
    """The spec of the first object of each kind."""
    return {it["kind"]: it.get("spec") for it in reversed(documents(helm(f"template cache deploy/helm {values}")))}


@pytest.mark.parametrize("options", ["", f"--values {FULL_VALUES}"], ids=["default", "full"])
def test_helm_lint_passes(helm, options):
    assert "0 chart(s) failed" in helm(f"lint --strict deploy/helm {options}")


def test_the_plain_manifest_is_current(helm):
    command = "template piccolo deploy/helm --no-hooks"
    advice = f"run: helm {command} > deploy/kubernetes.yaml"
    assert documents((DEPLOY / "kubernetes.yaml").read_text()) == documents(helm(command)), advice


def test_the_chart_has_the_version_of_the_workspace():
    chart = yaml.safe_load((DEPLOY / "helm/Chart.yaml").read_text())
    version = re.search(r'^version = "(.*)"', (ROOT / "Cargo.toml").read_text(), re.MULTILINE)[1]
    assert chart["version"] == chart["appVersion"] == version


@pytest.mark.parametrize(
    "options, message",
    [
        ("piccolo --set replicas=2", "replicas.*3"),
        ("piccolo --set replicaCount=5", "replicaCount.*not allowed"),
        ("piccolo --set tls.enabled=true", "tls.*enabled.*not allowed"),
        ("piccolo --set storage.size=10GB", "storage.size.*Gi"),
        ("piccolo --set antiAffinity=soft", "antiAffinity.*required.*preferred"),
        ("piccolo --set resources.limits.memory=null", "resources.limits.*memory"),
        ("piccolo --set replicationFactor=5", "replicationFactor is 5, but replicas is only 3"),
        ("piccolo --set replicas=5,scaleDownTo=3", "scaleDownTo is 3, but replicas is 5"),
        ("piccolo --set zones.spread=required,zones.names={a,b}", "at least three zones"),
        ("piccolo --set backup.url=bucket", "backup.url.*s3://"),
        ("piccolo --set backup.region=eu", "backup.region has no effect without backup.url"),
        ("piccolo --set config.redis.bind_port=1", "config.redis.bind_port is managed by the chart"),
        ("piccolo --set config.cluster.shards=2", "config.cluster.shards is managed by the chart"),
        ("piccolo --set resources.limits.cpu=0.25", "requests.cpu is 500m, which exceeds"),
        ("my.cache", "choose another release name"),
    ],
)
def test_a_bad_value_is_named(helm, options, message):
    assert re.search(message, helm(f"template {options} deploy/helm", code=1))


def test_the_network_policy_without_clients_admits_only_the_release(helm):
    values = '--set-json networkPolicy={"enabled":true,"clients":[]}'
    specs = rendered(helm, values)
    nodes, job = ({"matchLabels": specs[kind]["template"]["metadata"]["labels"]} for kind in ("StatefulSet", "Job"))
    assert specs["NetworkPolicy"]["podSelector"] == nodes != job
    assert specs["NetworkPolicy"]["ingress"] == [
        {"from": [{"podSelector": nodes}]},
        {"from": [{"podSelector": job}], "ports": [{"port": 6379}, {"port": 6380}, {"port": 8379}]},
    ]


def test_sentinel_and_cluster_ports_are_reachable(helm):
    ports = "config.redis.sentinel_port=26379,config.redis.cluster_port=7379"
    specs = rendered(helm, f"--set networkPolicy.enabled=true,{ports}")
    (container,) = specs["StatefulSet"]["template"]["spec"]["containers"]
    for name, port in (("sentinel", 26379), ("cluster", 7379)):
        assert {"name": name, "containerPort": port} in container["ports"]
        assert {"name": name, "port": port, "targetPort": name} in specs["Service"]["ports"]
        assert {"port": port} in specs["NetworkPolicy"]["ingress"][1]["ports"]


@pytest.mark.parametrize("option", ["--set", "--set-json"], ids=["integer", "float"])
def test_a_numeric_tag_and_lower_limits_are_accepted(helm, option):
    specs = rendered(helm, f"{option} image.tag=1234567 --set resources.limits.memory=512Mi,resources.limits.cpu=1")
    (container,) = specs["StatefulSet"]["template"]["spec"]["containers"]
    assert container["image"] == "piccolo:1234567"
    assert container["resources"] == {"requests": {"cpu": "500m"}, "limits": {"cpu": 1, "memory": "512Mi"}}
