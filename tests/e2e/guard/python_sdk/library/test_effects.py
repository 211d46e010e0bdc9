"""Claims for external effects, and the resolution of unknown outcomes."""

import json
from contextlib import suppress
from dataclasses import replace

import psycopg
import pytest
import ringfence
from ringfence.guard import ExternalEffect, Guard, Rejection, Response, Route

from guard.sql.support import CREATE
from harness import wait_until

from ..support import CURRENT
from .support import create, grant_for, outcome, request_for

PAY = Route("item/{id}", "pay", versioned=False, previews=True, effect=ExternalEffect(60))


@pytest.fixture
def send(guard, db, name):
    request = request_for(name, {})

    def send(handler, route=PAY, **headers):
        sent = replace(request, headers=request.headers | headers)
        return guard.execute(db, route, sent, handler)

    return send


def pay(write):
    return write.claim().stable_key


def time_out(write):
    write.claim().reference = "charge-1"
    raise TimeoutError


def unknown(guard, name):
    return [effect for effect in guard.unknown() if effect.resource == f"item/{name}"]


@pytest.mark.parametrize("state", ["idle", "in a transaction", "commit=False"])
def test_claim_is_committed_before_the_effect_and_rows_with_its_outcome(
    guard, db, shared_dsn, name, stored, state
):
    request = request_for(name, {})

    def handler(write):
        write.db.execute("INSERT INTO items VALUES (%s, 1)", [name])
        key = pay(write)
        assert (outcome(guard.execute(db, PAY, request, pytest.fail)), stored()) == (
            "operation_in_progress",
            False,
        )
        return key

    with psycopg.connect(shared_dsn) as own:
        if state != "idle":
            own.execute("SELECT 1")
        first = guard.execute(own, PAY, request, handler, commit=state != "commit=False")
    retry = guard.execute(db, PAY, request, pytest.fail)
    assert (outcome(first), outcome(retry), retry.body, stored()) == ("created", "replayed", first.body, True)


def test_error_before_the_claim_frees_the_key(guard, db, name):
    route, grant = replace(PAY, versioned=True), {"Ringfence-Grant": grant_for(name), "Idempotency-Key": name}
    for precondition, expected in ((CURRENT, "stale_version"), (CREATE, "created")):
        request = request_for(name, precondition | grant)
        assert (
            outcome(guard.execute(db, route, request, lambda write: create(write) and pay(write))) == expected
        )


@pytest.mark.parametrize(
    ("declare", "retry"), [(None, "outcome_unknown"), ("no_effect", "created"), ("refused", "replayed")]
)
def test_error_after_the_claim_is_unknown_unless_the_handler_knows_better(
    send, db, name, stored, declare, retry
):
    def decline(write):
        claim = write.claim()
        db.execute("INSERT INTO items VALUES (%s, 1)", [name])
        if declare:
            getattr(claim, declare)()
        return Response(402)

    assert (send(decline).status, stored()) == (402, False)
    response = send(pay)
    assert (outcome(response), response.status == 402) == (retry, declare == "refused")


@pytest.mark.parametrize("statement", ["COMMIT", "ROLLBACK", "INSERT INTO parts VALUES ('part', 'missing')"])
def test_failed_transaction_after_the_effect_leaves_it_unknown(send, db, name, stored, statement):
    def handler(write):
        pay(write)
        db.execute("INSERT INTO items VALUES (%s, 1)", [name])
        with suppress(psycopg.Error):
            db.execute(statement)

    with pytest.raises((ringfence.ConfigurationError, psycopg.IntegrityError)):
        send(handler)
    assert (outcome(send(pay)), stored()) == ("outcome_unknown", False)


def test_blocked_write_is_told_which_key_to_resolve(guard, send, name):
    with pytest.raises(TimeoutError):
        send(time_out)
    [effect] = unknown(guard, name)
    blocked = send(pay, **{"idempotency-key": f"other-{name}"})
    assert f"resolve the key `{effect.key}` of {effect.principal}" in blocked.body.decode()


def test_busy_database_after_the_effect_is_not_reported_as_unapplied(send, db):
    response = send(lambda write: pay(write) and db.execute("DO $$ BEGIN RAISE lock_not_available; END $$"))
    assert json.loads(response.body)["applied"] == "unknown"


