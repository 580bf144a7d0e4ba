"""Stands in for the kubelet and the cluster's DNS: runs the commands, probes and hooks of scheduled pods.

Each pod is a throwaway machine with a new address. Resource limits, service addresses and network policies are left out.
"""

import http.client
import re
import ssl
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

from .control_plane import CORE, NAMESPACE
from .manifests import Container

PREFIX6 = "fd00:200::"
POLL_SECONDS = 0.2


def expand(text, env):
    """Kubernetes's substitution of `$(NAME)` and `$$`."""
    return re.sub(r"\$\$|\$\(([^)]*)\)", lambda match: "$" if match[0] == "$$" else env.get(match[1], match[0]), text)


class Pod:
    def __init__(self, kubelet, manifest):
        self.kubelet, self.plane, self.metadata = kubelet, kubelet.plane, manifest["metadata"]
        self.name, self.spec = self.metadata["name"], manifest["spec"]
        [self.main] = self.spec["containers"]
        self.is_deleted = self.is_ready = self.is_down = False
        self.hook = self.reported = None
        enter, self.addresses = kubelet.add_host()
        volumes = {volume["name"]: self.volume(volume) for volume in self.spec.get("volumes", [])}
        mounts = {mount["mountPath"]: volumes[mount["name"]] for mount in self.main.get("volumeMounts", [])}
        self.machine = kubelet.engine.make_machine(enter, self.name, {"/etc/hosts": kubelet.engine.hosts, **mounts})
        self.container = Container(self.machine, self.addresses[0], kubelet.images.get(self.main["image"]))
        self.exec, self.connect = self.container.exec, self.container.connect

    def volume(self, volume):
        name = f"{self.metadata['uid']}-{volume['name']}"
        if claim := volume.get("persistentVolumeClaim"):
            name = self.plane.request("GET", f"{CORE}/persistentvolumeclaims/{claim['claimName']}")["metadata"]["uid"]
        path = self.kubelet.engine.volume(name, 0o777 if "emptyDir" in volume else 0o755)
        if secret := volume.get("secret"):
            for key, value in self.plane.secret(secret["secretName"]).items():
                (path / key).write_text(value)
                (path / key).chmod(secret["defaultMode"])
        return path

    def environment(self, container):
        env = dict(self.container.how["env"])
        for variable in container["env"]:
            match variable:
                case {"valueFrom": {"fieldRef": {"fieldPath": field}}} if "[" in field:
                    value = self.metadata["labels"].get(field.split("'")[1], "")
                case {"valueFrom": {"fieldRef": {"fieldPath": field}}}:
                    value = self.metadata[field.removeprefix("metadata.")]
                case {"valueFrom": {"secretKeyRef": {"name": name, "key": key}}}:
                    value = self.plane.secret(name)[key]
                case {"valueFrom": {"configMapKeyRef": {"name": name, "key": key, "optional": True}}}:
                    found = self.plane.request("GET", f"{CORE}/configmaps?fieldSelector=metadata.name={name}")["items"]
                    if not found or key not in found[0]["data"]:
                        continue
                    value = found[0]["data"][key]
                case _:
                    value = expand(variable.get("value", ""), env)
            env[variable["name"]] = value
        return env

    def start(self, container):
        env = self.environment(container)
        command = [expand(word, env) for word in container.get("command", self.container.entry_point)]
        self.machine.start(*command, **{**self.container.how, "env": env})
        return env

    def is_running(self):
        return self.machine.process.poll() is None

    def wait_while(self, condition):
        while condition():
            self.kubelet.pause()

    def run(self):
        if self.main["securityContext"]["readOnlyRootFilesystem"]:
            self.machine.run("mount", "-o", "remount,bind,ro", "/")
        for container in self.spec.get("initContainers", []):
            self.start(container)
            self.wait_while(self.is_running)
            assert self.machine.process.returncode == 0, self.log()
        self.container.how["env"] = self.start(self.main)
        if self.spec["restartPolicy"] == "Never":
            self.wait_while(self.is_running)
            self.report("Failed" if self.machine.process.returncode else "Succeeded")
            return
        while not self.is_deleted:
            if not self.is_running() and not self.is_down:
                self.start(self.main)
            self.is_ready = self.passes("readinessProbe")
            self.report("Running")
            self.kubelet.pause()
        self.terminate()

    def terminate(self):
        if self.is_running():
            command = self.machine.command(*self.main["lifecycle"]["preStop"]["exec"]["command"], **self.container.how)
            self.hook = subprocess.Popen(command, stdin=subprocess.DEVNULL)
            try:
                self.wait_while(lambda: self.hook.poll() is None and self.is_running())
            finally:
                self.hook.kill()
                self.hook.wait()
        if self.is_running():
            assert self.hook.returncode == 0
            self.machine.stop()
        self.is_ready = False
        self.plane.request("DELETE", f"{CORE}/pods/{self.name}", {"gracePeriodSeconds": 0})

    def report(self, phase):
        status = {"phase": phase, "conditions": [{"type": "Ready", "status": str(self.is_ready)}]}
        status |= {"podIP": self.addresses[0], "podIPs": [{"ip": address} for address in self.addresses]}
        if status != self.reported:
            self.plane.request("PATCH", f"{CORE}/pods/{self.name}/status", {"status": status})
            self.reported = status

    def get(self, request, headers=None, timeout=30):
        """The status of the response to a request in the form of a probe's `httpGet`."""
        [port] = [port["containerPort"] for port in self.main["ports"] if port["name"] == request["port"]]
        if request["scheme"].upper() == "HTTPS":
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            server = http.client.HTTPSConnection(self.addresses[0], port, timeout=timeout, context=context)
        else:
            server = http.client.HTTPConnection(self.addresses[0], port, timeout=timeout)
        with closing(server), suppress(OSError):
            server.request("GET", request["path"], headers=headers or {})
            return server.getresponse().status

    def passes(self, probe):
        return self.get(self.main[probe]["httpGet"], timeout=self.main[probe]["timeoutSeconds"]) == 200

    def crash(self):
        """Kills the node, which stays down until `is_down` is reset."""
        self.is_down = True
        self.machine.process.kill()
        self.machine.process.wait()

    def log(self):
        return self.machine.log_path.read_text()


