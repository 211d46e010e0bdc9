"""A caller that has lost a response learns what its write has created, and that those changes are its own."""

import json

import pytest
from psycopg.types.json import Jsonb

from .common_write import ITEMS
from .support import grant_for

BEGIN = """SELECT verdict, handle FROM ringfence.begin_write(%s, 'k', 'sha256:0', 'item', 'create',
    account => 'ann', positions => '', is_protected => true, check_positions => 'rows')"""
CLAIMS = Jsonb(grant_for("item/**").claims)
CREATE = "INSERT INTO items VALUES (7), (8); UPDATE items SET cents = 1 WHERE id = 7"


@pytest.fixture(autouse=True)
def items(agent):
    agent.execute(ITEMS)


def create(agent, handler, status):
    with agent.transaction():
        [(verdict, handle)] = agent.execute(BEGIN, [CLAIMS])
        agent.execute(handler)
        headers = Jsonb([["set-cookie", "secret"]])
        [(result,)] = agent.execute(
            "SELECT ringfence.finish_write(%s, %s, %s, NULL)", [handle, status, headers]
        )
    return verdict, result


def look_up(agent, account):
    [(found,)] = agent.execute("SELECT ringfence.look_up(%s, '{k}', true, %s)", [CLAIMS, account])
    return found["records"]["k"]


def test_stored_response_lists_the_created_resources(agent):
    _, result = create(agent, CREATE, 201)
    assert json.loads(result["created_resources"]) == ["item/7", "item/8"]
    [(replay, _)] = agent.execute(BEGIN, [CLAIMS])
    assert dict(replay["headers"])["ringfence-created"] == result["created_resources"]


def test_record_without_a_response_keeps_the_position_and_the_resources(agent):
    verdict, _ = create(agent, CREATE, None)
    position = {"ringfence-read-position": verdict["position"]}
    kept = position | {"ringfence-changed": "[]", "ringfence-created": '["item/7", "item/8"]'}

    [(retry, _)] = agent.execute(BEGIN, [CLAIMS])
    assert (retry["error"], dict(retry["kept_headers"])) == ("answer_too_large", kept)
    assert dict(look_up(agent, "ann")["kept_headers"]) == kept
    assert dict(look_up(agent, "bob")["kept_headers"]) == position


@pytest.mark.matrix
def test_kept_headers_are_evicted_with_the_responses(agent):
    create(agent, CREATE, None)
    retire = "SELECT ringfence.maintain(cluster, tenant, 0, ended_unix_ms + %s) FROM ringfence.operations"
    agent.execute(retire, [0])
    assert "kept_headers" in look_up(agent, "ann")

    agent.execute(retire, [1])
    assert "kept_headers" not in look_up(agent, "ann")
    [(retry, _)] = agent.execute(BEGIN, [CLAIMS])
    assert (retry["error"], retry["state"]) == ("answer_too_large", "succeeded")


@pytest.mark.matrix
def test_long_list_ends_with_a_star(agent):
    _, result = create(agent, "INSERT INTO items SELECT generate_series(100, 199)", 201)
    assert json.loads(result["created_resources"])[-2:] == ["item/163", "*"]


@pytest.mark.matrix
def test_write_that_creates_nothing_has_no_list(agent):
    assert "created_resources" not in create(agent, "SELECT", 200)[1]
