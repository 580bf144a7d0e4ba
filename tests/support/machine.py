"""A throwaway machine: a copy-on-write view of this one's files, with its own host name and network namespace.

Packages can be installed in it. Only its volumes outlive it, and it resolves names by /etc/hosts alone.
"""

import shlex
import shutil
import subprocess
from pathlib import Path

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

BOOT = """
mount -t tmpfs tmpfs "$1"
cd "$1"
mkdir -m 755 changes scratch system
mount -t overlay overlay -o lowerdir=/,upperdir=changes,workdir=scratch system
mount --bind /proc system/proc
mount --bind /dev system/dev
mount -t tmpfs -o mode=755 tmpfs system/run
"""


class Unavailable(Exception):
    """This system does not allow such a machine."""


class Machine:
    def __init__(self, directory, network, hostname="machine", volumes=None):
        """`network` is the command prefix that enters its namespace. `volumes` maps paths inside to paths outside."""
        if not shutil.which("setpriv"):
            raise Unavailable("setpriv is not installed")
        directory.mkdir()
        self.log_path, self.process = directory / "log", None
        script = [BOOT, f"hostname {hostname}"]
        for inside, outside in (volumes or {}).items():
            script.append(
                shlex.join(["mkdir", "-p", f"system{inside}"] if outside.is_dir() else ["touch", f"system{inside}"])
            )
            script.append(shlex.join(["mount", "--bind", str(outside), f"system{inside}"]))
        script.append("exec chroot system sh -c 'echo booted; read nothing'")
        self.holder = subprocess.Popen(
            [*network, "unshare", "--mount", "--uts", "sh", "-ec", "\n".join(script), "sh", directory],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        if self.holder.stdout.readline() != "booted\n":
            raise Unavailable(self.holder.communicate()[1].strip())
        self.run("sed", "-i", "s/^hosts:.*/hosts: files/", "/etc/nsswitch.conf")

    def path(self, inside):
        return Path(f"/proc/{self.holder.pid}/root{inside}")

    def command(self, *words, user=None, env=None, cwd="/"):
        """The command line that runs `words` inside, with only the given variables. `user` is a (user, group) pair."""
        line = ["nsenter", "-t", str(self.holder.pid), "--mount", "--net", "--uts", "--root", "--wd"]
        if user:
            line += [
                "setpriv",
                f"--reuid={user[0]}",
                f"--regid={user[1]}",
                "--clear-groups",
                "--no-new-privs",
                "--bounding-set=-all",
            ]
        variables = [f"{name}={value}" for name, value in {"PATH": PATH, **(env or {})}.items()]
        return [*line, "env", "-i", "-C", cwd, *variables, *words]

    def run(self, *words, **how):
        result = subprocess.run(self.command(*words, **how), input="", capture_output=True, text=True, check=False)
        assert result.returncode == 0, result
        return result.stdout

    def start(self, *words, **how):
        """Starts its one service."""
        with open(self.log_path, "ab") as log:
            self.process = subprocess.Popen(
                self.command(*words, **how), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def stop(self, seconds=60):
        self.process.terminate()
        assert self.process.wait(seconds) == 0

    def close(self):
        if self.process:
            self.process.kill()
            self.process.wait()
            print(f"--- {self.log_path} ends with\n{self.log_path.read_text()[-6000:]}")
        self.holder.communicate()
