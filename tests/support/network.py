"""A network of its own for a few nodes, with faults: namespaces, a bridge, nftables and tc. Root alone may make one.

Each node has a namespace with one interface, `eth0`, on a bridge in a namespace of its own. The thread that makes the network
moves there until it closes it, and so do the threads and processes that it starts meanwhile. The machine's own interfaces never
change: Chromium, in a parallel test, would abort its requests with ERR_NETWORK_CHANGED.

Every namespace is held by a process that ends when this one does, however that ends; so nothing is left
behind. Rules are kept in the namespaces of the nodes: what one of them does not let in. Clients are never cut off.
"""

import ctypes
import json
import os
import shutil
import subprocess

CLONE_NEWNET = 0x40000000
SUBNET = "10.200.0"
# Without an address of its own, a bridge changes it as ports come and go.
BRIDGE_ADDRESS = "02:00:00:00:00:01"


def missing():
    """Why there can be no network of its own here, or None."""
    if os.geteuid() != 0:
        return "it takes root to make network namespaces"
    for program in ("unshare", "nsenter", "ip", "nft", "tc"):
        if shutil.which(program) is None:
            return f"the program {program} is not here"
    probe = subprocess.run(["unshare", "-n", "true"], stdin=subprocess.DEVNULL, capture_output=True, text=True)
    if probe.returncode != 0:
        return f"no network namespaces here: {probe.stderr.strip()}"
    return None


def run(*words, feed=None):
    ended = subprocess.run([*map(str, words)], input=feed or "", capture_output=True, text=True, timeout=30)
    assert ended.returncode == 0, f"{' '.join(map(str, words))}: {ended.stderr.strip()}"
    return ended.stdout


def move_thread(namespace):
    """Moves the calling thread into the network namespace of that open file."""
    if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "setns failed")


class Namespace:
    """A network namespace, there as long as its holder reads from this process."""

    def __init__(self):
        self.holder = subprocess.Popen(
            ["unshare", "-n", "sh", "-c", "echo; read nothing"], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        assert self.holder.stdout.readline() == b"\n", "unshare -n gives no namespace"
        self.enter = ["nsenter", "-t", str(self.holder.pid), "-n"]

    def run(self, *words, feed=None):
        return run(*self.enter, *words, feed=feed)

    def close(self):
        self.holder.stdin.close()
        self.holder.wait()
        self.holder.stdout.close()


class Network:
    """A bridge with a host for each node. The first host is 0."""

    def __init__(self, hosts):
        self.namespaces = []
        self.outside = open("/proc/thread-self/ns/net", "rb")
        try:
            self.hub = self.namespace()
            self.hub.run("ip", "link", "add", "hub", "address", BRIDGE_ADDRESS, "type", "bridge")
            self.hub.run("ip", "link", "set", "hub", "up")
            self.hub.run("ip", "link", "set", "lo", "up")
            self.hub.run("ip", "address", "add", f"{SUBNET}.1/24", "dev", "hub")
            with open(f"/proc/{self.hub.holder.pid}/ns/net", "rb") as hub:
                move_thread(hub)
            self.hosts = [self.host(number) for number in range(hosts)]
        except BaseException:
            self.close()
            raise

    def namespace(self):
        namespace = Namespace()
        self.namespaces.append(namespace)
        return namespace

    def host(self, number):
        host = self.namespace()
        pid = self.hub.holder.pid
        host.run("ip", "link", "add", "eth0", "type", "veth", "peer", "name", f"node{number}", "netns", pid)
        self.hub.run("ip", "link", "set", f"node{number}", "master", "hub", "up")
        host.run("ip", "link", "set", "lo", "up")
        host.run("ip", "address", "add", f"{self.address(number)}/24", "dev", "eth0")
        host.run("ip", "link", "set", "eth0", "up")
        chain = "add table inet faults\nadd chain inet faults in { type filter hook input priority 0; }\n"
        host.run("nft", "-f", "-", feed=chain)
        return host

    def address(self, number):
        return f"{SUBNET}.{10 + number}"

    def enter(self, number):
        """The words that run a program on that host."""
        return self.hosts[number].enter

    def deaf(self, number, to):
        """From now on this host hears none of those in `to`, and only those are not heard."""
        rules = "".join(f"add rule inet faults in ip saddr {self.address(other)} drop\n" for other in to)
        self.hosts[number].run("nft", "-f", "-", feed=f"flush chain inet faults in\n{rules}")

    def partition(self, *sides):
        """Hosts of different sides do not hear each other; those of one side do."""
        for side in sides:
            for number in side:
                self.deaf(number, [other for others in sides if others is not side for other in others])

    def one_way(self, speaker, listeners):
        """What the speaker says does not reach the listeners; it hears all of them."""
        for number in range(len(self.hosts)):
            self.deaf(number, [speaker] if number in listeners else [])

    def heal(self):
        for number in range(len(self.hosts)):
            self.deaf(number, [])

    def slow(self, number, rate):
        """What this host sends goes out no faster than that, such as `2mbit`."""
        self.hosts[number].run(
            "tc", "qdisc", "replace", "dev", "eth0", "root", "tbf", "rate", rate, "burst", "32kbit", "latency", "400ms"
        )

    def fast(self, number):
        qdiscs = json.loads(self.hosts[number].run("tc", "-j", "qdisc", "show", "dev", "eth0"))
        if any(qdisc["kind"] == "tbf" for qdisc in qdiscs):
            self.hosts[number].run("tc", "qdisc", "del", "dev", "eth0", "root")

    def close(self):
        """Takes it down, the hub last."""
        with self.outside:
            move_thread(self.outside)
        for namespace in reversed(self.namespaces):
            namespace.close()
        self.namespaces.clear()
