"""A history has the same verdicts, rows and records on today's schema as on that of release 0.2.0.

Today's schema plays it twice: as an upgraded database with the calls of 0.2.0's guards, and as a new one with
those of `api/write.sql`. A failure prints its episode, which can be the whole history of another test.
"""

import json
import os
import re
from contextlib import closing

import pytest

from guard.sql.support import migrations, migrations_after_0_2_0, migrations_of_0_2_0

from .side_by_side.calls import ReleasedCalls, TypedCalls
from .side_by_side.catalog import DISTURBANCES, DURING_WRITE
from .side_by_side.episodes import VARIANTS, Episode, every_moment, every_variant, seeded
from .side_by_side.traces import differences, play, start_server

# Further seeds, as in `100-120`.
FIRST_SEED, LAST_SEED = map(int, os.environ.get("RINGFENCE_HISTORY_SEEDS", "2-4").split("-"))


def replaced(function, body):
    """Return SQL that gives a function another body, whatever its signature is by now."""
    return f"""DO $do$ BEGIN EXECUTE (
        SELECT format('CREATE OR REPLACE FUNCTION %s(%s) RETURNS %s LANGUAGE plpgsql AS %L', oid::regproc,
            pg_get_function_arguments(oid), pg_get_function_result(oid), $body$BEGIN {body}; END$body$)
        FROM pg_proc WHERE oid = 'ringfence.{function}'::regproc); END $do$;"""


# The allowed differences. `test_this_release_orders_a_difference` has those that no history contains.
#
# A run no longer conflicts with its own compacted saves. So the reference never compacts, and today's
# compaction must change no verdict at all.
NO_COMPACTION = replaced("compact", "RETURN") + replaced("compact_once", "RETURN")
# `changed` and its header list the caller's outdated copies. With `wrote_nothing`, a conflict may be the
# handler's own write on a connection that the guard cannot mark.
# The others help a caller to continue after a lost response.
NEW_MEMBERS = {"changed", "wrote_nothing", "created_resources", "kept_headers"}
NEW_HEADERS = (["ringfence-changed"], ["ringfence-created"])
# A 412 now names `retry_on_conflict`, and the 403 for a new row names its collection.
ADVICE = re.compile(
    r"; (read each resource|split the write|a write can have only|`~null` marks).*?(?=\. [A-Z]|$)"
    r"|; acquire a lease that includes .*"
)


def is_allowed(episode, difference):
    # A write can no longer truncate or alter a table. 0.2.0 noticed this one case, but called it an update.
    return episode.handler == "truncate another table" and ".failure.detail:" in difference


def without_advice(item):
    """Leave out the next step that a rejection advises, and its time."""
    if isinstance(item, dict):
        skipped = {"scopes"} if item.get("error") == "out_of_scope" else {"retry_after_ms"}
        return {name: without_advice(member) for name, member in item.items() if name not in skipped}
    if isinstance(item, list):
        return [without_advice(each) for each in item]
    return ADVICE.sub("", item) if isinstance(item, str) else item


def without_news(item):
    if isinstance(item, dict):
        return {name: without_news(member) for name, member in item.items() if name not in NEW_MEMBERS}
    if isinstance(item, list):
        return [
            without_news(each) for each in item if not isinstance(each, list) or each[:1] not in NEW_HEADERS
        ]
    return item


def wrong_changed(expected, actual):
    """`changed` has the resources that 0.2.0's receipt lists, unless the write has created them."""
    for old, new in zip(expected["writes"], actual["writes"], strict=False):
        result = old.get("result", {})
        written = result.get("written") or {"changes": []}
        if "protected" not in result or "writer" not in old["verdict"] or "change_count" in written:
            continue

        created = {each["resource"] for each in written["changes"] if each["kind"] == "created"}
        nested = old.get("nested", {}).get("result", {}).get("written") or {"changes": []}
        names = {each["resource"] for each in written["changes"] + nested["changes"]} - created
        if set(json.loads(new.get("result", {}).get("changed", '["absent"]'))) != names:
            yield f"changed: expected {sorted(names)}, found {new.get('result', {}).get('changed')}"


def faults(history, reference, traces):
    for number, (episode, expected, actual) in enumerate(zip(history, reference, traces, strict=True), 1):
        found = [*differences(without_advice(expected), without_advice(without_news(actual)))]
        found += wrong_changed(expected, actual)
        if found := [each for each in found if not is_allowed(episode, each)]:
            yield "\n  ".join([f"episode {number}: {episode}", *found[:8]])


def on_released(server, history):
    return list(play(server, history, ReleasedCalls, migrations_of_0_2_0(), NO_COMPACTION))


def on_upgraded(server, history):
    return play(server, history, ReleasedCalls, migrations_of_0_2_0(), migrations_after_0_2_0())


def on_new(server, history, bug=""):
    return play(server, history, TypedCalls, migrations(), bug)


def compare(server, history):
    """Return the traces of 0.2.0, after checking that the others are equal."""
    reference = on_released(server, history)
    upgraded, new = list(on_upgraded(server, history)), list(on_new(server, history))

    found = [f"with 0.2.0's calls, {fault}" for fault in faults(history, reference, upgraded)]
    found += [f"with the typed calls, {fault}" for fault in faults(history, reference, new)]
    for episode, first, second in zip(history, upgraded, new, strict=True):
        # On a route that is not protected, only the typed calls store the new header.
        if not found and episode.route not in ("own version", "unprotected effect"):
            between = differences(without_advice(first), without_advice(second))
            found += [f"between the calls, {episode}: {each}" for each in between]
    if found:
        pytest.fail("\n".join([f"{len(found)} differences", *found[:20]]), pytrace=False)
    return reference


