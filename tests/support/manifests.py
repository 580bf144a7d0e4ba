"""Runs what the files in deploy/ describe, on throwaway machines instead of a container engine."""

import json
import re
import shlex
import shutil
import subprocess
from functools import partial

import yaml

from .node import ROOT, binary
from .resp import Connection, ReplyError
from .waiting import wait_until

DEPLOY = ROOT / "deploy"
PASSWORD = "pa$$ 'word',1"
SECRET = "0123456789012345"

eventually = partial(wait_until, seconds=90, interval=0.1)


class Container:
    """The last stage of the Dockerfile, with the binary under test in place of the build stage's."""

    def __init__(self, machine, address, program=None):
        self.machine, self.address, self.how = machine, address, {}
        stage = (DEPLOY / "Dockerfile").read_text().replace("\\\n", "").rpartition("\nFROM ")[2]
        for line in stage.splitlines()[1:]:
            instruction, _, rest = line.partition(" ")
            match instruction:
                case "RUN":
                    machine.run("sh", "-c", rest)
                case "COPY" if rest.endswith("/piccolo"):
                    shutil.copy(program or binary(), machine.path(rest.split()[-1])).chmod(0o755)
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
        self.names, self.hosts = {}, directory / "hosts"
        self.hosts.touch()
        self.hosts.chmod(0o644)
        self.unused = iter(range(len(network.hosts)))

    def publish(self, records):
        """Replaces the (name, address) pairs that containers resolve. The file is never truncated under a reader."""
        text = "".join(f"{address} {name}\n" for name, address in [("localhost", "127.0.0.1"), *records])
        with open(self.hosts, "r+") as hosts:
            hosts.write(text.ljust(self.hosts.stat().st_size, "\n"))

    def volume(self, name, mode=0o755):
        (self.directory / name / "lost+found").mkdir(mode=0o700, parents=True, exist_ok=True)
        (self.directory / name).chmod(mode)
        return self.directory / name

    def create(self, hostname, dns_name, *volumes):
        """A volume is `NAME:PATH`, or `PATH` for an anonymous one."""
        number = next(self.unused)
        self.names[dns_name] = self.network.address(number)
        self.publish(self.names.items())
        mounts = {"/etc/hosts": self.hosts}
        for volume in volumes:
            name, _, path = volume.rpartition(":")
            mounts[path] = self.volume(name) if name else self.volume(f"anonymous-{number}", 0o777)
        return Container(self.make_machine(self.network.enter(number), hostname, mounts), self.names[dns_name])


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
        container = self.engine.create(service["hostname"], name, *service["volumes"])
        return container.start(env, service["command"], service["read_only"])


def call(container, *command):
    """Repeats an idempotent command through elections."""

    def attempt():
        with container.connect() as client:
            try:
                return [client.call(*command)]
            except ReplyError as error:
                assert str(error).startswith(("TRYAGAIN", "CLUSTERDOWN", "UNCERTAIN")), error
                return None

    return eventually(attempt, f"{command[0]} succeeds")[0]


def assert_imports_from_a_pipe(container):
    result = container.exec("sh", "-c", "piccolo export - | piccolo import - --replace")
    assert result.returncode == 0, result.stderr
