"""An unknown write holds back overlapping writes until the upstream can no longer be working on it."""

import gzip
import time

import pytest

from harness.gateway import DROP, Reply

from ..http_support import UNKNOWN, is_replay, operation_id, result
from .support import BODY_TESTS, SETTLE_MS, STALE, key

SETTLE_S = SETTLE_MS / 1000


def timed(upstream, *replies):
    """Script replies, and return a list that receives the arrival time of each request."""
    times = []

    def stamp(reply):
        return lambda _: times.append(time.monotonic()) or reply

    upstream.script(*map(stamp, replies))
    return times


@pytest.mark.parametrize(
    ("reply", "expected"),
    [(Reply(503, b"overloaded"), 503), (DROP, UNKNOWN)],
    ids=["503", "no response"],
)
def test_an_overlapping_write_waits_until_an_unknown_one_has_settled(site, client, other, reply, expected):
    times = timed(site.upstream, reply, Reply(200))
    first = client.put("/files/a", b"first")
    assert result(first) == expected and (reply is DROP or first.content == reply.body)
    assert result(other.put("/files/a", b"second")) == 200
    assert times[1] - times[0] >= SETTLE_S and site.bodies() == [b"first", b"second"]
    operation = site.operation(first)
    assert (operation["state"], operation["is_settled"]) == ("unknown", True)
    assert site.resource("/files/a")["holders"] == []


@pytest.mark.parametrize("lease", [False, True], ids=["automatic lease", "own lease"])
def test_a_different_write_of_the_same_run_waits_too(site, client, lease):
    if lease:
        client.acquire("/files/**")
    times = timed(site.upstream, Reply(500), Reply(200))
    assert (result(client.put("/files/dir/a")), result(client.send("DELETE", "/files/dir"))) == (500, 200)
    assert times[1] - times[0] >= SETTLE_S


def test_the_time_to_settle_starts_when_the_gateway_gives_up(site, client, other):
    site.upstream.hold()
    times, started = timed(site.upstream, Reply(200)), time.monotonic()
    assert result(client.put("/slow")) == UNKNOWN
    assert result(other.put("/slow")) == 200
    assert times[0] - started >= 0.2 + SETTLE_S


def test_an_unknown_write_blocks_neither_reads_nor_other_resources(make_site):
    site = make_site("settle_ms = 600000")
    client, other = site.client(), site.client()
    site.upstream.script(DROP)
    first = client.put("/manual")
    assert [result(each.get("/manual")) for each in (client, other)] == [200, 200]
    assert result(other.put("/files/a")) == 200
    operation = site.operation(first)
    assert operation["settles_at"] > operation["created_at"] and not operation.get("is_settled")


def test_resolving_a_write_ends_the_wait_for_it(make_site, background):
    site = make_site("settle_ms = 600000")
    site.upstream.script(DROP)
    first = site.client().put("/manual")
    waiting = background.submit(site.client().put, "/manual")
    site.wait_for_waiters("/manual", 1)
    site.resolve(first, "failed")
    assert result(waiting.result()) == 200


def test_without_settle_ms_an_unknown_write_blocks_until_it_is_resolved(site, client, other):
    site.upstream.script(Reply(502))
    first = client.put("/manual")
    blocked = other.put("/manual")
    assert result(blocked) == UNKNOWN and blocked.headers["x-should-retry"] == "false"
    for part in (operation_id(first), client.run.id, "op resolve", "settle_ms"):
        assert part in blocked.json()["detail"]
    assert (len(site.upstream.requests), result(other.get("/manual"))) == (1, 200)
    site.resolve(first, "failed")
    assert result(other.put("/manual")) == 200


def test_settling_makes_earlier_reads_stale(make_site):
    site = make_site("settle_ms = 1500")
    site.upstream.script(Reply(200), Reply(500))
    client, before, during = (site.client() for _ in range(3))
    before.get("/manual")
    first = client.put("/manual")
    during.get("/manual")
    assert not site.operation(first).get("is_settled")
    assert result(during.put("/manual")) == result(before.put("/manual")) == STALE
    during.get("/manual")
    assert result(during.put("/manual")) == 200


def test_after_a_successful_resend_a_different_write_waits_for_the_earlier_copy(site, client, other):
    times = timed(site.upstream, Reply(500), Reply(200, b"done"), Reply(200))
    first = client.put("/settings", b"first")
    assert (result(first), first.content, site.operation(first)["state"]) == (200, b"done", "succeeded")
    assert result(other.put("/settings", b"second")) == 200
    assert times[2] - times[0] >= SETTLE_S and site.bodies() == [b"first", b"first", b"second"]


