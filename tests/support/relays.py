"""Loopback relays in front of peer ports, which delay all links of a node."""

import asyncio
from contextlib import closing, suppress
from threading import Thread

CHUNK_BYTES = 1 << 16
CHUNKS_IN_FLIGHT = 1024


class Relays:
    def __init__(self, routes):
        """`routes` maps the port that each node advertises to the one that it binds."""
        self.delays = dict.fromkeys(routes, 0.0)
        """The seconds that each direction of a node's links takes, by its advertised port."""
        self.routes, self.closed, self.loop = routes, asyncio.Event(), asyncio.new_event_loop()
        self.servers = [
            self.loop.run_until_complete(asyncio.start_server(self.relay, "127.0.0.1", it)) for it in routes
        ]
        self.tasks = set()
        self.thread = Thread(target=self.loop.run_until_complete, args=[self.serve()], daemon=True)
        self.thread.start()

    async def serve(self):
        await self.closed.wait()
        for server in self.servers:
            server.close()
        await asyncio.gather(*self.tasks)

    def close(self):
        """The nodes must have ended."""
        self.loop.call_soon_threadsafe(self.closed.set)
        self.thread.join()
        self.loop.close()

    async def relay(self, from_dialer, to_dialer):
        self.tasks.add(asyncio.current_task())
        port = to_dialer.get_extra_info("sockname")[1]
        with closing(to_dialer), suppress(OSError):
            # The handshake holds the dialer's advertised address.
            handshake = await from_dialer.read(CHUNK_BYTES)
            ends = [port, *(it for it in self.routes if b"127.0.0.1:%d" % it in handshake)]
            assert len(ends) == 2 or not handshake, handshake
            from_node, to_node = await asyncio.open_connection("127.0.0.1", self.routes[port])
            to_node.write(handshake)
            await asyncio.gather(self.forward(from_dialer, to_node, ends), self.forward(from_node, to_dialer, ends))

    async def forward(self, reader, writer, ends):
        queue = asyncio.Queue(CHUNKS_IN_FLIGHT)

        async def receive():
            with suppress(OSError):
                while data := await reader.read(CHUNK_BYTES):
                    await queue.put((self.loop.time() + max(self.delays[it] for it in ends), data))
            await queue.put(None)

        receiving = asyncio.create_task(receive())
        with closing(writer), suppress(OSError):
            while chunk := await queue.get():
                due, data = chunk
                await asyncio.sleep(due - self.loop.time())
                writer.write(data)
                await writer.drain()
        receiving.cancel()
