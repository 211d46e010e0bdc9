"""Rules judge each changed resource as `create`, `edit` or `delete`, whatever the route's action."""

import pytest

from guard.sql.support import value

from .inventory import DELETE, HELD, MISMATCH, PRICE, STALE, Inventory, approved
from .shop import position
from .support import OK, admit, transaction

FORBIDDEN = "action_not_permitted"
CREATE = "INSERT INTO devices (name) VALUES ('new')"
ADD_PART, REMOVE_PART = "INSERT INTO labels VALUES (1, 'c')", "DELETE FROM labels WHERE label = 'a'"
CHECK = "; SELECT ringfence.checkpoint();"
# Each price is a commit of its own, as in autocommit mode.
LOOP = CHECK.join(f"UPDATE devices SET cents = 9 WHERE id = {row}" for row in (1, 2, 3))
with_and_without_summary = pytest.mark.parametrize("summary", [False, True], ids=["plain", "summary"])


def hold(*actions, scope="device/**", **fields):
    return {"s": scope, "apr": True} | ({"a": list(actions)} if actions else {}) | fields


@pytest.fixture
def inventory(agent):
    inventory = Inventory(agent)
    agent.execute("""
        CREATE TABLE labels (device integer, label text); INSERT INTO labels VALUES (2, 'a'), (2, 'b');
        CREATE TABLE offers AS TABLE labels;
        SELECT ringfence.protect('labels', 'device/{device}');
        SELECT ringfence.protect('offers', 'port/offer/{device}')""")
    return inventory


def bulk(inventory, *rules, scopes=("device/**", "port/**"), **fields):
    """Return an attempt on the resource `bulk`, whose lease allows only its own action."""
    attempt = (
        inventory.attempt(resource=fields.pop("resource", "bulk"), action="post", summary=False) | fields
    )
    entries = [
        {"s": scope, "m": "x", "a": [attempt["action"]], "apr": ["*"]} for scope in ("bulk/**", *scopes)
    ]
    attempt["grant"] = attempt["grant"] | {"scopes": entries, "rules": list(rules), "judges_rows": True}
    return attempt


CHANGES = [
    ("create", CREATE, "device/**"),
    ("create", "UPDATE devices SET id = 9 WHERE id = 3", "device/**"),
    ("create", "INSERT INTO offers VALUES (3, 'a')", "port/offer/**"),
    ("edit", PRICE, "device/1"),
    ("edit", "UPDATE devices SET seen = now() WHERE id = 1", "device/1"),
    ("edit", ADD_PART, "device/1"),
    ("edit", REMOVE_PART, "device/2"),
    ("edit", "DELETE FROM labels; INSERT INTO labels VALUES (2, 'a'), (2, 'c')", "device/2"),
    ("edit", "DELETE FROM devices WHERE id = 3; INSERT INTO devices (id) VALUES (3)", "device/3"),
    ("delete", "DELETE FROM devices WHERE id = 3", "device/3"),
    ("delete", "UPDATE devices SET id = 9 WHERE id = 3", "device/3"),
    ("delete", "DELETE FROM offers", "port/offer/2"),
    ("create", ADD_PART, "device/1"),
    ("delete", REMOVE_PART, "device/2"),
]


@pytest.mark.matrix_except("plain")
@with_and_without_summary
def test_a_rule_holds_or_denies_each_kind_of_change(inventory, agent, summary):
    for action, handler, covered in CHANGES:
        rules = [hold(action, scope=scope) for scope in ("device/**", "port/**")]
        with agent.transaction(force_rollback=True):
            denied = inventory.run(
                bulk(inventory, *(it | {"deny": True} for it in rules), summary=summary), handler
            )
            assert (denied["outcome"], denied["denied"]) == (FORBIDDEN, True), handler

            attempt = bulk(inventory, *rules, summary=summary)
            result = inventory.run(attempt, handler)
            assert (result["outcome"], result["covers"]) == (HELD, [covered]), handler
            assert f";{action}s=1;" in result["summary"]["seal"] and "further_actions" not in result
            assert inventory.run(approved(attempt, result), handler)["outcome"] == OK, handler


