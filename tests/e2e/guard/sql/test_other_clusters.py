"""The SQL functions do not repeat an operation that the database knows from another cluster."""

import psycopg
import pytest

from .grants import Grant, by_api, by_judge, repeated
from .support import judge, value

OLD = Grant("old", 50, {"order/**": "x"})
NEW = Grant("new", 5, {"order/**": "x"})
PAID = {"key": "paid", "resource": "order/1", "business_key": "invoice"}
UNKNOWN = {"key": "unknown", "resource": "order/2", "deadline_ms": 1, "lookup": True}
UNDECIDED = "SELECT ringfence.undecided_clusters('new', 'default')"


@pytest.fixture(autouse=True)
def old_records(database):
    assert by_judge(database, OLD, **PAID)
    assert judge(database, OLD.attempt(**UNKNOWN, now_unix_ms=1)) == "permitted"


def decide(database, decision, other="old"):
    database.execute("SELECT ringfence.decide_cluster('new', 'default', %s, %s)", [other, decision])


def test_known_keys_are_rejected_until_a_decision(database):
    assert value(database, UNDECIDED) == [{"cluster": "old", "records": 2, "unresolved": 1}]
    assert value(database, "SELECT ringfence.undecided_clusters('new', 'another')") == []
    for fields in (PAID, UNKNOWN, PAID | {"key": "second"}):
        verdict = value(database, "SELECT ringfence.judge(%s)", NEW.attempt(**fields))
        assert (verdict["error"], verdict["other_cluster"]) == ("outcome_unknown", "old")
    assert not by_api(database, NEW, **PAID)


@pytest.mark.matrix
def test_clusters_share_a_database_without_a_decision(database):
    repeated(database, NEW)
    repeated(database, OLD)
    assert by_judge(database, NEW, key="paid", resource="order/3")
    assert judge(database, OLD.attempt(**PAID)) == "done"


def test_adopted_records_are_replayed_and_retired(database):
    decide(database, "adopt")
    assert value(database, UNDECIDED) == []
    for key, outcome in [("paid", "replayed"), ("second", "reused")]:
        attempt = NEW.attempt(**PAID) | {"key": key}
        assert value(database, "SELECT ringfence.judge(%s)", attempt)["outcome"] == outcome
    assert judge(database, NEW.attempt(**PAID, fingerprint="other")) == "fingerprint_conflict"
    assert value(database, f"SELECT ringfence.retire_before('new', 'default', {2**50})") == 2
    assert judge(database, NEW.attempt(**PAID)) == "key_retired"


@pytest.mark.matrix_except("by_api")
def test_adopted_unknown_effect_blocks_its_resource_until_it_is_resolved(database, write):
    decide(database, "adopt")
    assert judge(database, NEW.attempt(**UNKNOWN)) == "outcome_unknown"
    assert not write(database, NEW, resource="order/2")
    assert value(database, "SELECT ringfence.finish(%s, 200)", OLD.attempt(**UNKNOWN))
    assert judge(database, NEW.attempt(**UNKNOWN)) == "done"
    assert write(database, NEW, resource="order/2")


@pytest.mark.matrix_except("own")
@pytest.mark.parametrize("grant", [OLD, NEW], ids=["own", "adopted"])
def test_write_that_may_have_escaped_blocks_only_its_key_and_its_business_key(database, grant):
    escaped = {"key": "escaped", "resource": "order/3", "business_key": "invoice"}
    assert value(database, "SELECT ringfence.record_unknown(%s)", OLD.attempt(**escaped))
    decide(database, "adopt")
    for key in ("escaped", "second"):
        assert judge(database, grant.attempt(**escaped) | {"key": key}) == "outcome_unknown"
    assert by_judge(database, grant, key="third", resource="order/3", business_key="refund")


@pytest.mark.matrix
def test_discarded_records_stay_with_their_cluster(database):
    decide(database, "adopt")
    decide(database, "discard")
    assert value(database, UNDECIDED) == []
    assert value(database, f"SELECT ringfence.retire_before('new', 'default', {2**50})") == 0
    assert by_judge(database, NEW, **PAID) and by_api(database, NEW, **UNKNOWN)
    assert judge(database, OLD.attempt(**PAID)) == "done"


@pytest.mark.matrix
def test_mistyped_decision_is_rejected(database):
    repeated(database, NEW)
    for decision, other in [("keep", "old"), (None, "old"), ("adopt", "odl"), ("adopt", "new")]:
        with pytest.raises(psycopg.DatabaseError) as raised:
            decide(database, decision, other)
        assert raised.value.sqlstate == "RF400"
