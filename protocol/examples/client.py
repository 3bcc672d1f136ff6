"""The example of docs/protocol.md, not a supported library. Run it with: python3 client.py HOST:PORT,HOST:PORT,…"""

import itertools
import socket
import struct
import sys
import time
from contextlib import suppress
from io import BytesIO

HELLO = b"QRM\x01\x05\x00\x00\x00"  # Version 5, any cluster, no access token, the role Client.
WELCOME = 0  # Reply
GET, WRITE, OPEN_SESSION = b"\x00", b"\x02", b"\x07"  # Operation
LINEARIZABLE = QUORUM = ONE = SET = FALSE = b"\x00"
PRESENT = DELETE = b"\x01"
WRITTEN, VALUE, REFUSED = 0, 1, 5  # Outcome
NOT_LEADER, TEMPORARY = 0, {0, 1, 2, 3, 7, 9}  # Refusal


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def sized(data: bytes) -> bytes:
    return varint(len(data)) + data


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = (crc >> 1) ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


class Message(BytesIO):
    def varint(self) -> int:
        byte = self.read(1)[0]
        return byte if byte < 128 else byte & 127 | self.varint() << 7

    def sized(self) -> bytes:
        return self.read(self.varint())


def exchange(connection: socket.socket, body: bytes) -> Message:
    connection.sendall(struct.pack("<II", len(body), crc32c(body)) + body)
    with connection.makefile("rb") as stream:
        length, checksum = struct.unpack("<II", stream.read(8))
        if length > 4 << 20 or crc32c(answer := stream.read(length)) != checksum:
            raise ConnectionError("the frame is damaged")
    return Message(answer)


class Client:
    def __init__(self, servers: list[str]) -> None:
        self.servers = itertools.cycle(servers)
        self.address = next(self.servers)
        self.cluster_id = b""
        self.sequence = 0
        self.session, _ = self.call(OPEN_SESSION)

    def get(self, key: bytes) -> bytes | None:
        _, rest = self.call(GET + LINEARIZABLE + sized(key))
        if rest.read(1) != PRESENT:
            return None
        _revision = rest.varint()
        return rest.sized()

    def set(self, key: bytes, value: bytes) -> int:
        return self.write(SET + sized(key) + sized(value))

    def delete(self, key: bytes) -> int:
        return self.write(DELETE + sized(key))

    def write(self, mutation: bytes) -> int:
        self.sequence += 1  # Only one write is open at a time, so its number is also lowest_open.
        session = varint(self.session) + varint(self.sequence) + varint(self.sequence)
        index, _ = self.call(WRITE + QUORUM + FALSE + PRESENT + session + ONE + mutation)
        return index

    def call(self, operation: bytes) -> tuple[int, Message]:
        """Returns the index of the receipt or token, and the rest. After an exception, a write may have happened."""
        deadline = time.monotonic() + 30
        while time.monotonic() < deadline:
            leader = None
            with suppress(OSError, struct.error):  # The session makes it safe to repeat a write without an answer.
                answer = self.try_once(operation)
                _id, outcome = answer.varint(), answer.varint()
                if outcome in (WRITTEN, VALUE):
                    _term, index = answer.varint(), answer.varint()
                    return index, answer
                if outcome == REFUSED:
                    if (refusal := answer.varint()) not in TEMPORARY:
                        raise RuntimeError(f"final refusal {refusal}: {answer.read()!r}")
                    if refusal == NOT_LEADER and answer.read(1) == PRESENT:
                        _node, leader = answer.read(1), answer.sized().decode()
            self.address = leader or next(self.servers)
            time.sleep(0.05)
        raise TimeoutError("no leader has answered within 30 s")

    def try_once(self, operation: bytes) -> Message:
        host, _, port = self.address.rpartition(":")
        with socket.create_connection((host.strip("[]"), int(port)), timeout=3) as connection:
            reply = exchange(connection, HELLO)
            if reply.varint() != WELCOME:
                raise ConnectionError("the node refuses the hello")
            _version, _node, _cluster = reply.varint(), reply.read(1), reply.sized()
            cluster_id = reply.read(16) if reply.read(1) == PRESENT else b""
            self.cluster_id = self.cluster_id or cluster_id
            if cluster_id != self.cluster_id:
                raise ConnectionError("the node is not in the cluster of the session")
            return exchange(connection, varint(1) + varint(2000) + operation)  # The id, and deadline_ms.


if __name__ == "__main__":
    client = Client(sys.argv[1].split(","))
    print("committed at index", client.set(b"greeting", b"hello"))
    print(client.get(b"greeting"))
