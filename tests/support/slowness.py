"""A cluster whose disks, links and processors can be made slow at run time, without root."""

import struct
from contextlib import contextmanager
from threading import Event, Thread

from .cluster import Cluster
from .node import free_port
from .preload import build_library
from .relays import Relays


class SlowCluster(Cluster):
    """Three nodes, not yet started. Each fault is a context manager, and ends with its block."""

    def __init__(self, make_node, library, relayed=False, size=3, **settings):
        """`library` is built from slow_disk.c. Only `relayed` links can be delayed."""
        super().__init__(make_node, size, **settings)
        self.advertised = {node: free_port() for node in self.nodes if relayed}
        routes = [(port, node.settings["discovery.bind_port"]) for node, port in self.advertised.items()]
        self.relays = Relays(routes) if relayed else None
        for node, port in self.advertised.items():
            node.settings["discovery.advertise"] = f"127.0.0.1:{port}"
            node.settings["discovery.hosts"] = [f"127.0.0.1:{it}" for it in self.advertised.values()]
        # A sync takes only the injected time, so that the machine's disk cannot make a healthy node slow.
        preload = f"LD_PRELOAD={library}:{build_library('no_sync', self.nodes[0].folder)}"
        for node in self.nodes:
            file, data = node.folder / "disk-fault", node.settings["node.data_dir"]
            file.write_bytes(bytes(16))
            node.enter = ["env", preload, f"SLOW_DISK_FILE={file}", f"SLOW_DISK_DIRECTORY={data}"]

    def close(self):
        if self.relays:
            self.relays.close()

    @contextmanager
    def slow_disk(self, *nodes, sync_ms=200, frozen=False):
        def write(*fault):
            for node in nodes:
                with (node.folder / "disk-fault").open("r+b") as file:
                    file.write(struct.pack("qq", *fault))

        write(sync_ms, frozen)
        try:
            yield
        finally:
            write(0, False)

    def hung_disk(self, node):
        return self.slow_disk(node, sync_ms=1 << 40)

    def frozen_files(self, node):
        return self.slow_disk(node, sync_ms=0, frozen=True)

    @contextmanager
    def slow_links(self, *nodes, round_trip_ms=200):
        ports = [self.advertised[node] for node in nodes]
        self.relays.delay(ports, round_trip_ms / 2000)
        try:
            yield
        finally:
            self.relays.delay(ports, 0.0)

    @contextmanager
    def starved_cpu(self, *nodes, stopped_ms=250, running_ms=25):
        """Like a CPU quota. The pauses are shorter than the election timeout."""
        ended = Event()

        def throttle():
            while not ended.wait(running_ms / 1000):
                for node in nodes:
                    node.pause()
                ended.wait(stopped_ms / 1000)
                for node in nodes:
                    node.resume()

        thread = Thread(target=throttle, daemon=True)
        thread.start()
        try:
            yield
        finally:
            ended.set()
            thread.join()
