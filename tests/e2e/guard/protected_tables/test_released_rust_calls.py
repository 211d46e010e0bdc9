"""The guards of 0.2.0 admit a write through `pass`, `judge_at_once` or `enter`, which lead to every check."""

import json

import psycopg
import pytest

from guard.sql.grants import COMPLETE, Grant, observe
from guard.sql.support import judge, value

from . import released
from .support import OK, edit, grant_for, request, transaction, version

# The fence, the locks and the scopes that the guard computes for a lease on `note/1`.
ARGUMENTS = """'cluster', 'default', 'first', 'lse_1a', 1, 'planner', %s::jsonb->>'key', 'note/1',
    '{note, note/1}', '{note/1}', '{note/1, note/**, note/1/**}', '{}', '{}', '{}', '{}', '{}'"""
KEEP = """SELECT ringfence.keep('cluster', 'default', 'planner', %s::jsonb->>'key', 'succeeded', NULL, 200,
    '[]', '', ringfence.now_of('{}'), NULL, NULL)"""
CONCLUDE = "SELECT ringfence.conclude(%s, 200, '[]', '', NULL, NULL, false)"


def admit_at_once(database, attempt):
    database.execute("SET LOCAL ringfence.begun = on")
    query = f"SELECT ringfence.judge_at_once(%s, {ARGUMENTS}, true)"
    [(verdict,)] = database.execute(query, [json.dumps(attempt)] * 2)
    return verdict.get("error", verdict["verdict"])


@pytest.mark.parametrize("ending", [KEEP, CONCLUDE], ids=["own version", "protected"])
def test_both_entry_points_lead_to_every_check(agent, ending):
    def attempt():
        return request(version(agent)) | {"compare": ending == CONCLUDE}

    first = attempt()
    observe(agent, Grant("cluster", 1, {"note/1": "x"}))
    with pytest.raises(psycopg.DatabaseError) as raised, agent.transaction():
        value(agent, f"SELECT ringfence.pass({ARGUMENTS})", first)
    assert raised.value.sqlstate == "RF001"

    for sent, row, outcome in [(attempt(), 2, "out_of_scope"), (first, 1, OK)]:
        with transaction(agent) as result:
            assert admit_at_once(agent, sent) == "permitted"
            agent.execute(edit(row))
            value(agent, ending, sent)
        assert result["outcome"] == outcome
    assert judge(agent, first) == "done"

    observe(agent, Grant("cluster", 2, {"note/**": "x"}))
    with agent.transaction():
        assert admit_at_once(agent, attempt()) == "stale_fence"


def test_write_that_enters_with_its_own_version_column_is_covered(agent):
    grant = grant_for("note/1", "note/3")
    observe(agent, grant)
    for note, outcome in [(1, OK), (2, "out_of_scope"), (3, OK)]:
        attempt = grant.attempt(expected_versions=["7"])
        with transaction(agent) as result:
            released.Write(agent, attempt).begin()
            agent.execute(edit(note))
            value(agent, COMPLETE, attempt)
        assert result["outcome"] == outcome