@pytest.mark.matrix
@with_and_without_summary
def test_a_rule_on_another_kind_of_change_holds_nothing(inventory, agent, summary):
    handlers = [handler for _, handler, _ in CHANGES]
    passing = [(action, handler) for action, handler, _ in CHANGES if handlers.count(handler) == 1]
    passing += [
        (None, "UPDATE devices SET cents = cents"),
        (None, "INSERT INTO devices (id) VALUES (9); DELETE FROM devices WHERE id = 9"),
        ("create", "INSERT INTO devices (id) VALUES (9); UPDATE devices SET cents = 1 WHERE id = 9"),
        ("create", f"INSERT INTO devices (id) VALUES (9){CHECK} INSERT INTO labels VALUES (9, 'a'){CHECK}"),
    ]
    for action, handler in passing:
        others = {"create", "edit", "delete"} - {action}
        rules = [hold(*others, scope=scope, deny=True) for scope in ("device/**", "port/**")]
        with agent.transaction(force_rollback=True):
            assert inventory.run(bulk(inventory, *rules, summary=summary), handler)["outcome"] == OK, handler


@pytest.mark.matrix
@with_and_without_summary
@pytest.mark.parametrize("handler", [CREATE, "UPDATE devices SET seen = now()"], ids=["new", "ignored"])
def test_a_rule_on_every_action_holds_a_change_that_needs_no_lease(inventory, summary, handler):
    attempt = bulk(inventory, hold(), scopes=(), summary=summary)
    assert inventory.run(inventory.approve(attempt, handler), handler)["outcome"] == OK


@pytest.mark.matrix
def test_a_rule_holds_a_new_row_without_a_parent(inventory):
    attempt, handler = bulk(inventory, hold("create")), "INSERT INTO labels VALUES (NULL, 'a')"
    assert inventory.run(inventory.approve(attempt, handler), handler)["outcome"] == OK


def test_a_grant_that_omits_rules_needs_a_lease_for_new_resources_there(inventory):
    for omitted, scopes, outcome in [
        (["device"], (), "out_of_scope"),
        (["*"], (), "out_of_scope"),
        (["port"], (), OK),
        (["device"], ("device/**",), OK),
    ]:
        attempt = bulk(inventory, scopes=scopes)
        attempt["grant"]["omitted_rules"] = omitted
        result = inventory.run(attempt, CREATE)
        assert (result["outcome"], result.get("scopes", ["device/**"])) == (outcome, ["device/**"])


def test_an_exception_for_a_routes_action_includes_its_edits_but_no_deletion(inventory):
    def outcome(action, handler, *later):
        rules = [hold(action, apr=False), *later, hold()]
        return inventory.run(bulk(inventory, *rules, action=action), handler)["outcome"]

    assert outcome("restock", PRICE + ";" + CREATE) == OK
    assert outcome("restock", DELETE) == HELD
    assert outcome("restock", "UPDATE devices SET cents = 8", hold("edit")) == HELD
    assert outcome("create", CREATE) == OK
    assert outcome("create", "UPDATE devices SET cents = 8") == HELD


@pytest.mark.matrix
def test_an_earlier_exception_for_edits_frees_the_parts(inventory):
    deletions, edits = hold("delete"), hold("edit", apr=False)
    result = inventory.run(bulk(inventory, deletions, edits), REMOVE_PART)
    assert result["summary"]["title"] == "Edit device/2 (removing parts)"
    assert [(row["table"], row["change"]) for row in result["summary"]["rows"]] == [
        ("public.devices", "updated")
    ]
    assert inventory.run(bulk(inventory, edits, deletions), DELETE)["outcome"] == HELD
    assert inventory.run(bulk(inventory, edits, deletions), REMOVE_PART)["outcome"] == OK


