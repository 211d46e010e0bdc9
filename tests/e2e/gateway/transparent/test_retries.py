"""An identical request without a key is a retry only if the earlier one has no delivered final response."""

import socket

import pytest

from harness.gateway import DROP, Reply
from harness.wait import holds_for

from ..http_support import APPROVAL, CONFLICT, PENDING, UNKNOWN, is_replay, operation_id, result
from .support import MIB, disconnect, key

each_replica = pytest.mark.parametrize("replica", [0, 1], ids=["same replica", "other replica"])


def abandon(site, client, method, path, body=b"x"):
    """Disconnect while the upstream works on a write. Return the event that lets the upstream respond."""
    count, gate = len(site.upstream.requests), site.upstream.hold(201, b"first")
    connection = client.begin(method, path, body)
    site.upstream.wait_for(count + 1)
    disconnect(connection)
    return gate


@each_replica
def test_after_a_delivered_response_an_identical_request_is_a_new_write(site, client, replica):
    site.upstream.script(Reply(201), Reply(422))
    responses = [each.post("/tickets") for each in (client, client.at(replica)) * 2]
    assert [(result(each), is_replay(each)) for each in responses] == [
        (n, False) for n in (201, 422, 201, 201)
    ]
    assert len({operation_id(each) for each in responses}) == len(site.upstream.requests) == 4


@each_replica
def test_an_identical_request_waits_for_the_earlier_one(site, client, background, replica):
    gate = site.upstream.hold()
    first = background.submit(client.post, "/tickets")
    site.upstream.wait_for(1)
    second = background.submit(client.at(replica).post, "/tickets")
    assert result(client.post("/tickets", b"different")) == 201
    holds_for("the identical request waits", lambda: len(site.upstream.requests) == 2, 0.3)
    gate.set()
    assert result(first.result()) == result(second.result()) == 201
    assert site.bodies() == [b"x", b"different", b"x"]


@each_replica
@pytest.mark.parametrize("has_ended", [False, True], ids=["running", "ended"])
def test_after_a_disconnect_an_identical_request_gets_the_stored_response(
    site, client, background, replica, has_ended
):
    gate = abandon(site, client, "POST", "/tickets")
    if has_ended:
        gate.set()
        site.wait_for_state("succeeded")
    pending = background.submit(client.at(replica).post, "/tickets")
    if not has_ended:
        holds_for("the retry waits", lambda: not pending.done(), 0.2)
        gate.set()
    retry = pending.result()
    assert (result(retry), retry.content, is_replay(retry)) == (201, b"first", True)
    assert len(site.upstream.requests) == 1
    assert not is_replay(client.post("/tickets"))
    assert len(site.upstream.requests) == 2


def test_the_request_of_another_run_is_never_a_retry(site, client, other):
    abandon(site, client, "POST", "/tickets").set()
    site.wait_for_state("succeeded")
    assert (is_replay(other.post("/tickets")), len(site.upstream.requests)) == (False, 2)


def test_setting_a_value_back_is_not_taken_for_a_retry(site, client):
    abandon(site, client, "PUT", "/files/a", b"on").set()
    site.wait_for_state("succeeded")
    assert result(client.put("/files/a", b"off")) == result(client.put("/files/a", b"on")) == 200
    assert site.bodies() == [b"on", b"off", b"on"]


def test_a_create_is_not_repeated_after_its_replica_died(make_site):
    site = make_site("timeout_ms = 500", replicas=2)
    client = site.client()
    site.upstream.hold()
    with client.begin("POST", "/tickets"):
        site.upstream.wait_for(1)
        client.gateway.kill()
    assert (result(client.at(1).post("/tickets")), len(site.upstream.requests)) == (UNKNOWN, 1)


@pytest.mark.long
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


def test_a_response_that_the_gateway_wrote_counts_as_delivered_even_if_unread(site, client):
    with client.begin("POST", "/tickets") as connection:
        assert connection.recv(1, socket.MSG_PEEK)
        assert not is_replay(client.post("/tickets"))
    assert len(site.upstream.requests) == 2


def test_an_identical_request_continues_the_operation_that_needs_approval(make_site, tenant):
    site = make_site(APPROVAL, replicas=2)
    client = site.client()
    first, second = client.post("/tickets"), client.at(1).post("/tickets")
    assert result(first) == result(second) == PENDING and "send the same request again" in first.text
    assert operation_id(first) == operation_id(second)
    assert len(tenant.approver.items("/v1/approvals", state="pending")) == 1
    tenant.approve(site.operation(first))
    for unapproved in (client.post("/tickets", b"changed"), site.client().post("/tickets")):
        assert result(unapproved) == PENDING
    assert site.upstream.requests == []

    site.upstream.script(Reply(429))
    assert result(client.post("/tickets")) == 429
    sent = client.at(1).post("/tickets")
    assert (result(sent), operation_id(sent)) == (201, operation_id(first))
    again = client.post("/tickets")
    assert result(again) == PENDING and operation_id(again) != operation_id(first)


