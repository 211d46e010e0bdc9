"""Loopback ports that stay reserved while their server restarts."""

import atexit
import socket


def reserve_port() -> int:
    """Return a port that the system assigns to no other socket until the tests end.

    The reserving socket never listens, so a server that sets SO_REUSEADDR can still bind the port.
    """
    reservation = socket.socket()
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("127.0.0.1", 0))
    atexit.register(reservation.close)
    return int(reservation.getsockname()[1])


def reserve_port_pair(distance: int) -> int:
    """Reserve a port and the one `distance` above it, and return the lower."""
    while True:
        lower, upper = reserve_port(), socket.socket()
        try:
            # Without SO_REUSEADDR, this fails if another test has reserved the port.
            upper.bind(("127.0.0.1", lower + distance))
        except (OSError, OverflowError):
            upper.close()
            continue
        upper.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        atexit.register(upper.close)
        return lower