def test_handler_must_use_the_claim(send):
    with pytest.raises(ringfence.ConfigurationError, match="effect="):
        send(pay, replace(PAY, effect=None))
    with pytest.raises(ringfence.ConfigurationError, match=r"write\.claim"):
        send(lambda write: None)
    assert outcome(send(pay)) == "outcome_unknown"


@pytest.mark.parametrize("declare", ["no_effect", "refused"])
def test_failed_retry_does_not_erase_an_earlier_unknown_outcome(guard, send, name, declare):
    route, claims = replace(PAY, effect=ExternalEffect(0.2, lookup=True)), []

    def find_the_provider_down(write):
        claims.append(write.claim())
        getattr(claims[-1], declare)()
        raise TimeoutError

    def retry():
        with suppress(TimeoutError):
            send(find_the_provider_down, route)
        return claims

    with pytest.raises(TimeoutError):
        send(time_out, route)
    wait_until("a retry is admitted", retry)
    assert outcome(send(pay, route, **{"idempotency-key": f"other-{name}"})) == "outcome_unknown"


def test_lookup_settles_an_unknown_outcome_after_the_deadline(guard, send, name):
    route, claims = replace(PAY, effect=ExternalEffect(1, lookup=True)), []

    def reject(write):
        claims.append(None)
        raise Rejection("invariant_violated", "not now")

    with pytest.raises(TimeoutError):
        send(time_out, route)
    [effect] = unknown(guard, name)
    assert outcome(send(pytest.fail, route)) == "operation_in_progress"
    wait_until("a retry is admitted", lambda: send(reject, route) and claims)
    # The rejection says nothing about the first attempt, so the key is not free.
    with pytest.raises(Rejection, match="claimed again"):
        guard.resolve(effect, None, evidence="no charge")
    wait_until(
        "the outcome is settled",
        lambda: send(lambda write: claims.append(write.claim()), route).status == 200,
    )
    assert (claims[-1].in_doubt, claims[-1].stable_key, unknown(guard, name)) == (True, effect.stable_key, [])


def test_late_handler_cannot_overwrite_a_resolution(guard, send, db, name, stored):
    def slow(write):
        pay(write)
        db.execute("INSERT INTO items VALUES (%s, 1)", [name])
        [effect] = wait_until("the deadline passes", lambda: unknown(guard, name))
        guard.resolve(effect, Response.json("resolved"), evidence="the provider's console")

    assert (outcome(send(slow, replace(PAY, effect=ExternalEffect(0.5)))), stored()) == (
        "invalid_transition",
        False,
    )
    assert send(pytest.fail).body == b'"resolved"'


def test_no_effect_can_be_declared_only_after_the_deadline(guard, db, send, name):
    with pytest.raises(TimeoutError):
        send(time_out)
    assert outcome(guard.execute(db, PAY, request_for(name, {}), pytest.fail)) == "outcome_unknown"
    [effect] = unknown(guard, name)
    assert effect.reference == "charge-1"
    with pytest.raises(ringfence.InvalidRequest, match="evidence"):
        guard.resolve(effect, None, evidence=" ")
    with pytest.raises(Rejection, match="on its way"):
        guard.resolve(effect, None, evidence="no charge")
    db.execute("UPDATE ringfence.operations SET deadline_unix_ms = 1 WHERE resource = %s", [effect.resource])
    guard.resolve(*unknown(guard, name), None, evidence="no charge")
    assert outcome(guard.execute(db, PAY, request_for(name, {}), pay)) == "created"


@pytest.mark.matrix
def test_cluster_accepts_the_receipts(cluster, dsn, run, name):
    request = request_for(name, {"Ringfence-Grant": run.acquire(f"item/{name}")["grant"]})
    auditor = cluster.role("auditor")

    def states():
        records = auditor.items("/v1/audit", resource=f"item/{name}")
        return [each["to_state"] for each in records if each["event"] == "target.receipt"]

    with (
        ringfence.Client(cluster.urls, cluster.role("target").token) as client,
        psycopg.connect(dsn) as db,
        Guard(dsn, client) as guard,
    ):
        with pytest.raises(TimeoutError):
            guard.execute(db, PAY, request, time_out)
        guard.resolve(*guard.unknown(), Response(201), evidence="the provider's console")
        wait_until("all receipts are delivered", lambda: len(states()) == 3)
    assert states() == ["running", "unknown", "succeeded"]
