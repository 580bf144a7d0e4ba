"""Loopback relays in front of peer ports, which delay all links of a node.

They run in a process of their own, because waiting for the test's interpreter lock would delay the other links too.
"""

import asyncio
import json
import subprocess
import sys
import time
from contextlib import closing, suppress
from functools import partial

CHUNK_BYTES = 1 << 16
CHUNKS_IN_FLIGHT = 1024


class Relays:
    def __init__(self, routes):
        """`routes` has, for each node, the port that it advertises and the one that it binds."""
        words = [sys.executable, "-I", __file__, json.dumps(routes)]
        self.process = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.delay([], 0)

    def delay(self, ports, seconds):
        """Sets the time that each direction takes on the links of the nodes with these advertised ports."""
        print(json.dumps([ports, seconds]), file=self.process.stdin, flush=True)
        assert self.process.stdout.readline(), "the relays have ended"

    def close(self):
        self.process.kill()
        self.process.communicate()


async def serve(routes):
    delays = {port: 0 for port, _ in routes}
    for port, bound in routes:
        await asyncio.start_server(partial(relay, delays, port, bound), "127.0.0.1", port)
    while line := await asyncio.to_thread(sys.stdin.readline):
        delays.update(dict.fromkeys(*json.loads(line)))
        print(flush=True)


async def relay(delays, port, bound, from_dialer, to_dialer):
    def delay():
        return max(delays[it] for it in ends)

    with closing(to_dialer), suppress(OSError):
        # The handshake holds the dialer's advertised address.
        handshake = await from_dialer.read(CHUNK_BYTES)
        ends = [port, *(it for it in delays if b"127.0.0.1:%d" % it in handshake)]
        assert len(ends) == 2 or not handshake, handshake
        from_node, to_node = await asyncio.open_connection("127.0.0.1", bound)
        to_node.write(handshake)
        await asyncio.gather(forward(from_dialer, to_node, delay), forward(from_node, to_dialer, delay))


async def forward(reader, writer, delay):
    queue = asyncio.Queue(CHUNKS_IN_FLIGHT)

    async def receive():
        with suppress(OSError):
            while data := await reader.read(CHUNK_BYTES):
                await queue.put((time.monotonic() + delay(), data))
        await queue.put(None)

    receiving = asyncio.create_task(receive())
    with closing(writer), suppress(OSError):
        while chunk := await queue.get():
            due, data = chunk
            if due > time.monotonic():
                await asyncio.sleep(due - time.monotonic())
            writer.write(data)
            await writer.drain()
    receiving.cancel()


if __name__ == "__main__":
    asyncio.run(serve(json.loads(sys.argv[1])))
