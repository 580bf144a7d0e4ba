"""A memory limit for a process, and its peak."""

import os
import tempfile
from pathlib import Path

import pytest

from . import disk
from .waiting import wait_until


def peak_of_run(process, seconds):
    """Waits until the process succeeds, and returns its peak in bytes. `getrusage` would count this process before the fork."""
    peak = 0

    def has_ended():
        nonlocal peak
        status = Path(f"/proc/{process.pid}/status").read_text()
        peak = max([peak, *(int(line.split()[1]) * 1024 for line in status.splitlines() if line.startswith("VmHWM"))])
        return process.poll() is not None

    try:
        wait_until(has_ended, "the process ends", seconds)
    finally:
        process.kill()
    assert process.returncode == 0
    return peak


def shown_limit(limit):
    """The words before a program that show it the limit of a cgroup, in a mount namespace of its own. Nothing enforces it."""
    if reason := disk.missing():
        pytest.skip(reason)
    script = f"""
        mount -t tmpfs tmpfs /sys/fs/cgroup
        mkdir /sys/fs/cgroup/memory
        echo {limit} | tee /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes
        exec "$@"
    """
    return ["unshare", "--mount", "--propagation", "private", "sh", "-ec", script, "sh"]


class MemoryCap:
    """A cgroup (v1) below that of the test, or else a shown limit. `enter` has the words that start a program in it."""

    def __init__(self, limit):
        lines = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
        own = next((f"/sys/fs/cgroup/memory{path}" for _, kind, path in lines if kind == "memory"), "")
        self.group = Path(tempfile.mkdtemp(prefix="piccolo-", dir=own)) if os.access(own, os.W_OK) else None
        if self.group is None:
            self.enter = shown_limit(limit)
            return
        (self.group / "memory.limit_in_bytes").write_text(str(limit))
        (self.group / "memory.swappiness").write_text("0")
        self.enter = ["sh", "-ec", 'echo $$ > "$0/cgroup.procs"; exec "$@"', str(self.group)]

    def close(self):
        """Removes it, once its processes have ended. Returns whether the kernel has killed one."""
        if self.group is None:
            return False
        has_killed = "oom_kill 0\n" not in (self.group / "memory.oom_control").read_text()
        self.group.rmdir()
        return has_killed
