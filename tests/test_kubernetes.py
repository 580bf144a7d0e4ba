"""The chart and the plain manifest under a real control plane. `support.kubelet` runs the pods' commands."""

import base64
import itertools
import json
import os
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import pytest

from support.archive import CREDENTIALS
from support.certificates import Authority
from support.control_plane import CORE, ControlPlane
from support.kubelet import Kubelet
from support.manifests import PASSWORD, SECRET, assert_imports_from_a_pipe, call, eventually
from support.network import SUBNET
from support.releases import CURRENT_FORMAT
from support.resp import Closed, ReplyError
from support.sizes import full_only

APPLY = "kubectl apply -f deploy/kubernetes.yaml"
APPLY_RELEASED = "kubectl apply -f tests/kubernetes/manifest-0.2.0.yaml"
INSTALL = "helm install piccolo deploy/helm"
UPGRADE = "helm upgrade piccolo deploy/helm --reset-then-reuse-values --timeout 90s"
ADOPT = f"{INSTALL} --take-ownership --server-side=false; {UPGRADE} --set image.tag=next"
SCALE_DOWN = f"{UPGRADE} --set replicas=3,scaleDownTo=3"
RESTART = "kubectl rollout restart statefulset/piccolo"
FULL_VALUES = "--values tests/kubernetes/full-values.yaml"
PREREQUISITES = (
    "kubectl apply -f tests/kubernetes/prerequisites.yaml; kubectl wait crd --all --for condition=Established"
)


@pytest.fixture
def engine(make_engine):
    return make_engine(0)


@pytest.fixture
def plane(engine, tmp_path, tool, ca):
    with closing(ControlPlane(tmp_path / "control-plane", tool, ca)) as plane:
        plane.start()
        yield plane


@pytest.fixture
def kubelet(plane, engine, ca):
    # Skips the test where there can be no machine.
    engine.make_machine(engine.network.hub.enter)
    plane.start_controllers()
    plane.add_secret("piccolo", {"password": PASSWORD, "cluster-secret": SECRET})
    for name, identity in [
        ("piccolo-tls", ca.issue("piccolo", names="DNS:piccolo.shop.svc")),
        ("piccolo-clients", Authority(ca.directory / "clients").issue("hooks", usage="clientAuth")),
    ]:
        files = {"tls.crt": identity.cert, "tls.key": identity.key, "ca.crt": identity.ca}
        plane.add_secret(name, {key: path.read_text() for key, path in files.items()})
    with closing(Kubelet(plane, engine)) as kubelet:
        yield kubelet


def status(pod):
    return json.loads(pod.exec("piccolo", "status", "--json", "-u", "unix:///tmp/piccolo.sock").stdout)


def members(pod):
    return sorted(node["name"] for node in status(pod)["nodes"])


def rolled_out(kubelet, count=3):
    """Waits until exactly that many pods exist, up to date and ready, and returns them."""

    def ready_pods():
        it = kubelet.plane.request("GET", "/apis/apps/v1/namespaces/shop/statefulsets/piccolo")
        counts = {it["status"].get(field) for field in ("replicas", "readyReplicas", "updatedReplicas")}
        if it["status"].get("observedGeneration") == it["metadata"]["generation"] and counts == {count}:
            pods = [kubelet.pods[f"piccolo-{ordinal}"] for ordinal in range(count)]
            return all(pod.is_ready and pod.is_running() and not pod.is_deleted for pod in pods) and pods

    return eventually(ready_pods, f"{count} pods are up to date and ready")


def deploy(kubelet, command, count=3):
    kubelet.plane.add_machines(range(count))
    kubelet.plane.run(command)
    return rolled_out(kubelet, count)


@contextmanager
def no_write_is_lost(kubelet):
    """Adds numbers to a set through the first three pods in turn, and looks for the acknowledged ones afterwards."""
    acknowledged, done = set(), threading.Event()

    def write():
        for number in itertools.count():
            if done.wait(0.01):
                return
            pod = kubelet.pods[f"piccolo-{number % 3}"]
            with suppress(OSError, Closed, ReplyError), pod.connect() as client:
                client.call("SADD", "written", number)
                acknowledged.add(b"%d" % number)

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            eventually(lambda: acknowledged, "a write is acknowledged")
            yield
        finally:
            done.set()
        writer.result()
    for ordinal in range(3):
        assert acknowledged <= set(call(kubelet.pods[f"piccolo-{ordinal}"], "SMEMBERS", "written"))


