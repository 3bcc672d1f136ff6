"""Ports for the servers that the scripts in this directory start."""

import socket

reservations = []


def reserved_ports(count):
    """Ports of 127.0.0.1 that Linux gives to no other socket until the script ends, even while their servers are down.

    Each stays bound by a socket that does not listen. A server can bind it, too, because both have SO_REUSEADDR.
    """
    new = [socket.socket() for _ in range(count)]
    for reservation in new:
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
    reservations.extend(new)
    return [reservation.getsockname()[1] for reservation in new]
