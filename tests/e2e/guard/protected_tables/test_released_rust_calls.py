"""The Rust guard of 0.2.0 admits a write through `pass` or `judge_at_once`, which now lead to `judge`."""

import json

import psycopg
import pytest

from guard.sql.grants import Grant, observe
from guard.sql.support import judge, value

from .support import OK, edit, request, transaction, version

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
