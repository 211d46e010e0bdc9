"""Receivers that fail, redirect or hang."""

import pytest

from approvals.rules.tenant import Run
from harness import wait_until

from .support import count, request_approval, wait_idle


def test_a_retry_has_the_same_id_and_body_and_a_valid_signature(cluster, tenant, faulty):
    failures = count(cluster, "deliveries_total", "faulty", "failed")
    faulty.respond = lambda _: 500
    approval = request_approval(tenant)
    wait_until("the message is retried", lambda: len(faulty.about(approval)) >= 2)
    assert count(cluster, "pending", "faulty") >= 1

    faulty.respond = lambda _: 200
    faulty.wait_accepted(approval)

    attempts = faulty.about(approval)
    assert len({(each.id, each.body) for each in attempts}) == 1
    assert all(faulty.verify(each) for each in attempts)
    assert int(attempts[-1].headers["webhook-timestamp"]) > int(attempts[0].headers["webhook-timestamp"])
    wait_idle(cluster, "faulty")
    assert count(cluster, "deliveries_total", "faulty", "failed") >= failures + 2
    assert count(cluster, "deliveries_total", "faulty", "delivered") >= 1


def test_a_rejected_message_does_not_block_later_ones(tenant, faulty):
    faulty.respond = lambda body: 400 if b"unacceptable" in body else 204
    rejected = request_approval(tenant, command={"note": "unacceptable"})
    wait_until("the message is rejected", lambda: faulty.about(rejected))
    later = faulty.wait_accepted(request_approval(tenant))
    assert {each.status for each in faulty.about(rejected)} == {400}
    assert later.id != faulty.about(rejected)[0].id


@pytest.mark.parametrize("status", [302, 307])
def test_a_redirect_is_a_failure(tenant, faulty, status):
    faulty.respond = lambda _: status
    approval = request_approval(tenant)
    wait_until("the message is retried", lambda: len(faulty.about(approval)) >= 2)
    assert {each.path for each in faulty.deliveries} == {faulty.path}


def test_a_hanging_receiver_blocks_neither_writes_nor_other_webhooks(cluster, tenant, faulty, receiver):
    wait_idle(cluster, "faulty")
    attempts_ended = count(cluster, "deliveries_total", "faulty")
    faulty.respond = lambda _: None
    run = Run(tenant).acquire()
    first = run.claim()["approval"]
    wait_until("the receiver hangs", lambda: faulty.about(first))

    approvals = [run.claim(command={"number": number})["approval"] for number in range(20)]
    for approval in approvals:
        receiver.wait_accepted(approval)

    assert count(cluster, "deliveries_total", "faulty") == attempts_ended
    faulty.respond = lambda _: 204
    faulty.release.set()
    for approval in (first, *approvals):
        faulty.wait_accepted(approval)


@pytest.mark.matrix
def test_a_request_that_times_out_is_retried(tenant, faulty):
    faulty.respond = lambda _: None
    approval = request_approval(tenant)
    wait_until("the receiver hangs", lambda: faulty.about(approval))
    faulty.respond = lambda _: 204
    faulty.wait_accepted(approval)


def test_urls_and_secrets_are_in_no_log_or_metric(cluster, tenant, faulty, receivers):
    failures = count(cluster, "deliveries_total", "faulty", "failed")
    faulty.close()
    approval = request_approval(tenant)
    wait_until(
        "a connection fails", lambda: count(cluster, "deliveries_total", "faulty", "failed") > failures
    )
    faulty.start().wait_accepted(approval)

    [node] = cluster.nodes
    assert "faulty" in node.log
    output = node.log + node.get("/metrics").text
    for each in receivers.values():
        assert each.path not in output and each.secret.removeprefix("whsec_") not in output
