"""Slow and long links on 127.0.0.1, as relays. They need neither root nor the kernel's netem."""

import asyncio
import contextlib
import math
import threading
import time

PIECE_BYTES = 16384
PIECES_UNDER_WAY_MAX = 64  # in each direction of a connection
# A link may make up for this much lost time, so that it keeps its rate although a busy machine wakes it late.
BURST_S = 0.02


class Direction:
    """One direction of a link. All its connections share the rate."""

    def __init__(self, delay_s: float, bytes_per_s: float) -> None:
        self.delay_s = delay_s
        self.bytes_per_s = bytes_per_s
        self.free_at = 0.0
        self.bytes_carried = 0

    async def carry(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        under_way: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(PIECES_UNDER_WAY_MAX)

        async def send() -> None:
            with contextlib.suppress(OSError):
                while piece := await source.read(PIECE_BYTES):
                    self.free_at = max(self.free_at, time.monotonic() - BURST_S) + len(piece) / self.bytes_per_s
                    await asyncio.sleep(self.free_at - time.monotonic())
                    self.bytes_carried += len(piece)
                    await under_way.put((time.monotonic() + self.delay_s, piece))
            await under_way.put((time.monotonic() + self.delay_s, b""))

        sender = asyncio.create_task(send())
        with contextlib.closing(sink), contextlib.suppress(OSError):
            while True:
                arrives_at, piece = await under_way.get()
                await asyncio.sleep(arrives_at - time.monotonic())
                if not piece:
                    break
                sink.write(piece)
                await sink.drain()
        sender.cancel()


class Link:
    """Leads from `address` to a port, until the script ends. The delay is for each way."""

    loop: asyncio.AbstractEventLoop | None = None

    def __init__(self, port: int, delay_s: float = 0, answer_bytes_per_s: float = math.inf) -> None:
        self.port = port
        self.requests = Direction(delay_s, math.inf)
        self.answers = Direction(delay_s, answer_bytes_per_s)
        self.connections: set[asyncio.Task[object] | None] = set()  # The loop does not keep its tasks alive.
        if Link.loop is None:
            Link.loop = asyncio.new_event_loop()
            threading.Thread(target=Link.loop.run_forever, daemon=True).start()
        listening = asyncio.start_server(self.relay, "127.0.0.1", 0)
        self.server = asyncio.run_coroutine_threadsafe(listening, Link.loop).result()
        self.address = f"127.0.0.1:{self.server.sockets[0].getsockname()[1]}"

    async def relay(self, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        self.connections.add(asyncio.current_task())
        with contextlib.closing(to_client), contextlib.suppress(OSError):
            from_node, to_node = await asyncio.open_connection("127.0.0.1", self.port)
            await asyncio.gather(self.requests.carry(from_client, to_node), self.answers.carry(from_node, to_client))
        self.connections.remove(asyncio.current_task())
