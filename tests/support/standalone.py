"""Nodes that are started like redis-server."""

import subprocess

import redis

from .node import environment


class Server:
    """A process that is started as a fixture starts Redis, without any key of Piccolo."""

    def __init__(self, words, directory, output):
        self.output = output
        with open(output, "wb") as file:
            env = environment(PICCOLO_HTTP_BIND_PORT="")
            self.process = subprocess.Popen(
                list(map(str, words)), cwd=directory, env=env, stdin=subprocess.DEVNULL, stdout=file, stderr=file
            )

    @property
    def log(self):
        return self.output.read_text()

    def is_ready(self):
        assert self.process.poll() is None, self.log
        return "Ready to accept connections" in self.log

    def stop(self):
        self.process.terminate()
        assert self.process.wait(30) == 0


def client(port, **options):
    return redis.Redis(**{"host": "127.0.0.1", "port": port, "decode_responses": True, "retry": None, **options})
