"""A real Kubernetes control plane, on the loopback of the test's own network namespace, where its ports are free."""

import base64
import http.client
import json
import os
import secrets
import subprocess
from contextlib import closing, suppress
from pathlib import Path

from .network import SUBNET
from .node import ROOT
from .waiting import wait_until

NAMESPACE = "shop"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
CONTROLLERS = "statefulset,job,endpointslice,disruption,garbagecollector,persistentvolume-binder,pvc-protection"


class ControlPlane:
    def __init__(self, directory, tool, ca):
        self.directory, self.ca, self.token, self.processes = directory, ca, secrets.token_hex(), []
        self.etcd, self.apiserver = Path(tool("PICCOLO_ETCD")), Path(tool("PICCOLO_KUBE_APISERVER"))
        self.config = directory / "kubeconfig"
        (directory / "bin").mkdir(parents=True)
        (directory / "bin/helm").symlink_to(tool("PICCOLO_HELM"))
        (directory / "bin/kubectl").symlink_to(tool("PICCOLO_KUBECTL"))
        self.env = {"PATH": f"{directory}/bin:{os.environ['PATH']}", "HOME": directory, "KUBECONFIG": self.config}

    def start(self):
        """Starts the API server, with a namespace that enforces the restricted Pod Security Standard."""
        identity = self.ca.issue("apiserver")
        (self.directory / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        cluster = {"server": "https://127.0.0.1:6443", "certificate-authority": str(self.ca.cert)}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": NAMESPACE}}],
            "current-context": "test",
        }
        self.config.touch(0o600)
        self.config.write_text(json.dumps(config))
        self.spawn(self.etcd, "--unsafe-no-fsync")
        self.spawn(
            self.apiserver,
            "--etcd-servers=http://127.0.0.1:2379",
            "--bind-address=127.0.0.1",
            f"--advertise-address={SUBNET}.1",
            "--service-cluster-ip-range=10.201.0.0/24,fd00:201::/112",
            "--token-auth-file=tokens",
            f"--tls-cert-file={identity.cert}",
            f"--tls-private-key-file={identity.key}",
            "--service-account-issuer=test",
            f"--service-account-key-file={identity.cert}",
            f"--service-account-signing-key-file={identity.key}",
            "--disable-admission-plugins=TaintNodesByCondition",
            "--feature-gates=PodTopologyLabelsAdmission=true",
        )
        wait_until(self.is_ready, "the API server is ready", 120, 0.2)
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
        self.request("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})
        self.request("POST", f"{CORE}/serviceaccounts", {"metadata": {"name": "default"}})

    def start_controllers(self):
        # With immediate binding, the scheduler can miss that a claim was bound, and retries only minutes later.
        storage_class = {
            "metadata": {"name": "fast", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
            "provisioner": "kubernetes.io/no-provisioner",
            "volumeBindingMode": "WaitForFirstConsumer",
        }
        self.request("POST", "/apis/storage.k8s.io/v1/storageclasses", storage_class)
        options = f"--kubeconfig={self.config}", "--leader-elect=false", "--secure-port=0"
        # The gate is off in most versions. It would pause a rollout before the chart's hook has to.
        gate = "--feature-gates=MaxUnavailableStatefulSet=false"
        self.spawn(self.apiserver.with_name("kube-controller-manager"), *options, gate, f"--controllers={CONTROLLERS}")
        self.spawn(self.apiserver.with_name("kube-scheduler"), *options, "--pod-max-in-unschedulable-pods-duration=1s")

    def spawn(self, program, *options):
        with open(self.directory / f"{program.name}.log", "wb") as log:
            how = {"cwd": self.directory, "env": self.env, "stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            self.processes.append(subprocess.Popen([program, *options], **how))

    def is_ready(self):
        assert all(process.poll() is None for process in self.processes), f"see the logs in {self.directory}"
        with suppress(OSError):
            return self.exchange("GET", "/readyz")[0] == 200

    def exchange(self, method, path, body=None):
        kind = "strategic-merge-patch+json" if method == "PATCH" else "json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": f"application/{kind}"}
        with closing(http.client.HTTPSConnection("127.0.0.1", 6443, timeout=60, context=self.ca.context())) as server:
            server.request(method, path, body and json.dumps(body), headers)
            response = server.getresponse()
            return response.status, response.read()

    def request(self, method, path, body=None):
        status, answer = self.exchange(method, path, body)
        assert status < 300, answer
        return json.loads(answer)

    def run(self, script, code=0):
        """Runs `helm` and `kubectl` commands in the checkout, and returns their output."""
        how = {"cwd": ROOT, "env": self.env, "input": "", "capture_output": True, "text": True}
        result = subprocess.run(["bash", "-eo", "pipefail", "-c", script], check=False, **how)
        assert result.returncode == code, result.stdout + result.stderr
        return result.stdout + result.stderr

    def add_secret(self, name, values):
        self.request("POST", f"{CORE}/secrets", {"metadata": {"name": name}, "stringData": values})

    def secret(self, name):
        data = self.request("GET", f"{CORE}/secrets/{name}")["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def add_machines(self, numbers):
        """Registers Kubernetes nodes in three zones, and two volumes for each."""
        for number in numbers:
            name = f"machine-{number}"
            labels = {"kubernetes.io/hostname": name, "kubernetes.io/os": "linux"}
            labels["topology.kubernetes.io/zone"] = f"zone-{number % 3}"
            status = {"capacity": {"cpu": "8", "memory": "32Gi", "pods": "10"}}
            self.request("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": labels}, "status": status})
            spec = {"capacity": {"storage": "20Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/unused"}}
            volume = {"metadata": {"generateName": "volume-"}, "spec": {**spec, "storageClassName": "fast"}}
            for _ in range(2):
                self.request("POST", "/api/v1/persistentvolumes", volume)

    def close(self):
        for process in reversed(self.processes):
            process.kill()
            process.wait()
