"""A disk with a volatile cache, which qemu uses as a network block device.

The protocol is NBD with its old handshake: https://github.com/NetworkBlockDevice/nbd/blob/master/doc/proto.md
"""

import contextlib
import os
import random
import socket
import struct
import threading
import time
from collections.abc import Iterable
from pathlib import Path

SECTOR_BYTES = 512

# A flush takes this long, so that cuts also fall into one.
FLUSH_S = 0.004

# A lying disk carries out only one in this many flushes.
LYING_FLUSHES = 500

GREETING = struct.Struct(">8sQQI124x")  # two magic numbers, size, flags
REQUEST = struct.Struct(">4xHHQQI")  # flags, command, handle, offset, length
REPLY = struct.Struct(">I4xQ")  # magic number, handle
GREETING_MAGIC = 0x420281861253
REPLY_MAGIC = 0x67446698
HAS_FLAGS, TAKES_FLUSH, TAKES_FUA = 1, 4, 8
READ, WRITE, FLUSH = 0, 1, 3
FUA = 1  # The write must be durable before its reply.


class Disk:
    """The image has what is durable, and the cache has each version of the sectors that were written since."""

    def __init__(self, stack: contextlib.ExitStack, image: Path, is_lying: bool) -> None:
        self.image = stack.enter_context(image.open("r+b")).fileno()
        self.cache: dict[int, list[bytes]] = {}
        self.is_lying = is_lying
        self.has_power = False
        self.flushes = 0
        self.address = image.with_suffix(".socket")
        self.listener = stack.enter_context(socket.socket(socket.AF_UNIX))
        self.listener.bind(str(self.address))
        self.listener.listen()

    def power_on(self) -> None:
        """Serves one connection."""
        self.has_power = True
        self.thread = threading.Thread(target=self.serve, daemon=True)
        self.thread.start()

    def lose_cache(self, chance: random.Random) -> int:
        """Keeps any version of each sector, after the machine has ended. Returns how many sectors were at risk."""
        self.thread.join()
        share_kept = 0 if self.is_lying else chance.choice([0, 0.5, 0.9])
        cache, self.cache = self.cache, {}
        for sector, versions in cache.items():
            if chance.random() < share_kept:
                os.pwrite(self.image, chance.choice(versions), sector * SECTOR_BYTES)
        return len(cache)

    def serve(self) -> None:
        with self.listener.accept()[0] as link, link.makefile("rb") as requests, contextlib.suppress(ConnectionError):
            size = os.fstat(self.image).st_size
            link.sendall(GREETING.pack(b"NBDMAGIC", GREETING_MAGIC, size, HAS_FLAGS | TAKES_FLUSH | TAKES_FUA))
            while len(request := requests.read(REQUEST.size)) == REQUEST.size:
                flags, command, handle, offset, length = REQUEST.unpack(request)
                sectors = range(offset // SECTOR_BYTES, (offset + length) // SECTOR_BYTES)
                if command == WRITE:
                    self.write(sectors, requests.read(length))
                if command == FLUSH or flags & FUA:
                    self.flush(list(self.cache) if command == FLUSH else sectors)
                if not self.has_power:
                    return
                link.sendall(REPLY.pack(REPLY_MAGIC, handle) + (self.read(sectors) if command == READ else b""))

    def read(self, sectors: range) -> bytes:
        data = bytearray(os.pread(self.image, len(sectors) * SECTOR_BYTES, sectors.start * SECTOR_BYTES))
        for start, sector in zip(range(0, len(data), SECTOR_BYTES), sectors, strict=True):
            if sector in self.cache:
                data[start : start + SECTOR_BYTES] = self.cache[sector][-1]
        return bytes(data)

    def write(self, sectors: range, data: bytes) -> None:
        # The data is incomplete if the machine has ended meanwhile.
        for end, sector in zip(range(SECTOR_BYTES, len(data) + 1, SECTOR_BYTES), sectors, strict=False):
            self.cache.setdefault(sector, []).append(data[end - SECTOR_BYTES : end])

    def flush(self, sectors: Iterable[int]) -> None:
        time.sleep(FLUSH_S)
        self.flushes += 1
        if self.has_power and not (self.is_lying and self.flushes % LYING_FLUSHES):
            for sector in sectors:
                os.pwrite(self.image, self.cache.pop(sector)[-1], sector * SECTOR_BYTES)