def test_a_request_without_summary_names_its_resources_and_binds_them(inventory):
    handler = f"DELETE FROM devices WHERE id = 3; {PRICE}; {CREATE}"
    attempt = bulk(inventory, hold("Delete"))
    result = inventory.run(attempt, handler)
    summary = result["summary"]
    assert summary["title"] == "Delete device/3, edit device/1, and create 1 resource in device"
    assert [(row["change"], row["resource"], row["columns"]) for row in summary["rows"]] == [
        ("updated", "device/1", []),
        ("deleted", "device/3", []),
        ("inserted", "device/4", []),
    ]
    assert summary["tables"] == [{"table": "public.devices", "inserted": 1, "updated": 1, "deleted": 1}]
    assert ";unbound=2:r;" in summary["seal"]

    statement = approved(attempt, result)
    for other in (
        handler.replace("id = 3", "id = 2"),
        handler.replace("id = 1", "id = 2"),
        f"{handler}; {CREATE}",
    ):
        assert inventory.run(statement, other)["outcome"] == STALE, other
    forged = result | {"summary": summary | {"title": "Change nothing"}}
    assert inventory.run(approved(attempt, forged), handler)["outcome"] == MISMATCH
    assert inventory.run(statement, handler)["outcome"] == OK


@pytest.mark.matrix
def test_a_large_request_has_counts_and_still_binds_each_resource(inventory, agent):
    agent.execute("INSERT INTO ports (device) SELECT 2 FROM generate_series(1, 500)")
    attempt, handler = bulk(inventory, hold("delete", scope="port/**")), "DELETE FROM ports WHERE id <> 7"
    result = inventory.run(attempt, handler)
    assert (result["summary"]["title"], result["covers"]) == ("Delete 547 resources in port", ["port/**"])
    assert "rows" not in result["summary"]
    assert inventory.run(approved(attempt, result), handler.replace("7", "8"))["outcome"] == STALE
    assert inventory.run(approved(attempt, result), handler)["outcome"] == OK


@pytest.mark.matrix
def test_a_stale_write_reaches_no_approver(inventory, agent, person):
    seen = position(agent)
    person.execute("UPDATE devices SET cents = 5 WHERE id = 1")
    attempt = bulk(inventory, hold("edit"), check_positions=True, positions=seen)
    assert inventory.run(attempt, PRICE)["outcome"] == STALE


def test_a_handler_stops_at_its_first_commit_and_needs_one_approval_for_its_loop(inventory):
    attempt = bulk(inventory, hold("edit", "delete"))
    result = inventory.run(attempt, LOOP)
    assert result["summary"]["title"] == "Edit device/1, and possibly more of the same kind"
    assert result["covers"] == ["device/**"]

    statement = approved(attempt, result)
    assert inventory.run(statement, LOOP.replace("id = 1", "id = 2"))["outcome"] == STALE
    assert inventory.run(statement, LOOP)["outcome"] == OK


def requests_until_done(inventory, attempt, handler, **statement):
    """Approve each request of a write until it has finished, and return the requests."""
    requests, result = [], inventory.run(attempt, handler)
    while result["outcome"] == HELD and len(requests) < 12:
        changes = {} if requests else statement
        requests.append(result)
        result = inventory.run(approved(attempt, result, **changes), handler)
    assert result["outcome"] == OK, result
    return requests


def titles(requests):
    return [request.get("summary", {}).get("title") for request in requests]