def test_a_denial_is_reported_once_and_the_next_request_needs_a_new_approval(make_site, tenant):
    site = make_site(APPROVAL, replicas=2)
    client = site.client()
    operation = site.operation(client.post("/tickets"))
    tenant.approver.call("POST", f"/v1/approvals/{operation['approval']}/deny", {"reason": "wrong project"})
    denied = client.at(1).post("/tickets")
    assert result(denied) == (409, "approval_denied") and "wrong project" in denied.text
    again = client.post("/tickets")
    assert result(again) == PENDING and operation_id(again) != operation["id"]
    assert site.upstream.requests == []


@each_replica
@pytest.mark.parametrize("reply", [DROP, Reply(503)], ids=["no response", "503"])
def test_an_unknown_create_is_not_resent_and_blocks_only_its_own_retry(site, client, other, replica, reply):
    site.upstream.script(reply)
    first, retry = client.post("/tickets"), client.at(replica).post("/tickets")
    assert result(first) == (reply.status or UNKNOWN)
    assert (result(retry), operation_id(retry)) == (UNKNOWN, operation_id(first))
    assert retry.headers["x-should-retry"] == "false" and "op resolve" in retry.text
    assert len(site.upstream.requests) == 1
    assert result(client.post("/tickets", b"different")) == result(other.post("/tickets")) == 201
    assert result(other.put("/tickets/1")) == 200


@pytest.mark.parametrize(("state", "sent"), [("failed", 2), ("succeeded", 1)])
def test_the_resolution_of_an_unknown_create_decides_its_retry(site, client, state, sent):
    site.upstream.script(DROP)
    site.resolve(client.post("/tickets"), state)
    assert client.post("/tickets").is_success
    assert len(site.upstream.requests) == sent


def test_an_unknown_write_is_not_resent_even_after_it_has_settled(site, client):
    site.upstream.script(DROP)
    first = client.post("/files/a")
    site.wait_until_settled(first)
    retry = client.at(1).post("/files/a")
    assert (result(retry), operation_id(retry), len(site.upstream.requests)) == (
        UNKNOWN,
        operation_id(first),
        1,
    )


@each_replica
def test_an_unknown_write_is_resent_if_the_upstream_deduplicates(site, client, replica):
    site.upstream.script(DROP, DROP, DROP)
    first = client.post("/payments")
    assert result(first) == (503, "outcome_unknown") and first.headers["x-should-retry"] == "true"
    retry = client.at(replica).post("/payments")
    assert (result(retry), operation_id(retry)) == (201, operation_id(first))
    assert result(client.post("/payments")) == 201
    *copies, later = (request.headers["request-key"] for request in site.upstream.requests)
    assert copies == copies[:1] * 4 and later != copies[0]


@pytest.mark.parametrize("header", ["Idempotency-Key", "amz-sdk-invocation-id", "X-Client-Token"])
def test_a_key_identifies_a_retry_although_the_upstream_does_not_deduplicate(site, client, header):
    first, second = ({header: f"{site.space}-{number}"} for number in range(2))
    created, retry = client.post("/tickets", headers=first), client.at(1).post("/tickets", headers=first)
    assert (retry.content, is_replay(retry)) == (created.content, True)
    assert result(client.post("/tickets", b"changed", first)) == CONFLICT
    site.upstream.script(DROP)
    assert [result(client.post("/tickets", headers=second)) for _ in range(2)] == [UNKNOWN] * 2
    assert len(site.upstream.requests) == 2


def test_a_write_without_effect_is_sent_again_by_its_retry(site, client):
    for headers in ({}, key(site.space)):
        site.upstream.script(Reply(429, headers={"Retry-After": "7"}))
        assert client.post("/tickets", headers=headers).headers["retry-after"] == "7"
        assert result(client.post("/tickets", headers=headers)) == 201
    assert len(site.upstream.requests) == 4


def test_a_write_to_an_unreachable_upstream_blocks_nothing(make_site, upstream):
    site = make_site()
    client = site.client()
    upstream.close()
    for _ in range(2):
        response = client.put("/manual")
        assert response.status_code == 503 and response.headers["ringfence-error"] != "outcome_unknown"
    assert {each["state"] for each in site.operations()} <= {"canceled"}
    assert site.resource("/manual")["holders"] == []


@pytest.mark.parametrize("method", ["PUT", "PATCH"])
def test_an_overwrite_is_sent_again_once_its_run_has_read_a_later_write(site, client, method):
    abandon(site, client, method, "/files/a").set()
    site.wait_for_state("succeeded")
    site.client().put("/files/a", b"later")
    client.get("/files/a")
    assert not is_replay(client.send(method, "/files/a", b"x"))
    assert site.bodies() == [b"x", b"later", b"x"]
