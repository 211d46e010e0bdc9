"""On a route with `summary`, a resource that ceases to exist meets the grant's rules on deletions."""

import pytest

from .inventory import DELETE, HELD, PRICE, STALE, Inventory, approved
from .support import OK

DEVICES = {"s": "device/**", "apr": True}


@pytest.fixture
def inventory(agent):
    inventory = Inventory(agent)
    agent.execute("""
        CREATE TABLE labels (device integer, label text); INSERT INTO labels VALUES (2, 'a'), (2, 'b');
        CREATE TABLE offers AS TABLE labels;
        SELECT ringfence.protect('labels', 'device/{device}');
        SELECT ringfence.protect('offers', 'port/offer/{device}')""")
    return inventory


def bulk(inventory, *rules, **fields):
    """Return an attempt whose lease allows only its own action, which no rule holds."""
    attempt = inventory.attempt(resource="device", action="post") | fields
    scopes = [{"s": scope, "m": "x", "a": [attempt["action"]]} for scope in ("device/**", "port/**")]
    attempt["grant"] = attempt["grant"] | {"scopes": scopes, "rules": [], "deletions": list(rules)}
    return attempt


@pytest.mark.parametrize(
    ("rules", "handler", "covers"),
    [
        ([DEVICES], DELETE, ["device/1"]),
        ([{"s": "port/7", "apr": True}], DELETE, ["port/7"]),
        ([{"s": "device/1", "apr": False}, DEVICES], "DELETE FROM devices WHERE id < 3", ["device/2"]),
        ([DEVICES], "UPDATE devices SET id = 9 WHERE id = 3", ["device/3"]),
        ([{"s": "port/**", "apr": True}], "DELETE FROM offers", ["port/offer/2"]),
    ],
    ids=["own", "cascade", "exception", "new key", "no parent"],
)
def test_a_deletion_needs_approval_whatever_the_action(inventory, rules, handler, covers):
    attempt = bulk(inventory, *rules)
    result = inventory.run(attempt, handler)
    assert (result["outcome"], result["further_actions"], result["covers"]) == (HELD, ["delete"], covers)
    assert ";deletes=1;" in result["summary"]["seal"]
    assert inventory.run(approved(attempt, result), handler)["outcome"] == OK


@pytest.mark.parametrize(
    "handler",
    [
        PRICE,
        "DELETE FROM labels; INSERT INTO labels VALUES (2, 'c')",
        "DELETE FROM labels",
        "DELETE FROM offers WHERE label = 'a'",
        "DELETE FROM devices WHERE id = 3; INSERT INTO devices (id) VALUES (3)",
        "INSERT INTO devices (id) VALUES (9); DELETE FROM devices WHERE id = 9",
    ],
)
def test_a_write_after_which_every_resource_remains_is_no_deletion(inventory, handler):
    assert inventory.run(bulk(inventory, DEVICES, {"s": "port/**", "apr": True}), handler)["outcome"] == OK


def test_a_denied_deletion_reaches_no_approver(inventory):
    result = inventory.run(bulk(inventory, {"s": "port/7", "apr": True, "deny": True}, DEVICES), DELETE)
    assert (result["outcome"], result["resource"], result["denied"]) == (
        "action_not_permitted",
        "port/7",
        True,
    )


def test_a_statement_must_approve_the_deletion(inventory):
    attempt = bulk(inventory, DEVICES)
    for request in [{"covers": ["device/1"]}, {"covers": ["device/2"], "further_actions": ["delete"]}]:
        result = inventory.run(approved(attempt, request), DELETE)
        assert result["outcome"] == STALE and "deletes device/1, which its approval" in result["detail"]

    # A guard of 0.1.8 passes on the seal, but not the further action.
    request = inventory.run(attempt, DELETE)
    del request["further_actions"]
    assert inventory.run(approved(attempt, request), DELETE)["outcome"] == OK


def test_a_route_that_deletes_by_its_own_action_gets_no_further_one(inventory):
    attempt = inventory.attempt("device/**", action="delete")
    attempt["grant"]["deletions"] = [DEVICES]
    result = inventory.run(attempt, DELETE)
    assert result["outcome"] == HELD and "further_actions" not in result