def test_a_handler_asks_again_for_each_further_kind_of_held_change(inventory, agent):
    attempt = bulk(inventory, hold("edit", "delete"), hold("delete", scope="port/**"))
    ports = CHECK.join(f"DELETE FROM ports WHERE id = {row}" for row in (1, 2, 3))
    handler = f"{LOOP}{CHECK} {ports}{CHECK} DELETE FROM devices WHERE id = 3{CHECK}"

    with agent.transaction(force_rollback=True):
        first, second, third = requests_until_done(inventory, attempt, handler)
    assert titles([second, third]) == [
        "Delete port/1, and edit device/1, device/2, device/3, and possibly more of the same kind",
        "Delete device/3 and port/1, port/2, port/3, and edit device/1, device/2, "
        "and possibly more of the same kind",
    ]
    assert second["covers"] == third["covers"] == ["device/**", "port/**"]
    assert ";round=" not in first["summary"]["seal"] and ";round=3;" in third["summary"]["seal"]

    # Each request binds the resources at every stop.
    for old, new in [("9 WHERE id = 1", "9 WHERE id = 2"), ("ports WHERE id = 1", "ports WHERE id = 9")]:
        assert inventory.run(approved(attempt, third), handler.replace(old, new))["outcome"] == STALE


def test_an_approval_of_the_own_resource_does_not_open_its_cascade(inventory):
    attempt = bulk(inventory, hold("edit"), hold("edit", scope="port/**"), resource="device/1")
    ports = [f"UPDATE ports SET name = 'x' WHERE id = {row}{CHECK}" for row in (1, 2, 3)]
    requests = requests_until_done(inventory, attempt, f"{PRICE}; {''.join(ports)}")
    assert titles(requests) == [
        "Edit device/1 and port/1",
        "Edit device/1 and port/1, port/2, and possibly more of the same kind",
    ]


@pytest.mark.matrix
def test_an_approved_edit_does_not_pass_a_later_removal_of_its_parts(inventory):
    attempt = bulk(inventory, hold("delete"), hold("edit"))
    handler = f"UPDATE devices SET cents = 9 WHERE id = 2{CHECK} {REMOVE_PART}{CHECK}"
    first, second = requests_until_done(inventory, attempt, handler)
    assert "removing" not in first["summary"]["title"] and "removing parts" in second["summary"]["title"]


@pytest.mark.matrix
def test_a_write_that_would_ask_too_often_names_the_remedy(inventory, agent):
    for kind in range(9):
        agent.execute(f"CREATE TABLE t{kind} (id integer PRIMARY KEY)")
        agent.execute(f"SELECT ringfence.protect('t{kind}', 'device/t{kind}/{{id}}')")
    attempt = bulk(inventory, hold("create"))
    handler = "".join(f"INSERT INTO t{kind} VALUES (1){CHECK}" for kind in range(9))

    result = inventory.run(attempt, handler)
    for _ in range(8):
        assert result["outcome"] == HELD
        result = inventory.run(approved(attempt, result), handler)
    assert result["outcome"] == FORBIDDEN and "`atomic`" in result["detail"]


@pytest.mark.matrix_except("every action-transaction")
@pytest.mark.parametrize("check", ["", CHECK], ids=["transaction", "autocommit"])
@pytest.mark.parametrize("actions", [(), ("delete",)], ids=["every action", "deletions"])
def test_an_approved_route_asks_again_for_its_cascade(inventory, agent, actions, check):
    attempt = bulk(inventory, hold(), hold(*actions, scope="port/**"), resource="device/1", action="retire")
    handler = f"{PRICE}{check}; {DELETE}{check}"

    with agent.transaction(force_rollback=True):
        first, second = requests_until_done(inventory, attempt, handler)
    assert titles([first, second]) == [None, "Delete device/1 and 48 resources in port"]
    assert second["covers"] and ";round=2;" in second["summary"]["seal"]

    assert inventory.run(approved(attempt, first, fingerprint="other"), handler)["outcome"] == MISMATCH
    agent.execute("INSERT INTO ports (device) VALUES (1)")
    assert inventory.run(approved(attempt, second), handler)["outcome"] == STALE


@pytest.mark.matrix
def test_a_route_that_an_allowance_approves_asks_for_its_rows(inventory):
    attempt = bulk(inventory, hold("post", scope="device/1"), hold("create", "edit"), resource="device/1")
    requests = requests_until_done(inventory, attempt, f"{PRICE}{CHECK} {CREATE}{CHECK}", by_allowance=True)
    assert titles(requests)[:2] == [None, "Edit device/1"] and len(requests) == 3


