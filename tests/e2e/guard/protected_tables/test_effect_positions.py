"""The resource of an external effect is checked against its caller's positions before the claim."""

import pytest
from psycopg import DatabaseError

from .shop import SHOP, STALE, UNREAD, checked, position
from .support import OK, admit, transaction, version

EDIT = "UPDATE products SET price = price + 1 WHERE id = 1"
on_both_routes = pytest.mark.parametrize("compare", [True, False], ids=["protected", "unprotected"])


@pytest.fixture(autouse=True)
def seen(agent):
    agent.execute(SHOP)
    return position(agent)


def effect(*items, **fields):
    return checked(*items, **{"resource": "product/1", "deadline_ms": 600_000} | fields)


def claim(agent, attempt):
    with transaction(agent) as result:
        admit(agent, attempt)
    return result


@pytest.mark.matrix_except("UPDATE products*-protected")
@on_both_routes
@pytest.mark.parametrize(
    ("change", "action"),
    [(EDIT, "refund"), ("UPDATE stock SET shelf = 1", "create"), ("DELETE FROM products", "refund")],
)
def test_an_unseen_change_stops_the_claim(agent, person, seen, compare, change, action):
    person.execute(change)
    assert claim(agent, effect(seen, compare=compare, action=action))["outcome"] == STALE
    assert claim(agent, effect(position(agent), compare=compare, action=action))["outcome"] == OK


@pytest.mark.matrix_except("protected")
@on_both_routes
def test_only_an_existing_row_needs_a_read(agent, compare):
    assert claim(agent, effect(compare=compare))["outcome"] == UNREAD
    for resource in ("product", "product/9"):
        assert claim(agent, effect(compare=compare, resource=resource))["outcome"] == OK


@pytest.mark.matrix
def test_a_matching_version_counts_as_the_read(agent):
    assert claim(agent, effect(expected_versions=[str(version(agent, "product/1"))]))["outcome"] == OK


@pytest.mark.matrix
def test_a_service_without_positions_fails_with_the_remedy(agent):
    with pytest.raises(DatabaseError, match="declare the route `protected`"):
        claim(agent, effect(compare=False, positions=None))
    assert claim(agent, effect(compare=False, positions=None, resource="product"))["outcome"] == OK


def test_the_claim_does_not_pass_a_change_that_is_still_open(agent, person, seen):
    with person.transaction():
        person.execute(EDIT)
        assert claim(agent, effect(seen))["outcome"] == "busy"
        assert claim(agent, effect(seen, may_hold_rows=True))["outcome"] == OK


@pytest.mark.matrix
def test_a_stale_retry_says_that_the_first_attempt_is_unresolved(agent, person, seen):
    attempt = effect(seen, lookup=True, deadline_ms=1, now_unix_ms=1000)
    assert claim(agent, attempt)["outcome"] == OK
    person.execute(EDIT)

    retry = attempt | {"now_unix_ms": 2000}
    result = claim(agent, retry)
    assert result["outcome"] == STALE and "may have had its effect" in result["detail"]
    assert claim(agent, retry | {"positions": position(agent)})["outcome"] == OK
