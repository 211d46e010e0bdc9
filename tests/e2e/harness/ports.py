"""Loopback ports that stay reserved before their server starts, and while it is down."""

import atexit
import socket
import weakref
from contextlib import ExitStack, suppress

# `ringfence up` and `cluster init` put a node's peer port this far above its API port.
PEER_PORT_DISTANCE = 100


def reserve_port(owner: object | None = None) -> int:
    """Return a port that the system assigns to no other socket while `owner` exists, or until the tests end.

    A server that sets SO_REUSEADDR can bind the port. While none listens, connections are refused.
    """
    reservation = _bind(0)
    if owner is None:
        atexit.register(reservation.close)
    else:
        weakref.finalize(owner, reservation.close)
    return int(reservation.getsockname()[1])


def reserve_node_ports(nodes: int = 1) -> int:
    """Reserve the API and peer ports of consecutive nodes until the tests end, and return the first.

    A test that restarts `ringfence up` needs this, because another `up --port 0` can choose the same ports.
    """
    while True:
        with suppress(OSError, OverflowError), ExitStack() as stack:
            first = int(stack.enter_context(_bind(0)).getsockname()[1])
            apis = range(first, first + nodes)
            for port in (*apis[1:], *(api + PEER_PORT_DISTANCE for api in apis)):
                stack.enter_context(_bind(port))
            atexit.register(stack.pop_all().close)
            return first


def _bind(port: int) -> socket.socket:
    with ExitStack() as stack:
        reservation = stack.enter_context(socket.socket())
        # SO_REUSEADDR comes second, so that this fails if another test has reserved the port.
        reservation.bind(("127.0.0.1", port))
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        stack.pop_all()
    return reservation