def test_a_second_commit_does_not_reuse_the_approval_of_the_first(inventory, agent):
    attempt = bulk(inventory, hold("create"))
    statement = inventory.approve(attempt, CREATE)
    with transaction(agent) as result:
        admitted = admit(agent, statement)
        agent.execute(CREATE)
        earlier = admitted.commit()
        agent.execute("COMMIT AND CHAIN")
        admitted.resume(earlier)
        agent.execute(CREATE)
        admitted.commit()
    assert result["outcome"] == HELD and value(agent, "SELECT count(*) FROM devices") == 4


@pytest.mark.matrix
def test_an_atomic_route_names_the_resources_of_all_its_commits(inventory):
    attempt = bulk(inventory, hold("edit"), atomic=True)
    result = inventory.run(attempt, LOOP)
    assert result["summary"]["title"] == "Edit device/1, device/2, device/3"
    assert inventory.run(approved(attempt, result), LOOP)["outcome"] == OK


@pytest.mark.matrix
def test_the_approval_of_a_route_covers_its_own_resource_and_what_it_creates(inventory):
    def run(handler, **statement):
        attempt = bulk(inventory, hold("post", scope="device/1"), hold("create", "edit"), resource="device/1")
        return inventory.run(approved(attempt, {}, **statement), handler)

    other = "UPDATE devices SET cents = 7 WHERE id = 2"
    assert (run(other)["outcome"], run(other)["covers"]) == (HELD, ["device/2"])
    # No approver has seen a command that an allowance approves.
    assert run(PRICE, by_allowance=True)["outcome"] == run(CREATE, by_allowance=True)["outcome"] == HELD
    assert run(f"{PRICE}; {CREATE}")["outcome"] == run(other, covers=["device/2"])["outcome"] == OK


def test_a_statement_that_admission_did_not_need_is_checked_when_a_row_does(inventory):
    attempt = bulk(inventory, hold("delete"), resource="device/1")
    assert inventory.run(approved(attempt, {}, fingerprint="other"), DELETE)["outcome"] == MISMATCH
    assert inventory.run(approved(attempt, {}), DELETE)["outcome"] == OK


def test_an_external_effect_is_judged_before_it_begins(inventory, agent):
    attempt = bulk(inventory, hold("edit"), resource="device/1", action="refund", deadline_ms=9000)
    with transaction(agent) as result:
        admit(agent, attempt)
    assert (result["error"], result["summary"]["title"]) == (HELD, "Refund: edit device/1")

    admitted = admit(agent, approved(attempt, result))
    with transaction(agent) as result:
        admitted.resume()
        agent.execute(PRICE)
        admitted.finish()
    assert result["outcome"] == OK


@pytest.mark.matrix
def test_a_route_with_summary_needs_a_statement_that_names_a_deletion(inventory):
    attempt = bulk(inventory, hold("delete"), summary=True)
    for request in [{"covers": ["device/1"]}, {"covers": ["device/2"], "further_actions": ["delete"]}]:
        result = inventory.run(approved(attempt, request), DELETE)
        assert result["outcome"] == STALE and "device/1, which its approval" in result["detail"]
    request = {"covers": ["device/1"], "further_actions": ["delete"]}
    assert inventory.run(approved(attempt, request), DELETE)["outcome"] == OK


def test_the_deletions_of_an_earlier_grant_still_apply(inventory):
    attempt = bulk(inventory, summary=True)
    del attempt["grant"]["judges_rows"]
    attempt["grant"]["deletions"] = [{"s": "device/2", "apr": False}, {"s": "device/**", "apr": True}]
    handler = "DELETE FROM devices WHERE id > 1"

    result = inventory.run(attempt, handler)
    assert (result["outcome"], result["further_actions"], result["covers"]) == (
        HELD,
        ["delete"],
        ["device/3"],
    )
    assert ";deletes=1;" in result["summary"]["seal"]
    assert inventory.run(approved(attempt, result), handler)["outcome"] == OK