def assert_hook_holds(pod, rounds):
    """Waits until the preStop hook has asked for the status that often."""

    def asked():
        assert pod.is_running(), "the pod stopped while another was down"
        found = re.search(rb"cmdstat_piccolo\|status:calls=(\d+)", call(pod, "INFO", "commandstats"))
        return int(found[1]) if found else 0

    eventually(lambda: pod.hook, "the controller deletes the pod")
    before = asked()
    eventually(lambda: asked() >= before + rounds, "the hook keeps checking")


def assert_refused(kubelet, command, reason):
    """The job fails for that reason, and the StatefulSet stays as it is. Returns its log."""
    get = "kubectl get statefulset piccolo -o jsonpath={.spec}"
    spec, pods = kubelet.plane.run(get), set(kubelet.pods)
    kubelet.plane.run(command, code=1)
    [job] = set(kubelet.pods) - pods
    assert reason in kubelet.pods[job].log()
    assert kubelet.plane.run(get) == spec
    return kubelet.pods[job].log()


def unblock_helm(plane):
    """Helm leaves a refused rollback pending."""
    history = json.loads(plane.run("helm history piccolo -o json"))
    [revision] = [it["revision"] for it in history if it["status"] == "deployed"]
    plane.run(f"helm rollback piccolo {revision}")


@full_only
def test_the_api_server_accepts_default_and_full_values_and_the_upgrade(plane):
    plane.run(PREREQUISITES)
    apply = "kubectl apply --validate=strict --warnings-as-errors -f -"
    dual_stack = "--set 'ipFamilies={IPv4,IPv6}',serviceMonitor.enabled=true,tls.secretName=tls,tls.mode=optional"
    for release, values, objects in [("default", "", 8), ("full", FULL_VALUES, 10), ("dual", dual_stack, 9)]:
        assert plane.run(f"helm template {release} deploy/helm {values} | {apply}").count(" created") == objects
    plane.run(APPLY_RELEASED)
    assert "statefulset.apps/piccolo configured" in plane.run(APPLY)


@full_only
def test_a_rollout_keeps_the_quorum_while_a_node_is_down(plane, kubelet):
    old = deploy(kubelet, APPLY)
    with no_write_is_lost(kubelet):
        old[0].crash()
        plane.run(RESTART)
        # Without a reason to wait, the hook ends after five rounds.
        assert_hook_holds(old[2], 7)
        assert call(old[1], "SET", "city", "Oslo") == "OK"
        old[0].is_down = False
        new = rolled_out(kubelet)
    assert not set(old) & set(new)
    assert_imports_from_a_pipe(new[0])


@full_only
def test_scaling_down_removes_the_nodes_first_and_their_volumes_can_return(plane, kubelet):
    pods = deploy(kubelet, f"{INSTALL} --set replicas=5,shards=4", 5)
    names = [pod.name for pod in pods]

    def voters():
        return sorted({voter["name"] for shard in status(pods[0])["shards"] for voter in shard["voters"]})

    eventually(lambda: voters() == names, "every node votes")
    with no_write_is_lost(kubelet):
        assert_refused(kubelet, "helm upgrade piccolo deploy/helm --set image.tag=next", "scaleDownTo=3")
        assert members(pods[0]) == names
        pods[4].crash()
        plane.run(SCALE_DOWN)
        assert members(pods[0]) == voters() == names[:3]
        assert rolled_out(kubelet) == pods[:3]
        plane.run(f"{UPGRADE} --set replicas=5,scaleDownTo=0")
        for pod in rolled_out(kubelet, 5)[3:]:
            assert list(pod.machine.path("/data/removed").glob("*/node-19919/identity"))
        eventually(lambda: voters() == names, "every node votes again")
        # The previous revision has a confirmation, which must not count again.
        assert_refused(kubelet, "helm rollback piccolo", "scaleDownTo=3")
        assert members(pods[0]) == names
        unblock_helm(plane)
        plane.run(f"{SCALE_DOWN}; helm rollback piccolo 3")
        assert members(pods[0]) == names[:3]


