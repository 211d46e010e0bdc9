"""Receipts are delivered in batches, and an idle guard leaves its database alone."""

import json
import threading
import time
from contextlib import closing, suppress
from unittest.mock import AsyncMock, Mock

import psycopg
import pytest
import ringfence
from psycopg.types.string import TextLoader
from ringfence.guard import Guard, migrate
from ringfence.guard._cluster.delivery import Delivery
from ringfence.guard._cluster.keys import encode
from ringfence.guard._cluster.link import Link
from ringfence.guard._cluster.receipts import TOPIC

from guard.sql.support import CREATE, migrations
from harness import wait_until

from ..counting_proxy import counting
from .support import ROUTE, create, outcome, put, request_for

OUTBOX = "SELECT number, topic FROM ringfence.outbox"
INVALID = "ringfence/receipts/invalid"
REALM = ("cls", "acme")


@pytest.fixture
def link(dsn):
    """A link to an outbox with the receipts a to d, of which an earlier release has signed the first."""
    migrate(dsn)
    insert = "INSERT INTO ringfence.outbox (cluster, tenant, topic, key, body) VALUES (%s, %s, %s, 'key', %s)"
    with closing(Link(dsn)) as link:
        link.rows(insert, *REALM, "ringfence/receipts", ".{}.".format(encode(b'{"resource": "a"}')))
        for name in "bcd":
            link.rows(insert, *REALM, TOPIC, json.dumps({"resource": name}))
        yield link


def test_one_request_delivers_all_receipts_and_sets_an_invalid_one_aside(postgres, dsn, link):
    post = AsyncMock(return_value={"rejected": [{"index": 1, "detail": "bad"}]})
    assert Delivery(Mock(_session=Mock(post=post)), REALM).deliver_batch(link) == (4, False)
    [call] = post.call_args_list
    assert [each["resource"] for each in call.args[1]["receipts"]] == list("abcd")
    assert postgres.sql(dsn, OUTBOX) == f"2|{INVALID}"


@pytest.mark.matrix
def test_an_older_node_gets_each_receipt_and_a_failure_loses_none(postgres, dsn, link):
    missing = ringfence.errors.from_problem({"error": "not_found", "status": 404})
    send = Mock(
        side_effect=[None, ringfence.InvalidRequest("bad"), ringfence.Unavailable("down"), None, None]
    )
    delivery = Delivery(Mock(_session=Mock(post=AsyncMock(side_effect=missing)), add_receipt=send), REALM)
    for _ in range(5):  # On a slow machine, a batch has only one receipt.
        with suppress(ringfence.Unavailable):
            delivery.deliver_batch(link)

    assert [call.args[0]["resource"] for call in send.call_args_list] == list("abccd")
    assert postgres.sql(dsn, OUTBOX) == f"2|{INVALID}"


@pytest.mark.matrix
@pytest.mark.usefixtures("link")
def test_receipts_are_delivered_through_a_connection_that_leaves_json_as_text(dsn):
    """Django's connections do."""

    def connect():
        connection = psycopg.connect(dsn)
        connection.adapters.register_loader("jsonb", TextLoader)
        return connection

    client = Mock(_session=Mock(post=AsyncMock(return_value={"rejected": []})))
    with closing(Link(connect)) as link:
        assert Delivery(client, REALM).deliver_batch(link) == (4, False)


@pytest.mark.matrix
def test_slow_receipt_holds_no_transaction_and_is_sent_once(target, postgres, dsn, run, name, monkeypatch):
    grant, responded, sent = run.acquire(f"item/{name}")["grant"], threading.Event(), []

    async def post(_path, body):
        sent.extend(body["receipts"])
        responded.wait(60)
        return {"rejected": []}

    monkeypatch.setitem(vars(target._session), "post", post)
    with Guard(dsn, target) as first, Guard(dsn, target) as second:
        for count, guard in enumerate((first, second), 1):
            put(guard, dsn, name, grant)
            wait_until("a guard sends it", lambda count=count: len(sent) >= count)
        postgres.sql(dsn, "SELECT FROM ringfence.outbox FOR UPDATE NOWAIT")
        responded.set()
        wait_until("both are delivered", lambda: not postgres.sql(dsn, OUTBOX))
    assert len(sent) == 2


@pytest.mark.matrix
def test_receipt_is_delivered_although_the_application_commits_late(target, postgres, dsn, run, name):
    request = request_for(name, CREATE | {"Ringfence-Grant": run.acquire(f"item/{name}")["grant"]})
    with Guard(dsn, target) as guard, psycopg.connect(dsn) as db:
        with db.transaction():
            assert outcome(guard.execute(db, ROUTE, request, create, commit=False)) == "created"
            wait_until(
                "the guard has looked", lambda: not guard._services.activity.may_have_receipts.is_set()
            )
        wait_until("it is delivered", lambda: not postgres.sql(dsn, OUTBOX))


@pytest.mark.matrix
def test_idle_guard_sends_no_query(cluster, dsn, postgres, name, monkeypatch):
    monkeypatch.setattr("ringfence.guard._cluster.background._BATCH_INTERVAL_S", 0.01)
    grant = cluster.run().acquire(f"item/{name}")["grant"]
    with (
        ringfence.Client(cluster.urls, cluster.role("target").token) as client,
        counting(dsn) as counter,
        Guard(counter.dsn, client, retention=0.05) as guard,
    ):
        assert put(guard, dsn, name, grant) == "created"

        def is_silent():
            before = counter.round_trips
            for _ in range(10):
                guard._background._follower._received.put([])  # A heartbeat.
                time.sleep(0.1)
            return counter.round_trips == before

        wait_until("no query is sent for many intervals of each task", is_silent)
        assert not postgres.sql(dsn, OUTBOX)
        assert postgres.sql(dsn, "SELECT without_answer FROM ringfence.operations") == "retired"


def test_first_write_after_an_idle_time_notices_a_restore(target, postgres, dsn, run, name, monkeypatch):
    old = run.acquire(f"item/{name}")
    run.call("DELETE", f"/v1/leases/{old['id']}")
    run.acquire(f"item/{name}")
    # Only the request can then notice it.
    monkeypatch.setattr("ringfence.guard._cluster.follower.Follower.read", lambda _: None)
    with Guard(dsn, target) as guard:
        postgres.sql(dsn, f"BEGIN; DROP SCHEMA ringfence CASCADE; {migrations()} COMMIT")
        monkeypatch.setattr("ringfence.guard._cluster.follower._MAX_UNCHECKED_S", 0)
        assert put(guard, dsn, name, old["grant"]) == "stale_fence"
