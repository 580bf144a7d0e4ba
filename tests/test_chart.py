"""The Helm chart's values and rendered objects, without a cluster."""

import re
import subprocess

import pytest
import yaml

from support.certificates import Authority
from support.manifests import DEPLOY
from support.node import ROOT, free_port
from support.node import run as run_piccolo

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
        ("piccolo --set tls.clientSecretName=a", "no effect without tls.secretName"),
        ("piccolo --set backup.url=s3://a,backup.otherKeySecretName=a", "set backup.keySecretName too"),
        ("piccolo --set backup.url=file:///data/archive", "a directory in extraVolumeMounts"),
        ("piccolo --set extraEnv[0].name=PICCOLO_REDIS_BIND_PORT", "PICCOLO_REDIS_BIND_PORT is managed by the chart"),
        ("piccolo --set extraVolumes[0].name=data", "the name data is taken"),
        ("piccolo --set extraVolumeMounts[0].name=a,extraVolumeMounts[0].mountPath=/a", "a is not in extraVolumes"),
        ("piccolo --set tiering.diskLimit=7169Mi", "needs volumes of 11Gi.*have 10Gi"),
        ("piccolo --set tiering.diskLimit=5G,resources.limits.memory=2000000000", "needs volumes of 11Gi"),
        ("piccolo --set tiering.diskLimit=5GiB", "tiering.diskLimit.*Gi"),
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


def variables(container):
    return {it["name"]: it.get("value") for it in container["env"]}


def mounted(pod, container):
    """The volume at each path."""
    volumes = {it["name"]: it for it in pod["volumes"]} | {"data": None}
    return {it["mountPath"]: volumes[it["name"]] for it in container["volumeMounts"]}


def test_extra_variables_and_volumes_reach_the_nodes_and_the_jobs(helm):
    specs = rendered(helm, f"--values {FULL_VALUES} --set backup.url=file:///extra/archive")
    for kind in ("StatefulSet", "Job"):
        pod, has_backup = specs[kind]["template"]["spec"], kind == "StatefulSet"
        (container,) = pod["containers"]
        env, volumes = variables(container), mounted(pod, container)
        assert env["TZ"] == "UTC" and volumes["/extra"]["secret"] == {"secretName": "piccolo-tls"}
        for name in ("AWS_CA_BUNDLE", "PICCOLO_BACKUP_INTERVAL_SECONDS", "PICCOLO_BACKUP_OTHER_KEY_FILE"):
            assert (name in env) == has_backup
        assert ("/backup-other-key" in volumes) == has_backup


def test_each_hook_has_a_client_certificate_that_the_nodes_accept(helm, make_node, ca, tmp_path):
    specs = rendered(helm, "--set tls.secretName=nodes,tls.clientSecretName=clients")
    pods = [specs[kind]["template"]["spec"] for kind in ("StatefulSet", "Job")]
    secrets = {"nodes": ca.issue("node"), "clients": Authority(tmp_path / "clients").issue("hook", usage="clientAuth")}

    def resolved(text, pod, container):
        def local(match):
            identity = secrets[mounted(pod, container)[match[1]]["secret"]["secretName"]]
            return str({"tls.crt": identity.cert, "tls.key": identity.key, "ca.crt": identity.ca}[match[2]])

        return re.sub(r"(/[-\w]+)/(\S+)", local, text)

    (main,), port = pods[0]["containers"], free_port()
    env = {name: resolved(text, pods[0], main) for name, text in variables(main).items() if "_TLS_" in name}
    make_node(redis__tls_port=port).start(**env)
    health = "health", "-u", f"127.0.0.1:{port}", "--cacert", ca.cert
    for pod in pods:
        for container in pod["containers"] + pod.get("initContainers", []):
            options = resolved(variables(container)["CLIENT_CERTIFICATE"], pod, container).split()
            assert run_piccolo(*health, *options, cwd="/").returncode in (0, 3)
    assert run_piccolo(*health, cwd="/").returncode == 1


def test_the_default_grace_period_leaves_time_for_a_drain(helm):
    assert rendered(helm, "")["StatefulSet"]["template"]["spec"]["terminationGracePeriodSeconds"] == 900


@pytest.mark.parametrize(
    ("values", "limit"),
    [("=null", 0), (".diskLimit=7Gi", 7 << 30), (".diskLimit=1.5T,tiering.volumeSize=2Ti", 15 * 10**11)],
)
def test_the_disk_limit_of_tiering_reaches_the_node(helm, make_node, values, limit):
    (container,) = rendered(helm, f"--set tiering{values}")["StatefulSet"]["template"]["spec"]["containers"]
    env = {name: text for name, text in variables(container).items() if "TIERING" in name}
    assert make_node().start(**env).client().info("tiering")["tiering_disk_limit"] == limit