@full_only
def test_a_broken_cluster_can_be_upgraded_but_not_scaled_down(plane, kubelet):
    pods = deploy(kubelet, f"{INSTALL}; {UPGRADE} --set replicas=4", 4)
    pods[0].crash()
    assert_refused(kubelet, SCALE_DOWN, "too few for 3 replicas")
    pods[1].crash()
    pods[3].crash()
    machine = pods[3].spec["nodeName"]
    plane.run(f"kubectl cordon {machine}; kubectl delete pod piccolo-3")
    eventually(lambda: "piccolo-3" not in kubelet.engine.hosts.read_text(), "the pending pod has no address")
    eventually(lambda: not pods[2].container.is_healthy(), "no node is ready")
    assert_refused(kubelet, "helm rollback piccolo 1", "cannot remove piccolo-3")
    unblock_helm(plane)
    pods[2].crash()
    assert_refused(kubelet, SCALE_DOWN, "cannot remove piccolo-3")
    plane.run(f"{UPGRADE} --set replicas=4,resources.limits.memory=2Gi")
    plane.run(f"kubectl uncordon {machine}; kubectl delete pod piccolo-0 piccolo-1 piccolo-2")
    assert len(members(rolled_out(kubelet, 4)[0])) == 4
    plane.run("kubectl delete pod piccolo-3")
    assert not rolled_out(kubelet, 4)[3].machine.path("/data/removed").exists()


@full_only
def test_a_rollback_without_any_pod_must_keep_the_replicas(plane, kubelet):
    # Only the jobs can be scheduled.
    plane.add_machines([0])
    plane.run(f"{INSTALL} --set 'zones.names={{nowhere}}'; {UPGRADE} --no-hooks --set replicas=4")
    assert_refused(kubelet, f"{UPGRADE} --set config.storage.fsync=bogus", "bogus")
    plane.run(f"{UPGRADE} --no-hooks --set image.tag=broken")
    assert_refused(kubelet, "helm rollback piccolo 1", "cannot remove piccolo-3")
    plane.run("kubectl delete configmap piccolo-replicas")
    log = assert_refused(kubelet, "helm rollback piccolo 2", "number of replicas is unknown")
    plane.run(re.search("kubectl .*", log)[0].replace("NUMBER", "4"))
    plane.run("helm rollback piccolo 2")
    assert "broken" not in plane.run("kubectl get statefulset piccolo -o jsonpath={.spec}")
    plane.run(f"{UPGRADE} --no-hooks --set replicas=5")


@full_only
def test_pods_need_a_machine_each_and_replace_lost_volumes_by_readiness_alone(plane, kubelet):
    plane.add_machines(range(2))
    plane.run(APPLY)
    eventually(lambda: "anti-affinity" in str(plane.request("GET", f"{CORE}/pods")), "a pod cannot be scheduled")
    eventually(lambda: sum(pod.passes("livenessProbe") for pod in list(kubelet.pods.values())) == 2, "two are live")
    assert not any(pod.passes("readinessProbe") for pod in kubelet.pods.values())
    plane.add_machines([2])
    pods = rolled_out(kubelet)
    values = {f"key{number}": os.urandom(1 << 20) for number in range(100)}
    for key, value in values.items():
        call(pods[0], "SET", key, value)
    ids = {node["id"] for node in status(pods[0])["nodes"]}
    with no_write_is_lost(kubelet):
        for ordinal in reversed(range(3)):
            pods[ordinal].crash()
            plane.run(f"kubectl delete pvc/data-piccolo-{ordinal} pod/piccolo-{ordinal} --wait=false")
            pods = rolled_out(kubelet)
    assert all(call(pods[0], "GET", key) == value for key, value in values.items())
    assert not any("not a configuration key" in pod.log() for pod in pods)
    eventually(lambda: members(pods[0]) == [pod.name for pod in pods], "only the new pods are members")
    assert not ids & {node["id"] for node in status(pods[0])["nodes"]}


@full_only
def test_the_hook_keeps_the_quorum_without_a_login(plane, kubelet):
    pods = deploy(kubelet, APPLY)
    with pods[2].connect() as client:
        client.call("CONFIG", "SET", "requirepass", "changed")
        pods[0].crash()
        plane.run("kubectl delete pod piccolo-2 --wait=false")

        def failed_logins():
            return int(re.search(rb"acl_access_denied_auth:(\d+)", client.call("INFO", "stats"))[1])

        eventually(lambda: failed_logins() >= 7, "the hook outlasts five rounds")
    pods[0].is_down = False
    assert rolled_out(kubelet)[2] is not pods[2]


