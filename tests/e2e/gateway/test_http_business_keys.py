"""A business key has one effect, and so has each idempotency key that leads to it."""

import pytest

from approvals.tenant import Tenant
from harness.gateway import DROP, Reply

from .http_support import APPROVAL, CONFLICT, FORM, JSON, KEYS, UNKNOWN, is_replay, operation_id, result

INVOICE = 'business_key = "invoice-{/invoice}"'
FIRST, SECOND = {"invoice": "a", "amount": 1}, {"invoice": "b", "amount": 2}


def differs(response):
    return response.headers.get("ringfence-request-differs") == "true"


def pay(agent, number):
    return agent.create(body=b'{"invoice":%b}' % number.encode(), headers=JSON)


def test_a_key_that_executes_the_operation_of_another_key_is_used_up(make_agent, upstream):
    agent, replica = make_agent(create=INVOICE), make_agent(create=INVOICE)
    upstream.script(Reply(429))
    limited, executed = agent.create("k1", FIRST), agent.create("k2", FIRST)
    assert (result(limited), result(executed), operation_id(executed)) == (429, 201, operation_id(limited))
    for each in (agent, replica):
        assert result(each.create("k2", SECOND)) == CONFLICT
        assert all(is_replay(each.create(key, FIRST)) for key in ("k1", "k2"))
    assert [write.json() for write in upstream.writes] == [FIRST, FIRST]


def test_a_key_that_resends_the_operation_of_another_key_is_used_up(make_agent, upstream):
    agent = make_agent(KEYS, create=INVOICE)
    upstream.script(DROP, DROP, DROP)
    assert [result(agent.create(key, FIRST)) for key in ("k1", "k2")] == [UNKNOWN, 201]
    assert result(agent.create("k2", SECOND)) == CONFLICT
    assert SECOND not in [write.json() for write in upstream.writes]


def test_a_key_that_uses_the_approval_of_another_key_is_used_up(make_agent, upstream):
    agent = make_agent(APPROVAL, create=INVOICE)
    agent.approve(agent.create("k1", FIRST))
    assert result(agent.create("k2", FIRST)) == 201
    assert result(agent.create("k2", SECOND)) == CONFLICT


def test_a_bound_key_survives_a_restart_of_the_cluster(make_agent, make_cluster, upstream):
    cluster = make_cluster(1)
    agent = make_agent(create=INVOICE, tenant=Tenant(cluster))
    upstream.script(Reply(429))
    assert [result(agent.create(key, FIRST)) for key in ("k1", "k2")] == [429, 201]
    cluster.nodes[0].kill()
    cluster.start()
    assert result(agent.create("k2", SECOND)) == CONFLICT


@pytest.mark.parametrize(
    ("body", "headers"),
    [(FIRST | {"amount": 999}, {}), (FIRST, {"Accept": "text/csv"})],
    ids=["other body", "other header"],
)
def test_another_request_does_not_execute_an_approved_operation(make_agent, upstream, body, headers):
    agent = make_agent(APPROVAL, create=INVOICE, top="limits.wait_ms = 0")
    agent.approve(agent.create("k1", FIRST))
    assert agent.create("k2", body, headers=headers).is_client_error
    assert upstream.requests == []
    assert result(agent.create("k1", FIRST)) == 201


@pytest.mark.parametrize(
    ("canonical", "spellings"),
    [("8", ["8", "8.0", "8e0", "0.8E+1", "800e-2", '"8"']), ("10.1", ["10.10", "10.1", "101e-1"])],
    ids=["integer", "decimal"],
)
def test_spellings_of_a_number_are_one_business_key(make_agent, upstream, canonical, spellings):
    agent = make_agent(create=INVOICE)
    assert [pay(agent, number).json() for number in spellings] == [{"number": 1}] * len(spellings)
    assert [operation["business_key"] for operation in agent.operations()] == [f"invoice-{canonical}"]


@pytest.mark.parametrize(
    "numbers",
    [
        ("100000000000000000001", "100000000000000000002"),
        ("0.10000000000000000001", "0.10000000000000000002"),
    ],
    ids=["integers", "decimals"],
)
def test_long_numbers_are_different_business_keys(make_agent, upstream, numbers):
    agent = make_agent(create=INVOICE)
    assert [pay(agent, number).json() for number in numbers] == [{"number": 1}, {"number": 2}]
    assert {each["business_key"] for each in agent.operations()} == {f"invoice-{each}" for each in numbers}


def test_a_number_in_a_resource_is_exact_and_canonical(make_agent, upstream):
    route = """
        [[upstreams.tracker.routes]]
        method = "POST"
        path = "/close"
        resource = "tickets/ops/{/id}"
        action = "close"
    """
    agent, long = make_agent(create=route), "123456789012345678901"
    for number, expected in (("8.0", "8"), ("8e0", "8"), (long, long)):
        response = agent.send("POST", "/tracker/close", b'{"id":%b}' % number.encode(), headers=JSON)
        assert agent.operation(response)["resource"] == f"tickets/ops/{expected}"
        assert number.encode() in upstream.writes[-1].body


def test_a_template_finds_a_nested_form_field(make_agent):
    agent = make_agent(create='business_key = "{/transfer/id}"')
    bodies = (b"transfer[id]=a", b"transfer%5Bid%5D=a", b"transfer[id]=b")
    assert [agent.create(body=body, headers=FORM).json().get("number") for body in bodies] == [1, 1, 2]


def test_a_known_business_key_with_another_request_is_marked(make_agent, upstream):
    agent = make_agent(create=INVOICE)
    first = agent.create("k1", FIRST)
    same = [agent.create("k1", FIRST), agent.create("k2", dict(reversed(FIRST.items())))]
    other = [
        agent.create("k3", FIRST | {"amount": 999}),
        agent.create("k4", FIRST, headers={"Accept": "a/b"}),
    ]
    for response in (*same, *other):
        assert (result(response), response.text, is_replay(response)) == (201, first.text, True)
    assert [differs(response) for response in (first, *same, *other)] == [False] * 3 + [True] * 2
    assert len(upstream.requests) == 1
