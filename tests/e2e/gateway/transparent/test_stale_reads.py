"""A write is rejected if another run has written its resource since the run read it."""

import httpx
import pytest

from harness.gateway import DROP, Reply

from ..http_support import PENDING, SECRET, operation_id, result
from .support import FILES, STALE, Client, api_config, key, route

A = "/files/a"
FROM_START = Reply(206, b"01", {"Content-Range": "bytes 0-1/10"})
MIDDLE = Reply(206, b"23", {"Content-Range": "bytes 2-3/10"})


def make_stale(client, other, path=A):
    assert result(client.get(path)) == result(other.put(path, b"other")) == 200


@pytest.mark.parametrize("method", ["PUT", "PATCH", "DELETE"])
def test_an_overwrite_is_rejected_until_the_run_reads_again(site, client, other, method):
    client.get(A)
    written = other.put(A)
    for replica in (0, 1):
        response = client.at(replica).send(method, A, b"mine")
        assert result(response) == STALE and response.headers["x-should-retry"] == "false"
    assert other.run.id in response.text and operation_id(written) in response.text
    assert (len(site.upstream.writes), site.resource(A)["holders"]) == (1, [])
    client.at(1).get(A)
    assert result(client.send(method, A, b"mine")) == 200


def test_a_run_is_not_made_stale_by_its_own_writes_or_by_unrelated_ones(client, other):
    client.get(A)
    other.get(A)
    other.put("/files/ab")
    assert [result(client.at(number % 2).put(A, b"%d" % number)) for number in range(3)] == [200] * 3
    assert result(other.put(A)) == STALE


def test_an_own_unchecked_write_does_not_hide_the_write_of_another_run(client, other):
    make_stale(client, other)
    assert result(client.post(A)) == 201
    assert result(client.put(A)) == STALE


def test_a_write_without_a_read_is_allowed_unless_the_route_requires_one(site, client, other):
    assert result(client.put("/strict")) == (428, "precondition_required")
    assert site.upstream.requests == []
    assert [result(each.put(A)) for each in (client, other, client)] == [200] * 3
    client.get("/strict")
    assert result(client.put("/strict")) == 200


def test_a_route_can_turn_the_check_off_or_on(client, other):
    make_stale(client, other, "/inverted")
    assert result(client.post("/inverted")) == STALE
    assert result(client.put("/inverted")) == 200


@pytest.mark.parametrize(
    ("method", "path", "reply"),
    [
        pytest.param("HEAD", A, Reply(200), id="HEAD"),
        pytest.param("PROPFIND", A, Reply(200), id="PROPFIND"),
        pytest.param("GET", "/files/", Reply(200), id="listing"),
        pytest.param("GET", "/summary", Reply(200), id="stale_check off"),
        pytest.param("GET", A, Reply(500), id="500"),
        pytest.param("GET", A, Reply(403), id="403"),
        pytest.param("GET", A, Reply(202), id="202"),
        pytest.param("GET", A, Reply(200, SECRET.encode()), id="withheld"),
        pytest.param("GET", A, DROP, id="no response"),
        pytest.param("GET", A, MIDDLE, id="later range"),
    ],
)
def test_a_read_that_does_not_show_the_resource_clears_nothing(site, client, other, method, path, reply):
    make_stale(client, other)
    site.upstream.default = reply
    client.send(method, path)
    assert result(client.put(A)) == STALE


def test_a_truncated_read_clears_nothing(site, client, other):
    make_stale(client, other)
    site.upstream.script(Reply(200, chunks=[b"half"], truncated=True))
    with pytest.raises(httpx.HTTPError):
        client.get(A).raise_for_status()
    assert result(client.put(A)) == STALE


@pytest.mark.parametrize("reply", [Reply(304), Reply(404), Reply(410), FROM_START], ids=lambda it: it.status)
def test_a_read_that_shows_the_current_state_clears_a_stale_one(site, client, other, reply):
    make_stale(client, other)
    site.upstream.script(reply)
    client.get(A)
    assert result(client.put(A)) == 200


@pytest.mark.parametrize("reply", [Reply(404), MIDDLE], ids=["absent", "later range"])
def test_two_runs_that_saw_the_same_state_collide(site, client, other, reply):
    site.upstream.script(reply, reply)
    assert result(client.get(A)) == result(other.get(A)) == reply.status
    assert (result(other.put(A)), result(client.put(A))) == (200, STALE)