@full_only
def test_the_hook_lets_all_pods_stop_and_can_be_overridden(plane, kubelet):
    deploy(kubelet, INSTALL)
    with no_write_is_lost(kubelet):
        rolled_out(kubelet)[0].crash()
        plane.run("kubectl scale statefulset piccolo --replicas=0; kubectl wait pod --all --for=delete --timeout=60s")
        plane.run("kubectl scale statefulset piccolo --replicas=3")
        rolled_out(kubelet)
        plane.run("kubectl delete pod --all --timeout=60s")
        pods = rolled_out(kubelet)
        pods[0].crash()
        plane.run("kubectl delete pod piccolo-2 --wait=false")
        assert_hook_holds(pods[2], 2)
        pods[2].exec("touch", "/tmp/stop-now")
        eventually(lambda: not pods[2].is_running(), "the pod stops")
        plane.run("helm uninstall piccolo; kubectl wait pod --all --for=delete --timeout=60s")
        plane.run(INSTALL)
        rolled_out(kubelet)


@full_only
@pytest.mark.parametrize("command", [APPLY, f"{APPLY}; {ADOPT}"], ids=["kubectl", "helm"])
def test_the_released_manifest_upgrades_in_place(plane, kubelet, released, command):
    """The nodes already run the previous release, as the manual asks."""
    kubelet.images["piccolo:0.1.0"] = released(4)
    deploy(kubelet, APPLY_RELEASED)
    with no_write_is_lost(kubelet):
        plane.run(command)
        pods = rolled_out(kubelet)
    eventually(lambda: status(pods[0])["cluster"]["format"] == CURRENT_FORMAT, "the new format starts")


@full_only
def test_tls_is_switched_on_and_off_in_two_steps_each(plane, kubelet):
    deploy(kubelet, INSTALL)
    steps = [
        "tls.secretName=piccolo-tls,tls.mode=optional",
        "tls.mode=required",
        "tls.mode=optional",
        "tls.secretName=",
    ]
    with no_write_is_lost(kubelet):
        assert_refused(kubelet, f"{UPGRADE} --set tls.secretName=piccolo-tls", "tls.mode=optional")
        for values in steps:
            plane.run(f"{UPGRADE} --set {values}")
            accepts_plaintext = rolled_out(kubelet)[0].container.is_healthy()
            assert accepts_plaintext == (values != "tls.mode=required")
            if not accepts_plaintext:
                assert_refused(kubelet, f"{UPGRADE} --set tls.secretName=", "tls.mode=optional")


@full_only
def test_full_values_serve_back_up_and_scale_down_over_tls_and_ipv6(plane, kubelet, tool, tmp_path):
    (tmp_path / "s3/backups").mkdir(parents=True)
    options = f"--addr={SUBNET}.1:9000", "--auth-key", ",".join(CREDENTIALS.values())
    plane.spawn(Path(tool("PICCOLO_RCLONE")), "serve", "s3", tmp_path / "s3", *options)
    plane.add_secret("s3", CREDENTIALS)
    plane.add_secret("backup-key", {"key": SECRET * 2})
    plane.add_machines(range(3))
    kubelet.use_ipv6()
    plane.run(f"{PREREQUISITES}; {INSTALL} {FULL_VALUES}")
    pod = rolled_out(kubelet, 5)[0]
    assert "not a configuration key" not in pod.log()
    assert {node["zone"] for node in status(pod)["nodes"]} == {"zone-0", "zone-1", "zone-2"}
    eventually(lambda: [len(shard["voters"]) for shard in status(pod)["shards"]] == [5, 5], "each shard has 5 voters")
    eventually(lambda: status(pod)["backup"]["newest_point_unix_ms"], "there is a restore point")

    [endpoint] = json.loads(plane.run("kubectl get servicemonitor piccolo -o json"))["spec"]["endpoints"]
    assert pod.get(endpoint) == 401
    for login in (f"Bearer {PASSWORD}", "Basic " + base64.b64encode(f"default:{PASSWORD}".encode()).decode()):
        assert pod.get(endpoint, {"Authorization": login}) == 200
        for host in ("b.example", "piccolo.shop.svc.cluster.example"):
            assert pod.get(endpoint, {"Authorization": login, "Host": host}) == 200

    plane.run(f"{SCALE_DOWN},replicationFactor=3")
    assert len(members(rolled_out(kubelet)[0])) == 3
