"""Running `piccolo import`, also in the background."""

import signal
import subprocess

from .node import binary, environment
from .waiting import wait_until

SECONDS = 90


def command(source, nodes, *options):
    addresses = ",".join("{}:{}".format(*node.redis_address) for node in nodes)
    return [binary(), "import", str(source), "--address", addresses, *map(str, options)]


def url(server):
    return f"redis://127.0.0.1:{server.port}"


def imports(source, node, *options, code=0, stdin=b"", **variables):
    """Runs an import to its end and checks its exit code. Returns standard output followed by standard error."""
    words, env = command(source, [node], *options), environment(**variables)
    done = subprocess.run(words, env=env, input=stdin, capture_output=True, timeout=SECONDS, check=False)
    output = (done.stdout + done.stderr).decode()
    assert done.returncode == code, output
    return output


class Follower:
    """`piccolo import --follow`, with its output in a file."""

    def __init__(self, path, source, nodes, *options):
        self.path = path
        with path.open("wb") as out:
            words = command(source, nodes, "--follow", *options)
            self.process = subprocess.Popen(words, env=environment(), stdin=subprocess.DEVNULL, stdout=out, stderr=out)

    def output(self):
        return self.path.read_text()

    def wait_for(self, text, times=1):
        def look():
            has_ended = self.process.poll() is not None
            is_there = self.output().count(text) >= times
            assert is_there or not has_ended, self.output()
            return is_there

        wait_until(look, f"the importer prints {text!r}", SECONDS)
        return self

    def wait(self, code):
        assert self.process.wait(SECONDS) == code, self.output()
        return self.output()

    def stop(self, code=0, number=signal.SIGTERM):
        self.process.send_signal(number)
        return self.wait(code)

    def kill(self):
        self.process.kill()
        self.process.wait()