def exercised(history, traces):
    """Yield the features that were in use when a handler ran, the disturbances and the outcomes."""
    for episode, trace in zip(history, traces, strict=True):
        writes = [each for each in trace["writes"] if each["kind"] == "handler"]
        yield from (each["outcome"] for each in writes)
        has_run = any("step" in each for each in writes)

        for feature, variants in VARIANTS.items():
            used = [variant for variant in variants if variant.items() <= vars(episode).items()]
            # These are meant to end a write before its handler.
            may_end_early = feature in ("other grants", "other leases")
            if any(has_run or may_end_early or "disturbance" in variant for variant in used):
                yield feature
        if has_run:
            yield from (f"{episode.lease} lease", f"{episode.read} read")
        if trace.get("disturbance") == "made":
            yield DISTURBANCES[episode.disturbance].feature
            yield "during a write" if has_run and episode.moment in DURING_WRITE else "before a write"


REQUIRED = {*VARIANTS, "people", "people in bulk", "DDL", "fences", "before a write", "during a write"}
REQUIRED |= {"row lease", "subtree lease", "optimistic lease", "direct read", "general read", "If-Match read"}
REQUIRED |= {"permitted", "stale_version", "stale_fence", "approval_required"}


@pytest.fixture
def server():
    with closing(start_server()) as server:
        yield server


@pytest.mark.parametrize(
    ("seed", "plain_writes", "rounds"),
    [
        (1, 45, 1),
        *(pytest.param(seed, 90, 3, marks=pytest.mark.matrix) for seed in range(FIRST_SEED, LAST_SEED + 1)),
    ],
)
def test_a_seeded_history_is_the_same(server, seed, plain_writes, rounds):
    history = seeded(seed, plain_writes, rounds)
    assert REQUIRED - set(exercised(history, compare(server, history))) == set()


@pytest.mark.matrix
def test_every_use_of_a_feature_is_the_same(server):
    compare(server, every_variant())


@pytest.mark.long
@pytest.mark.parametrize("read", ["direct", "general", "If-Match"])
def test_every_disturbance_of_the_common_write_is_the_same(server, read):
    compare(server, every_moment(read))


@pytest.mark.matrix
def test_this_release_orders_a_difference(server):
    """Each is in the changelog. Unlike the reference of the other tests, this one compacts."""
    cases = {
        Episode(disturbance="own saves"): ("stale_version", "permitted"),
        Episode(handler="rename a column"): ("permitted", "action_not_permitted"),
        Episode(handler="commit twice", route="undecided", sequel="next save"): (
            "permitted",
            "action_not_permitted",
        ),
    }
    sides = [
        list(play(server, [*cases], ReleasedCalls, migrations_of_0_2_0())),
        list(on_new(server, [*cases])),
    ]
    outcomes = [[trace["writes"][-1]["outcome"] for trace in side] for side in sides]
    assert list(zip(*outcomes, strict=True)) == list(cases.values())


def altered_records(assignment):
    return f"""CREATE FUNCTION alter_record() RETURNS trigger LANGUAGE plpgsql AS
            $$ BEGIN {assignment}; RETURN NEW; END $$;
        CREATE TRIGGER bug BEFORE INSERT ON ringfence.changes
            FOR EACH ROW EXECUTE FUNCTION public.alter_record()"""


BUGS = {
    "no early check": replaced("checkpoint", "RETURN"),
    "no unseen change": replaced("has_unseen_change", "RETURN false"),
    "no check of other tables": replaced("check_tables", "RETURN"),
    "no check of shared scopes": replaced("check_shared", "RETURN NULL"),
    "no rules on rows": replaced("check_rules", "RETURN NULL"),
    "no approval": replaced("lack_of_approval", "RETURN NULL"),
    "no summary": replaced("check_summary", "RETURN NULL"),
    "no lease for other rows": replaced("lack_of_cover", "RETURN NULL"),
    "no new layout": replaced("is_new_layout", "RETURN false"),
    "no deferred triggers": replaced("run_deferred", "RETURN"),
    "no failover": replaced("notice_failover", "RETURN"),
    "no revocation": replaced("learn", "RETURN"),
    "no lock": replaced("lock_marks", "RETURN"),
    "a record has no writer": altered_records("NEW.writer := NULL"),
    "a sale is an edit": altered_records("NEW.is_independent := NULL"),
    "a record has no columns": altered_records("NEW.changed := NULL"),
    "a sum is too large": altered_records(
        "NEW.weight := NEW.weight + (NEW.newest_merged_id IS NOT NULL)::int"
    ),
}


@pytest.mark.long
def test_an_injected_bug_makes_a_difference(server):
    history = seeded(1, 60, 3) + [each for each in every_moment("direct") if each.moment == "after the read"]
    history += [*every_variant(), Episode(disturbance="newer lease", moment="after the admission")]
    reference = on_released(server, history)

    def is_found(bug):
        with closing(on_new(server, history, bug)) as traces:
            return any(faults(history, reference, traces))

    assert not is_found("")
    assert [name for name, bug in BUGS.items() if not is_found(bug)] == []
