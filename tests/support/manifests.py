"""Runs what the files in deploy/ describe, on throwaway machines instead of a container engine."""

import http.client
import json
import re
import shlex
import shutil
import subprocess

import yaml

from .node import ROOT, binary
from .resp import Connection

DEPLOY = ROOT / "deploy"
PASSWORD = "pa$$ 'word',1"
SECRET = "0123456789012345"


class Container:
    """The last stage of the Dockerfile, with the binary under test in place of the build stage's."""

    def __init__(self, machine, address):
        self.machine, self.address, self.how = machine, address, {}
        stage = (DEPLOY / "Dockerfile").read_text().replace("\\\n", "").rpartition("\nFROM ")[2]
        for line in stage.splitlines()[1:]:
            instruction, _, rest = line.partition(" ")
            match instruction:
                case "RUN":
                    machine.run("sh", "-c", rest)
                case "COPY" if rest.endswith("/piccolo"):
                    shutil.copy(binary(), machine.path(rest.split()[-1])).chmod(0o755)
                case "ENV":
                    self.how["env"] = dict(word.split("=", 1) for word in shlex.split(rest))
                case "USER":
                    self.how["user"] = rest.split(":")
                case "WORKDIR":
                    self.how["cwd"] = rest
                case "HEALTHCHECK":
                    self.health_check = json.loads(rest.partition(" CMD ")[2])
                case "ENTRYPOINT":
                    self.entry_point = json.loads(rest)
                case _:
                    assert instruction in ("#", "COPY", "VOLUME", "EXPOSE"), f"not emulated: {line}"

    def start(self, env, arguments=(), read_only=False):
        if read_only:
            self.machine.run("mount", "-o", "remount,bind,ro", "/")
        self.how["env"] |= env
        self.machine.start(*self.entry_point, *arguments, **self.how)
        return self

    def exec(self, *words):
        assert self.machine.process.poll() is None, "the container exited"
        return subprocess.run(
            self.machine.command(*words, **self.how), check=False, capture_output=True, text=True, timeout=60
        )

    def is_healthy(self):
        return self.exec(*self.health_check).returncode == 0

    def connect(self):
        connection = Connection((self.address, 6379), 30)
        assert connection.call("AUTH", PASSWORD) == "OK"
        return connection


class Engine:
    """Gives each new container a new address, and keeps names and volumes."""

    def __init__(self, directory, network, make_machine):
        self.directory, self.network, self.make_machine = directory, network, make_machine
        self.names = {"localhost": "127.0.0.1"}
        self.unused = iter(range(len(network.hosts)))

    def create(self, hostname, dns_name, volume, mount_path):
        number = next(self.unused)
        self.names[dns_name] = self.network.address(number)
        hosts = self.directory / "hosts"
        hosts.write_text("".join(f"{address} {name}\n" for name, address in self.names.items()))
        hosts.chmod(0o644)
        (self.directory / volume / "lost+found").mkdir(mode=0o700, parents=True, exist_ok=True)
        volumes = {"/etc/hosts": hosts, mount_path: self.directory / volume}
        return Container(self.make_machine(self.network.enter(number), hostname, volumes), self.names[dns_name])

    def delete_volume(self, volume):
        shutil.rmtree(self.directory / volume)


class Compose:
    def __init__(self, engine):
        self.engine = engine
        self.services = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]

    def start(self, name):
        service = self.services[name]
        shell = {"PICCOLO_PASSWORD": PASSWORD, "CLUSTER_SECRET": SECRET}
        env = {
            key: re.sub(r"\$\{(\w+).*?}", lambda match: shell[match[1]], value)
            for key, value in service["environment"].items()
        }
        [volume] = service["volumes"]
        container = self.engine.create(service["hostname"], name, *volume.split(":"))
        return container.start(env, service["command"], service["read_only"])


class StatefulSet:
    def __init__(self, engine):
        self.engine = engine
        documents = yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text())
        self.specs = {(document["kind"], document["metadata"]["name"]): document["spec"] for document in documents}
        self.spec = self.specs["StatefulSet", "piccolo"]
        self.pod = self.spec["template"]["spec"]
        [self.container] = self.pod["containers"]

    def start(self, ordinal):
        name = f"piccolo-{ordinal}"
        [mount] = self.container["volumeMounts"]
        dns_name = f"{name}.{self.spec['serviceName']}.shop.svc"
        container = self.engine.create(name, dns_name, f"{mount['name']}-{name}", mount["mountPath"])
        read_only = self.container["securityContext"]["readOnlyRootFilesystem"]
        return container.start(self.environment(name), self.container.get("args", []), read_only)

    def environment(self, name):
        env = {"PICCOLO_SERVICE_HOST": "192.0.2.1", "PICCOLO_PORT": "tcp://192.0.2.1:6379"}
        for port in self.specs["Service", "piccolo"]["ports"]:
            env[f"PICCOLO_SERVICE_PORT_{port['name'].upper()}"] = port["port"]
            env[f"PICCOLO_PORT_{port['port']}_TCP"] = f"tcp://192.0.2.1:{port['port']}"
        for variable in self.container["env"]:
            match variable:
                case {"valueFrom": {"fieldRef": {"fieldPath": field}}}:
                    zone = {"metadata.labels['topology.kubernetes.io/zone']": f"zone-{name[-1]}"}
                    value = {"metadata.name": name, "metadata.namespace": "shop", **zone}[field]
                case {"valueFrom": {"secretKeyRef": {"key": key}}}:
                    value = {"password": PASSWORD, "cluster-secret": SECRET}[key]
                case _:
                    value = re.sub(r"\$\((\w+)\)", lambda match: env[match[1]], variable["value"])
            env[variable["name"]] = value
        return env

    def passes(self, probe, pod):
        assert pod.machine.process.poll() is None, "the container exited"
        request, timeout = self.container[probe]["httpGet"], self.container[probe]["timeoutSeconds"]
        [port] = [port["containerPort"] for port in self.container["ports"] if port["name"] == request["port"]]
        connection = http.client.HTTPConnection(pod.address, port, timeout=timeout)
        try:
            connection.request("GET", request["path"])
            return connection.getresponse().status == 200
        except OSError:
            return False
        finally:
            connection.close()

    def delete(self, pod):
        assert pod.exec(*self.container["lifecycle"]["preStop"]["exec"]["command"]).returncode == 0
        pod.machine.stop(self.pod["terminationGracePeriodSeconds"])
