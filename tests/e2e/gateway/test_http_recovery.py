"""Resends, lookups and manual resolution after a lost response."""

import pytest

from harness.gateway import DROP, Reply

from .http_support import BODY, KEYS, LOOKUP, TICKETS, UNKNOWN, is_replay, operation_id, result

UNIQUE = 'version = { source = "header", unique = true, required = false }'


@pytest.mark.parametrize("options", [KEYS, UNIQUE], ids=["keys", "unique versions"])
def test_a_successful_resend_settles_the_write(make_agent, upstream, options):
    agent = make_agent(options)
    upstream.script(Reply(headers={"ETag": '"1"'}), DROP)
    response = agent.update("k", agent.read().headers["etag"])
    assert (result(response), agent.operation(response)["state"]) == (200, "succeeded")
    first, second = upstream.writes
    assert (first.headers, first.body) == (second.headers, second.body)


@pytest.mark.parametrize(
    ("options", "etag", "status"),
    [(KEYS, None, 400), (KEYS, None, 429), (UNIQUE, '"1"', 412)],
    ids=["400", "429", "412"],
)
def test_a_rejected_resend_proves_nothing(make_agent, upstream, options, etag, status):
    agent, upstream.default = make_agent(options), Reply(status)
    upstream.script(DROP)
    response = agent.update("k", etag)
    assert (result(response), agent.operation(response)["state"]) == (UNKNOWN, "unknown")
    sends = len(upstream.requests)
    assert sends > 1
    assert not agent.update("k", '"2"').is_success
    assert len(upstream.requests) == sends, "a resend must not change the version"


@pytest.mark.parametrize(
    ("options", "etag"),
    [
        ("", None),
        ('version.source = "header"', '"hash"'),
        (UNIQUE, None),
        (UNIQUE, "*"),
        (KEYS.replace("3600000", "2"), None),
    ],
    ids=["no protection", "content hash", "no version sent", "any version", "key no longer retained"],
)
def test_an_unsafe_resend_never_happens(make_agent, upstream, options, etag):
    agent = make_agent(options)
    upstream.script(DROP)
    assert [result(agent.update("k", etag)) for _ in range(2)] == [UNKNOWN, UNKNOWN]
    assert len(upstream.requests) == 1


def test_a_write_sent_without_a_key_is_not_resent_with_one(make_agent, upstream):
    upstream.script(DROP)
    assert result(make_agent().create("k")) == result(make_agent(KEYS).create("k")) == UNKNOWN
    assert len(upstream.requests) == 1


def test_a_resend_needs_a_live_lease(make_agent, upstream, background):
    agent, gate = make_agent(KEYS), upstream.hold(None)
    pending = background.submit(agent.create, "k")
    upstream.wait_for(1)
    agent.release()
    gate.set()
    assert result(pending.result()) == result(agent.create("k")) == UNKNOWN
    assert len(upstream.requests) == 1
    assert result(agent.other().create("k")) == 201


def test_silence_becomes_unknown_at_the_timeout(make_agent, upstream):
    upstream.hold()
    assert result(make_agent("timeout_ms = 1500").create()) == UNKNOWN


@pytest.mark.long
def test_another_replica_resends_after_the_deadline_of_a_dead_one(make_agent, upstream, background):
    doomed, survivor = make_agent(KEYS, create="timeout_ms = 3000"), make_agent(KEYS)
    upstream.hold()
    background.submit(doomed.create, "k")
    upstream.wait_for(1)
    doomed.gateway.kill()
    operation = survivor.wait_for_state("unknown")
    assert result(survivor.update()) == UNKNOWN
    assert result(survivor.create("k")) == 201
    assert [request.headers["request-key"] for request in upstream.requests] == [operation["id"]] * 2


def test_a_lookup_settles_a_write_only_on_proof(make_agent, upstream):
    agent, upstream.default = make_agent(create=LOOKUP), Reply(404)
    upstream.script(DROP)
    marker = operation_id(agent.create("k"))
    proof = {"marker": marker, "state": "done"}
    for reply in (
        Reply(404),
        Reply(500, proof),
        Reply(200, proof | {"marker": "other"}),
        Reply(200, proof | {"state": "pending"}),
        DROP,
    ):
        upstream.default = reply
        assert result(agent.create("k")) == UNKNOWN
    upstream.default = Reply(200, proof)
    response = agent.create("k")
    assert (response.json(), agent.operation(response)["state"]) == (proof, "succeeded")
    assert upstream.requests[-1].path == f"/projects/ops/tickets?marker={marker}"
    assert result(agent.create(body=proof)) == (400, "invalid_field")
    assert [request.json() for request in upstream.writes] == [BODY | {"marker": marker}]


@pytest.mark.parametrize("state", ["succeeded", "failed"])
def test_an_unknown_write_blocks_reads_and_writes_until_it_is_resolved(make_agent, upstream, state):
    agent = make_agent()
    upstream.script(DROP)
    operation = agent.operation(agent.update("k"))
    for response in (agent.read(), agent.read(TICKETS), agent.update(), agent.create()):
        assert (result(response), operation_id(response)) == (UNKNOWN, operation["id"])
    assert result(agent.read(f"{TICKETS}/10")) == 200
    etag = agent.read(headers={"Ringfence-Read-Anyway": "true"}).headers["etag"]
    agent.resolve(operation, state)
    assert agent.update("k").is_success == (state == "succeeded")
    assert result(agent.update(etag=etag)) == (412, "stale_version")
    assert len(upstream.writes) == 1
    assert result(agent.read()) == result(agent.update()) == 200


def test_a_write_proved_by_its_own_lookup_is_not_a_replay(make_agent, upstream):
    agent = make_agent(create=LOOKUP)
    upstream.script(DROP, lambda _: Reply(200, upstream.writes[0].json() | {"state": "done"}))
    assert [is_replay(agent.create("k").raise_for_status()) for _ in range(2)] == [False, True]