class Stopped(Exception):
    """The test is over."""


class Kubelet:
    """`pods` has the latest pod of each name. `images` maps images to binaries other than the one under test."""

    def __init__(self, plane, engine):
        self.plane, self.engine, self.pods, self.images, self.ipv6 = plane, engine, {}, {}, False
        self.stopping, self.pool = threading.Event(), ThreadPoolExecutor(32)
        self.tasks = [self.pool.submit(self.watch)]

    def use_ipv6(self):
        self.engine.network.hub.run("ip", "address", "add", f"{PREFIX6}1/64", "dev", "hub", "nodad")
        self.ipv6 = True

    def add_host(self):
        network = self.engine.network
        number = len(network.hosts)
        network.hosts.append(host := network.host(number))
        addresses = [network.address(number)]
        if self.ipv6:
            addresses.insert(0, f"{PREFIX6}{10 + number}")
            host.run("ip", "address", "add", f"{addresses[0]}/64", "dev", "eth0", "nodad")
        return host.enter, addresses

    def pause(self):
        if self.stopping.wait(POLL_SECONDS):
            raise Stopped

    def watch(self):
        started = {}
        while True:
            self.pause()
            self.engine.publish(self.dns_records())
            for manifest in self.plane.request("GET", f"{CORE}/pods")["items"]:
                if "nodeName" not in manifest["spec"]:
                    continue
                metadata = manifest["metadata"]
                if metadata["uid"] not in started:
                    started[metadata["uid"]] = self.pods[metadata["name"]] = pod = Pod(self, manifest)
                    self.tasks.append(self.pool.submit(pod.run))
                started[metadata["uid"]].is_deleted = "deletionTimestamp" in metadata

    def dns_records(self):
        yield "kubernetes.default.svc", "10.201.0.1"
        path = f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices"
        for item in self.plane.request("GET", path)["items"]:
            service = f"{item['metadata']['labels']['kubernetes.io/service-name']}.{NAMESPACE}.svc"
            for endpoint in item["endpoints"] or []:
                if endpoint["conditions"]["ready"]:
                    yield service, endpoint["addresses"][0]
                    if "hostname" in endpoint:
                        yield f"{endpoint['hostname']}.{service}", endpoint["addresses"][0]

    def close(self):
        self.stopping.set()
        self.pool.shutdown()
        for task in self.tasks:
            with suppress(Stopped):
                task.result()