def test_without_settle_ms_a_successful_resend_blocks_until_it_is_resolved(site, client, other):
    site.upstream.script(DROP)
    first = client.put("/manual-repeatable", b"first")
    assert (result(first), result(other.put("/manual-repeatable", b"second"))) == (200, UNKNOWN)
    site.resolve(first, "succeeded")
    assert result(other.put("/manual-repeatable", b"second")) == 200


def test_a_repeatable_write_is_resent_twice_and_then_by_its_retry(site, client):
    site.upstream.script(Reply(503, b"first"), Reply(500), DROP)
    first = client.put("/settings")
    assert (result(first), first.content, len(site.upstream.requests)) == (503, b"first", 3)
    retry = client.at(1).put("/settings")
    assert (result(retry), operation_id(retry)) == (200, operation_id(first))


def test_the_time_to_settle_starts_with_the_last_copy(site, client, other):
    times = timed(site.upstream, DROP, DROP, DROP, Reply(200))
    assert result(client.put("/settings", b"first")) == (503, "outcome_unknown")
    assert result(other.put("/settings", b"second")) == 200
    assert times[3] - times[2] >= SETTLE_S


def test_a_failed_resend_does_not_prove_that_the_first_copy_failed(site, client):
    site.upstream.script(Reply(503), Reply(404))
    response = client.put("/settings")
    assert (result(response), site.operation(response)["state"]) == (503, "unknown")


@pytest.mark.parametrize("has_key", [False, True], ids=["keyless", "keyed"])
def test_a_settled_write_is_not_resent_over_a_later_one(site, client, other, has_key):
    headers = key(site.space) if has_key else {}
    site.upstream.script(DROP, DROP, DROP)
    first = client.put("/settings", b"first", headers)
    assert result(other.put("/settings", b"second")) == 200
    retry = client.put("/settings", b"first", headers)
    if has_key:
        assert (result(retry), site.bodies()[-1]) == (UNKNOWN, b"second")
    else:
        assert result(retry) == 200 and operation_id(retry) != operation_id(first)
    assert site.operation(first)["state"] == "unknown"


@pytest.mark.parametrize("status", [202, 303])
def test_202_and_303_are_successes_that_reach_the_client_whole(site, client, other, status):
    job = f"/{site.id('/jobs/7')}"
    site.upstream.script(Reply(status, b"job 7", {"Location": site.upstream.url + job, "Retry-After": "3"}))
    first, retry = (client.put("/manual", headers=key(site.space)) for _ in range(2))
    for response in (first, retry):
        assert (result(response), response.content) == (status, b"job 7")
        assert response.headers["location"] == f"{client.gateway.url}/api{job}"
    assert first.headers["retry-after"] == "3" and is_replay(retry)
    assert (site.operation(first)["state"], result(other.put("/manual"))) == ("succeeded", 200)


def test_a_status_that_says_nothing_was_executed_is_a_failure(site, client):
    for status in (301, 307, 308, 501, 505):
        site.upstream.script(Reply(status))
        response = client.put("/manual")
        assert (result(response), site.operation(response)["state"]) == (status, "failed")


@pytest.mark.parametrize(
    ("body", "state"),
    [
        (b'{"ok": true, "errors": []}', "succeeded"),
        (b"plain text", "succeeded"),
        (b'{"ok": false, "errors": ["denied"]}', "failed"),
        (b'{"errors": [{"message": "timeout"}]}', "unknown"),
        (b"<Error><Code>SlowDown</Code></Error>", "canceled"),
    ],
)
def test_the_body_of_a_200_can_decide_the_outcome(site, client, body, state):
    site.upstream.script(Reply(200, body))
    response = client.post("/chat")
    assert (result(response), response.content) == (200, body)
    assert site.operation(response)["state"] == state


def test_a_compressed_body_is_tested_too(site, client):
    site.upstream.script(Reply(200, gzip.compress(b'{"ok": false}'), {"Content-Encoding": "gzip"}))
    response = client.post("/chat")
    assert (response.json(), site.operation(response)["state"]) == ({"ok": False}, "failed")


def test_a_body_test_also_works_in_explicit_mode(make_agent, upstream):
    agent = make_agent(create=BODY_TESTS)
    upstream.script(Reply(200, {"ok": False}))
    assert agent.operation(agent.create())["state"] == "failed"
