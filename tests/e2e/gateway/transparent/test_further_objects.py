"""A request that names further objects is authorized and ordered on all of them."""

import pytest

from ..http_support import INVALID, PENDING, result
from .support import NOT_ALLOWED, STALE


def transfer(method):
    def send(client):
        destination = client.gateway.url + client.path("/files/b")
        return client.send(method, "/files/a", None, {"Destination": destination})

    return send


def with_source(header):
    return lambda client: client.put("/files/a", b"", {header: client.site.id("/files/b")})


# Each request, its resource, the others that it writes, and those that it reads.
REQUESTS = {
    "move": (transfer("MOVE"), "/files/a", ["/files/b"], []),
    "copy": (transfer("COPY"), "/files/b", [], ["/files/a"]),
    "copy source": (with_source("X-Amz-Copy-Source"), "/files/a", [], ["/files/b"]),
    "rename source": (with_source("X-Amz-Rename-Source"), "/files/a", ["/files/b"], []),
    "also": (
        lambda client: client.post("/batch", {"ids": ["a", "b"], "template": "c"}),
        "/batch",
        ["/files/a", "/files/b"],
        ["/files/c"],
    ),
}
each_request = pytest.mark.parametrize(("send", "own", "written", "read"), REQUESTS.values(), ids=REQUESTS)


@each_request
def test_every_object_must_be_in_the_allow_list(site, send, own, written, read):
    paths = [own, *written, *read]
    for missing in paths:
        client = site.client(allow=[site.id(path) for path in paths if path != missing])
        assert result(send(client)) == NOT_ALLOWED, missing
    assert site.upstream.requests == []
    operation = site.operation(send(site.client(allow=[site.id(path) for path in paths])))
    assert (operation["state"], operation["resource"]) == ("succeeded", site.id(own))
    assert operation.get("other_resources", []) == [site.id(path) for path in written]
    assert operation.get("sources", []) == [site.id(path) for path in read]


@each_request
def test_a_request_waits_for_a_write_to_a_further_object(
    site, client, other, background, send, own, written, read
):
    gate = site.upstream.hold(200)
    first = background.submit(other.put, [*written, *read][-1])
    site.upstream.wait_for(1)
    second = background.submit(send, client)
    site.wait_for_state("queued")
    assert len(site.upstream.requests) == 1
    gate.set()
    assert first.result().is_success and second.result().is_success


@each_request
def test_a_write_to_a_further_object_waits_for_the_request(
    site, client, other, background, send, own, written, read
):
    gate = site.upstream.hold(200)
    first = background.submit(send, client)
    site.upstream.wait_for(1)
    second = background.submit(other.put, [*written, *read][-1])
    site.wait_for_state("queued")
    assert len(site.upstream.requests) == 1
    gate.set()
    assert first.result().is_success and second.result().is_success


def test_a_policy_on_a_further_object_applies(make_site, tenant):
    site = make_site()
    client = site.client()
    tenant.set_rules({"scope": site.id("/files/b"), "approval": "per_operation"})
    for name in ("move", "copy", "rename source", "also"):
        assert result(REQUESTS[name][0](client)) == PENDING, name
    assert site.upstream.requests == []
    assert result(client.post("/batch", {"ids": ["a"]})) == 201


def test_a_source_is_not_leased(site, client, other):
    other.acquire("/files/a")
    assert result(transfer("COPY")(client)) == 200


def test_further_objects_take_part_in_the_stale_check(site, client, other):
    client.get("/files/b")
    other.post("/batch", {"ids": ["b"]})
    assert result(transfer("MOVE")(client)) == result(client.put("/files/b")) == STALE


def test_the_urls_in_destination_and_if_point_at_the_upstream(site, client):
    own, real = (
        client.gateway.url + client.path("/files/b%20c"),
        f"{site.upstream.url}/{site.id('/files/b%20c')}",
    )
    for destination in (own, client.path("/files/b%20c")):
        headers = {"Destination": destination, "If": f"<{own}> (<urn:uuid:1>)", "Overwrite": "F"}
        assert result(client.send("MOVE", "/files/a", None, headers)) == 200
        received = site.upstream.requests[-1].headers
        assert (received["destination"], received["if"]) == (real, f"<{real}> (<urn:uuid:1>)")


def test_an_object_that_the_gateway_cannot_identify_is_rejected(site, client):
    for destination in (
        f"http://elsewhere.test{client.path('/files/b')}",
        client.path("/tickets/1"),
        client.path("/files/../tickets/1"),
    ):
        assert result(client.send("MOVE", "/files/a", None, {"Destination": destination})) == INVALID
    assert result(client.put("/files/a", b"", {"X-Amz-Copy-Source": site.id("/tickets/1")})) == INVALID
    for body in ({}, {"ids": "a"}, {"ids": [{"name": "a"}]}, {"ids": ["../tickets"]}):
        assert client.post("/batch", body).is_client_error, body
    assert site.upstream.requests == []


def test_a_request_names_at_most_1000_objects(site, client):
    assert result(client.post("/batch", {"ids": list(range(1000))})) == (413, "body_too_large")
    assert site.upstream.requests == []
    assert result(client.post("/batch", {"ids": list(range(999))})) == 201


def test_a_path_with_a_semicolon_also_names_the_object_without_its_parameters(site, client):
    assert site.operation(client.put("/files/a;v=1"))["other_resources"] == [site.id("/files/a")]
