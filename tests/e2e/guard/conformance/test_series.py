"""No series of events loses an update, admits a rejected holder, charges twice or causes a 500."""

import os
from random import Random

import pytest

from .database import query
from .deployment import RUST, Note, each_language
from .series.events import EVENTS, Series
from .series.history import History

SEEDS = range(*map(int, os.environ.get("RINGFENCE_SERIES_SEEDS", "1..3").split("..")))
FORGET_KEYS = """
    CREATE FUNCTION forget() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.key := ''; RETURN NEW; END $$;
    CREATE TRIGGER forget BEFORE INSERT ON charges FOR EACH ROW EXECUTE FUNCTION forget()"""


def assert_safe(deployment, seed, events):
    random = Random(seed)
    assert Series(deployment, random).run(random.sample(events, len(events))) == {}


@pytest.mark.long
@each_language(RUST, further=pytest.mark.long)
def test_series_with_each_event_is_safe(deployment):
    assert_safe(deployment, 0, EVENTS)


@pytest.mark.long
@pytest.mark.parametrize("seed", SEEDS)
@each_language(RUST, further=pytest.mark.long)
def test_series_with_repeated_events_is_safe(deployment, seed):
    assert_safe(deployment, seed, EVENTS * 3)


@pytest.mark.long
@pytest.mark.parametrize("deployment", [RUST], indirect=True)
def test_checker_finds_a_missing_reseed_and_a_broken_lookup(deployment):
    query(deployment.provider, FORGET_KEYS)
    violations = Series(deployment, Random(0), reseed=False).run([Series.restore])
    assert violations.keys() >= {"lost update", "double charge"}


def test_checker_rejects_an_empty_history():
    assert History().violations("", []).keys() == {"not exercised"}


def test_checker_compares_responses_with_effects():
    history = History(
        expected={"late": Note("a")},
        written=[Note("a", 1, "vanished")],
        forbidden=["late"],
        paid=["unpaid"],
        outcomes=["ok", "409 stale_fence", "412 stale_version", "503 busy", "500 internal"],
    )
    violations = history.violations("LOG:  text <late> replaces <>", [])
    assert violations.keys() == {"missing write", "revoked holder", "missing charge", "wrong response"}
