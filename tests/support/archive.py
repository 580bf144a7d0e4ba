"""The archive of a continuous backup, in a directory or in a real S3 server, and the commands that read it."""

import json
import socket
import subprocess
from datetime import datetime

from .node import free_port, run
from .waiting import wait_until

CREDENTIALS = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "the secret of the test"}
"""With these in the environment, no client looks for others."""
EACH_SECOND = {"backup.interval_seconds": 1}


class S3Server:
    """`rclone serve s3` on a free port, with the bucket `backups` in a directory."""

    def __init__(self, program, folder):
        self.program, self.folder, self.port = program, folder, free_port()
        (folder / "backups").mkdir(parents=True)
        self.start()

    def start(self):
        words = [self.program, "serve", "s3", self.folder, "--addr", f"127.0.0.1:{self.port}", "--config", ""]
        words += ["--auth-key", ",".join(CREDENTIALS.values()), "--cache-dir", self.folder.parent / "rclone-cache"]
        self.process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        wait_until(self.listens, "the S3 server listens", 60)

    def listens(self):
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def kill(self):
        self.process.kill()
        self.process.wait()

    def archive(self, **options):
        endpoint = f"http://127.0.0.1:{self.port}"
        return Archive(self.folder / "backups/prod", url="s3://backups/prod", endpoint=endpoint, **options)


class Archive:
    """Its objects are the files below `folder`. The options are keys of `[backup]`."""

    def __init__(self, folder, url=None, **options):
        self.folder, self.url, self.options = folder, url or f"file://{folder}", options

    @property
    def settings(self):
        return {f"backup.{key}": str(value) for key, value in {"url": self.url, **self.options}.items()}

    def run(self, *words, code=0):
        """Runs a subcommand with the URL and the options, and returns its output; with `--json`, parsed."""
        options = [word for key, value in self.options.items() for word in (f"--{key.replace('_', '-')}", value)]
        done = run(*words, self.url, *options, cwd="/", timeout=180)
        assert done.returncode == code, done.stdout + done.stderr
        return json.loads(done.stdout) if "--json" in words else done.stdout + done.stderr

    def restore(self, target, *words, code=0):
        return self.run("restore", "--address", "{}:{}".format(*target.redis_address), *words, code=code)

    def list(self):
        return self.run("backup", "list", "--json")


def backup_status(node):
    with node.connect() as connection:
        return json.loads(connection.call("PICCOLO", "STATUS"))["backup"]


def backup_error(node):
    return (backup_status(node) or {}).get("error") or ""


def wait_for_point(node, seconds=60):
    """Waits until the archive has all that was written before the call."""
    with node.connect() as connection:
        now = int(connection.call("TIME")[0]) * 1000 + 1000

    def is_newer():
        return ((backup_status(node) or {}).get("newest_point_unix_ms") or 0) > now

    wait_until(is_newer, "there is a newer restore point", seconds, interval=0.1)


def seconds_of(time):
    return datetime.fromisoformat(time).timestamp()
