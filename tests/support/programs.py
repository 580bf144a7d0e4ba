"""Client programs that write to a cluster while a test makes its nodes fail."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from .node import environment
from .waiting import wait_until

PROGRAMS = Path(__file__).parent.parent / "programs"
SECONDS = 90


def require_php(statement, package):
    """Skips the test unless PHP can run the statement."""
    if not shutil.which("php") or subprocess.call(["php", "-r", statement]):
        pytest.skip(f"the PHP client is not installed (Debian: php-cli, {package})")


class Programs:
    """Runs programs that print `ok NUMBER` or `error NUMBER TEXT` for each write or job, and never restarts one."""

    def __init__(self, cluster, directory):
        self.cluster, self.directory, self.processes = cluster, directory, {}

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for name, process in self.processes.items():
            process.kill()
            process.wait()
            print(f"--- the {name} printed\n{(self.directory / name).read_text()[-4000:]}")

    def start(self, name, *command, **env):
        with open(self.directory / name, "wb") as log:
            self.processes[name] = subprocess.Popen(
                command, cwd=self.directory, env=environment(**env), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def numbers(self, name, pattern=r"^ok (\d+)\n"):
        assert self.processes[name].poll() is None, f"the {name} has exited"
        return {int(number) for number in re.findall(pattern, (self.directory / name).read_text(), re.MULTILINE)}

    def wait_for_progress(self, name):
        """Waits for numbers that the producer has not sent yet."""
        sent = max(self.numbers("producer", r"^(?:ok|error) (\d+)"), default=0) + 5
        wait_until(lambda: sum(it > sent for it in self.numbers(name)) >= 10, f"the {name} proceeds", SECONDS, 0.1)

    def wait_for_streak(self, length):
        """Waits until that many further writes of the producer are acknowledged in a row."""
        unsent = max(self.numbers("producer", r"^(?:ok|error) (\d+)"), default=0) + 2

        def has_streak():
            numbers = self.numbers("producer")
            return any(it >= unsent and numbers.issuperset(range(it, it + length)) for it in numbers)

        wait_until(has_streak, "the producer proceeds", SECONDS, 0.1)

    def node_that_serves(self, command):
        def serves(node):
            with node.connect() as connection:
                # The list covers all nodes. The upper bits of an id identify the node.
                ids = re.findall(
                    rf"^id=(\d+) .* cmd={command} ", connection.call("CLIENT", "LIST").decode(), re.MULTILINE
                )
                return connection.call("CLIENT", "ID") >> 32 in {int(it) >> 32 for it in ids}

        return wait_until(lambda: next(filter(serves, self.cluster.nodes), None), f"a node serves {command}")