def test_a_write_during_a_read_makes_it_stale(site, client, other, background):
    gate = site.upstream.hold(200, b"old")
    read = background.submit(client.get, A)
    site.upstream.wait_for(1)
    assert result(other.put(A)) == 200
    gate.set()
    assert read.result().content == b"old"
    assert result(client.put(A)) == STALE


def test_a_read_during_a_write_is_not_blocked_but_is_stale(site, client, other, background):
    gate = site.upstream.hold(200)
    write = background.submit(other.put, A)
    site.upstream.wait_for(1)
    assert result(client.get(A)) == 200
    gate.set()
    assert (result(write.result()), result(client.put(A))) == (200, STALE)


def test_a_waiting_write_is_checked_against_the_reads_at_its_arrival(site, client, other, background):
    client.get(A)
    lease = other.acquire(A)
    waiting = background.submit(client.put, A, b"from the first read")
    site.wait_for_waiters(A, 1)
    other.put(A, b"other")
    client.get(A)
    other.release(lease)
    assert (result(waiting.result()), site.bodies()) == (STALE, [b"other"])


def test_a_write_to_a_parent_or_a_child_makes_a_read_stale(client, other):
    client.get("/files/dir/a")
    other.send("DELETE", "/files/dir")
    assert result(client.put("/files/dir/a")) == STALE
    client.get("/files/dir")
    other.put("/files/dir/b")
    assert result(client.send("DELETE", "/files/dir")) == STALE


def test_a_create_leaves_the_reads_of_existing_members_current(client, other):
    client.get("/tickets")
    client.get("/tickets/1")
    assert result(other.post("/tickets")) == 201
    assert (result(client.put("/tickets/1")), result(client.post("/tickets"))) == (200, 201)


def test_a_failed_write_leaves_reads_current(site, client, other):
    client.get(A)
    site.upstream.script(Reply(422), Reply(429))
    assert [result(other.put(A)) for _ in range(2)] == [422, 429]
    assert result(client.put(A)) == 200


def test_the_check_also_applies_under_a_lease_of_the_run(client, other):
    make_stale(client, other)
    client.acquire(A)
    assert result(client.put(A)) == STALE


def test_a_direct_operation_makes_a_read_stale(site, client, other):
    client.get(A)
    other.run.acquire(site.id(A))
    operation = other.run.claim(resource=site.id(A), action="write")
    other.run.start(operation)
    other.run.complete(operation)
    other.release(other.run.lease)
    assert result(client.put(A)) == STALE


def test_a_write_in_explicit_mode_makes_a_read_stale(make_site, make_gateway, upstream):
    site = make_site()
    client = site.client()
    client.get(A)
    config = f'[upstreams.api]\nurl = "{upstream.url}"\n' + route("PUT", "/files/{*name}")
    explicit = Client(site, make_gateway(config), site.client().run)
    lease = explicit.acquire(A)
    assert result(explicit.put(A, {}, key("k"))) == 200
    explicit.release(lease)
    assert result(client.put(A)) == STALE


def test_a_write_that_became_stale_while_it_awaited_approval_is_not_sent(make_site, make_gateway):
    site = make_site('approval = "writes"')
    client = site.client()
    client.get(A)
    pending = client.put(A, b"approved")
    assert result(pending) == PENDING
    site.tenant.approve(site.operation(pending))
    ungated = Client(site, make_gateway(api_config(site.upstream.url), FILES), site.client().run)
    assert result(ungated.put(A, b"other")) == 200
    assert (result(client.put(A, b"approved")), site.bodies()) == (STALE, [b"other"])


@pytest.mark.long
def test_a_stale_read_is_still_rejected_after_the_record_of_reads_overflows(site, client, other):
    make_stale(client, other)
    url = client.gateway.url + client.path("/files/")
    with httpx.Client(base_url=url, headers=client.run.api.headers, trust_env=False) as session:
        for number in range(10_100):
            session.get(str(number)).raise_for_status()
    response = client.put(A)
    assert result(response) == STALE and "may have changed" in response.text
    client.get(A)
    assert result(client.put(A)) == 200
