"""A real Redis, to import from."""

import subprocess

import redis

from .node import free_port
from .waiting import wait_until

REFERENCE_SERVERS = {"redis-7.0": "PICCOLO_ORACLE", "redis-8.8": "PICCOLO_ORACLE_8", "valkey-9.1": "PICCOLO_VALKEY"}
"""The variable that holds the path of each server."""


class RedisServer:
    """A Redis of its own, on a free port and with a folder of its own."""

    def __init__(self, program, folder, *options):
        self.folder, self.port = folder, free_port()
        folder.mkdir()
        self.process = subprocess.Popen(
            [program, "--port", str(self.port), "--save", "", "--enable-debug-command", "local", *options],
            cwd=folder,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
        )
        wait_until(self.answers, "the Redis answers")

    def answers(self):
        try:
            return self.client().ping()
        except redis.AuthenticationError:
            return True
        except redis.ConnectionError:
            return False

    def client(self, **options):
        return redis.Redis(port=self.port, **{"decode_responses": False, **options})

    def save(self):
        """Writes its dump file, and gives the path."""
        assert self.client().save()
        return self.folder / "dump.rdb"

    def kill(self):
        self.process.kill()
        self.process.wait()
