"""No other test can get the port of a server that is down."""

import errno
import socket
from contextlib import closing

import pytest

from harness import reserve_node_ports
from harness.gateway import Gateway, MockUpstream
from harness.ports import PEER_PORT_DISTANCE


def assert_reserved(port: int) -> None:
    with socket.socket() as other, pytest.raises(OSError) as failure:
        other.bind(("127.0.0.1", port))
    assert failure.value.errno == errno.EADDRINUSE
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", port))
    socket.create_server(("127.0.0.1", port)).close()


def test_the_ports_of_consecutive_nodes_are_reserved():
    first = reserve_node_ports(3)
    for api in range(first, first + 3):
        assert_reserved(api)
        assert_reserved(api + PEER_PORT_DISTANCE)


def test_a_closed_upstream_keeps_its_port():
    with closing(MockUpstream()) as upstream:
        pass
    assert_reserved(upstream.port)


def test_a_gateway_restarts_at_its_address(make_cluster, cleanup, tmp_path):
    gateway = Gateway(tmp_path / "gateway", make_cluster(1), "[upstreams]")
    cleanup.callback(gateway.kill)
    url = gateway.start().url
    gateway.kill()
    assert_reserved(int(url.rpartition(":")[2]))
    assert gateway.start().url == url
