"""A response counts as delivered once the gateway's connection has taken its last piece."""

import socket

import pytest

from harness.gateway import Reply

from ..http_support import is_replay, operation_id
from .support import MIB


@pytest.mark.matrix
def test_a_response_that_a_dead_replica_did_not_finish_sending_is_not_delivered(make_site):
    site = make_site(replicas=2)
    client = site.client()
    # The client reads nothing, and the response exceeds the sockets' buffers.
    site.upstream.script(Reply(201, b"x" * 16 * MIB))
    with client.begin("POST", "/tickets"):
        operation = site.wait_for_state("succeeded")
        client.gateway.kill()
    retry = client.at(1).post("/tickets")
    assert (operation_id(retry), len(site.upstream.requests)) == (operation["id"], 1)


@pytest.mark.matrix
@pytest.mark.parametrize("size", [7 * MIB, 16 * MIB], ids=["in memory", "spooled"])
def test_a_large_response_is_delivered_only_if_the_client_stays_until_its_end(site, client, size):
    site.upstream.script(Reply(201, b"x" * size), Reply(201, b"x" * size))
    assert len(client.post("/tickets").content) == size
    with client.begin("POST", "/tickets") as connection:
        assert connection.recv(1)
    assert len(site.upstream.requests) == 2
    assert is_replay(client.post("/tickets"))
    assert len(site.upstream.requests) == 2


def test_a_response_that_the_gateway_wrote_counts_as_delivered_even_if_unread(site, client):
    with client.begin("POST", "/tickets") as connection:
        assert connection.recv(1, socket.MSG_PEEK)
        assert not is_replay(client.post("/tickets"))
    assert len(site.upstream.requests) == 2
