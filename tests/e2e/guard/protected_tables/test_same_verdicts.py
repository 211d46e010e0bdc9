"""A history has the same verdicts, rows and records with and without the schema's shortcuts.

Once a migration follows the previous release, it must also have them on that release's schema. A failure
prints its episode, which can be the whole history of another test.
"""

import os
import re
from contextlib import closing
from dataclasses import replace

import psycopg
import pytest

from .common_write import ITEMS, UPDATE, read, send
from .side_by_side.catalog import AFTER_COMMIT, DISTURBANCES, DURING_WRITE
from .side_by_side.episodes import VARIANTS, Episode, every_moment, every_variant, seeded
from .side_by_side.patches import Patch
from .side_by_side.schemas import previous_schema, todays_schema, without_shortcuts
from .side_by_side.shortcuts import SHORTCUT_HISTORY, SHORTCUTS, rule_if
from .side_by_side.traces import differences, play, start_server

# Further seeds, as in `100-120`.
FIRST_SEED, LAST_SEED = map(int, os.environ.get("RINGFENCE_HISTORY_SEEDS", "2-4").split("-"))

# The deliberate differences from the previous release: a regular expression for "EPISODE: DIFFERENCE" as a
# failure prints them, and the reason.
ACCEPTED: dict[str, str] = {}
# The only one that a shortcut may make. A write that stops being plain has all its updates checked again, so
# a checkpoint can raise the rejection that the rules raise only at the end.
EARLIER_REJECTION = r"checks_early=True.*: \.writes\[\d+\]\.step: expected 'end', found \d+$"


def faults(history, reference, traces, accepted=(EARLIER_REJECTION,)):
    for number, (episode, expected, actual) in enumerate(zip(history, reference, traces, strict=True), 1):
        found = [
            each
            for each in differences(expected, actual)
            if not any(re.search(pattern, f"{episode}: {each}") for pattern in accepted)
        ]
        if found:
            yield "\n  ".join([f"episode {number}: {episode}", *found[:8]])


def compare(server, history):
    """Return the traces of today's schema and its shortcuts, after checking that the others are equal."""
    taken, taken_by_reference = set[str](), set[str]()
    traces = list(play(server, history, todays_schema(), taken))

    reference = play(server, history, without_shortcuts(), taken_by_reference)
    found = [f"against the rules, {fault}" for fault in faults(history, reference, traces)]
    if previous := previous_schema():
        released = play(server, history, previous)
        found += [f"against the release, {fault}" for fault in faults(history, released, traces, ACCEPTED)]
    if found:
        pytest.fail("\n".join([f"{len(found)} differences", *found[:20]]), pytrace=False)

    assert taken_by_reference == set()
    return traces, taken


def exercised(history, traces):
    """Yield the features that were in use when a handler ran, the disturbances and the outcomes."""
    for episode, trace in zip(history, traces, strict=True):
        writes = [each for each in trace["writes"] if each["kind"] == "handler"]
        yield from (each["outcome"] for each in writes)
        has_run = any("step" in each for each in writes)

        for feature, variants in VARIANTS.items():
            used = [variant for variant in variants if variant.items() <= vars(episode).items()]
            # These are meant to end a write before its handler.
            may_end_early = feature in ("other grants", "other leases", "other headers", "refused routes")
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
REQUIRED |= {"free action", "common header", "current read", "plain update", "plain checkpoint", "plain end"}


@pytest.fixture(scope="module")
def server():
    with closing(start_server()) as server:
        yield server


def test_a_short_history_takes_every_shortcut_and_is_the_same(server):
    _, taken = compare(server, SHORTCUT_HISTORY)
    assert SHORTCUTS.keys() - taken == set()


def known_difference(episode, reason, **options):
    mark = pytest.mark.xfail(strict=True, raises=pytest.fail.Exception, reason=reason)
    return pytest.param(episode, marks=mark, **options)


@pytest.mark.parametrize(
    "episode",
    [
        known_difference(
            Episode(read="short further read"),
            "the shortcut of `positions_of` accepts an invalid position of another resource",
            id="invalid position",
        ),
        known_difference(
            Episode(handler="commit and find no row", disturbance="newer lease", moment=AFTER_COMMIT),
            "an update of no row counts for `has_written` only if the transaction has an ID",
            id="update of no row",
        ),
    ],
)
def test_an_episode_that_no_history_contains_is_the_same(server, episode):
    compare(server, [episode])


RULES = {"present_grant", "newer_grant", "bind_fence", "judge_retry", "cover", "judge_lease", "judge_others"}
RULES |= {"judge_route", "judge_approval", "judge_reads", "has_new_layout", "parse_positions", "find_rows"}
RULES |= {"lack_of_own_read", "shared_resources", "check_notes_so_far", "lack_of_read", "settle_changes"}
RULES |= {"check_tables", "table_shapes"}
CALLED = "SELECT funcname FROM pg_stat_xact_user_functions"


def rules_of_common_write(dsn):
    with psycopg.connect(dsn.replace("user=app_owner", "user=postgres")) as database:
        positions = read(database)
        database.execute("SET track_functions = 'pl'")
        send(database, positions, lambda: database.execute(f"{UPDATE} SELECT ringfence.checkpoint()"))
        return {name for (name,) in database.execute(CALLED)} & RULES


def test_the_common_write_reaches_the_rules_only_without_the_shortcuts(server):
    """PostgreSQL counts these calls, so they do not depend on what the patches report."""
    for schema, expected in [(todays_schema(), set()), (without_shortcuts(), RULES)]:
        with schema.database(server, ITEMS) as dsn:
            # The first write presents the grant and stamps the table.
            rules_of_common_write(dsn)
            assert rules_of_common_write(dsn) == expected


def check(rule, condition):
    """Return a patch that adds a check to a rule, as an author who has overlooked its shortcut would."""
    rejection = "ringfence.refusal('action_not_permitted')"
    return Patch.prelude(rule, f"PERFORM ringfence.reject({rejection}) WHERE {condition}")


# Each rejects the write of the third episode, which reads `note/31` and `note/32`, and changes the first.
NEW_CHECKS = {
    "admission": check("judge_route", "attempt->>'resource' = 'note/31'"),
    "own read": check("lack_of_own_read", "subject = 'note/31'"),
    "further read": check("shared_conflict", "(shared[1]).resource = 'note/32'"),
    "settlement": check("final_version", "subject = 'note/31'"),
}


@pytest.mark.parametrize("stage", NEW_CHECKS)
def test_a_new_check_that_a_shortcut_skips_makes_a_difference(server, stage):
    history = SHORTCUT_HISTORY[:3]
    traces = list(play(server, history, todays_schema().patched(NEW_CHECKS[stage])))
    reference = play(server, history, without_shortcuts().patched(NEW_CHECKS[stage]))

    [fault] = faults(history, reference, traces)
    assert fault.startswith("episode 3:") and "expected 'action_not_permitted', found 'permitted'" in fault


@pytest.mark.parametrize(
    "patch",
    [
        pytest.param(Patch.body("removed_rule", "RETURN"), id="no function"),
        pytest.param(Patch.prelude("allows_freely", "RETURN"), id="no block"),
        pytest.param(rule_if("run_stages", "is_rewritten...").patch("", False), id="no condition"),
        pytest.param(rule_if("run_stages", "past.has_...").patch("", False), id="several conditions"),
    ],
)
def test_a_patch_that_no_longer_applies_fails(owner, patch):
    with owner.transaction(force_rollback=True), pytest.raises(AssertionError, match="update it"):
        patch.apply(owner)


@pytest.mark.parametrize(
    ("seed", "plain_writes", "rounds"),
    [
        (1, 45, 1),
        *(pytest.param(seed, 90, 3, marks=pytest.mark.matrix) for seed in range(FIRST_SEED, LAST_SEED + 1)),
    ],
)
def test_a_seeded_history_is_the_same(server, seed, plain_writes, rounds):
    history = seeded(seed, plain_writes, rounds)
    traces, taken = compare(server, history)
    assert REQUIRED - {*exercised(history, traces), *taken} == set()


@pytest.mark.matrix
def test_every_use_of_a_feature_is_the_same(server):
    compare(server, every_variant())


@pytest.mark.long
@pytest.mark.parametrize("read", ["direct", "general", "If-Match"])
def test_every_disturbance_of_the_common_write_is_the_same(server, read):
    compare(server, every_moment(read))


@pytest.mark.matrix
def test_later_commits_and_compacted_saves_have_their_verdicts(server):
    """A comparison would miss a fault that both schemas have."""
    cases = {
        Episode(disturbance="own saves"): "permitted",
        Episode(handler="rename a column"): "action_not_permitted",
        Episode(handler="commit twice", route="undecided", sequel="next save"): "action_not_permitted",
    }
    outcomes = [trace["writes"][-1]["outcome"] for trace in play(server, [*cases], todays_schema())]
    assert outcomes == list(cases.values())


def altered_records(assignment):
    return f"""CREATE FUNCTION alter_record() RETURNS trigger LANGUAGE plpgsql AS
            $$ BEGIN {assignment}; RETURN NEW; END $$;
        CREATE TRIGGER bug BEFORE INSERT ON ringfence.changes
            FOR EACH ROW EXECUTE FUNCTION public.alter_record()"""


BUGS = {
    "no early check": Patch.body("checkpoint", "RETURN"),
    "no unseen change": Patch.body("has_unseen_change", "RETURN false"),
    "no check of other tables": Patch.body("check_tables", "RETURN"),
    "no check of shared scopes": Patch.body("check_shared", "RETURN NULL"),
    "no rules on rows": Patch.body("check_rules", "RETURN NULL"),
    "no approval": Patch.body("lack_of_approval", "RETURN NULL"),
    "no summary": Patch.body("check_summary", "RETURN NULL"),
    "no lease for other rows": Patch.body("lack_of_cover", "RETURN NULL"),
    "no new layout": Patch.body("is_new_layout", "RETURN false"),
    "no deferred triggers": Patch.body("run_deferred", "RETURN"),
    "no failover": Patch.body("notice_failover", "RETURN"),
    "no revocation": Patch.body("learn", "RETURN"),
    "no lock": Patch.body("lock_marks", "RETURN"),
    "a record has no writer": altered_records("NEW.writer := NULL"),
    "a sale is an edit": altered_records("NEW.is_independent := NULL"),
    "a record has no columns": altered_records("NEW.changed := NULL"),
    "a sum is too large": altered_records(
        "NEW.weight := NEW.weight + (NEW.newest_merged_id IS NOT NULL)::int"
    ),
}


@pytest.mark.long
def test_an_injected_bug_makes_a_difference(server):
    """Each bug has to replay the history up to its difference, so this takes only a part of the others."""
    disturbances = ("edit", "unrecorded edit", "deferred trigger", "newer lease", "revocation")
    moments = ("after the read", "after the admission")
    history = [
        each
        for each in every_moment("general")
        if each.disturbance in disturbances and each.moment in moments
    ]
    history += [Episode(**variants[0]) for variants in VARIANTS.values()]
    history += [each for each in every_variant() if each.handler == "edit two rows" or not each.is_renewed]
    schema = todays_schema()
    reference = list(play(server, history, without_shortcuts()))

    def is_found(bug):
        is_patch = isinstance(bug, Patch)
        faulty = schema.patched(bug) if is_patch else replace(schema, upgrade=f"{schema.upgrade}; {bug}")
        with closing(play(server, history, faulty)) as traces:
            return any(faults(history, reference, traces))

    assert not is_found("")
    assert [name for name, bug in BUGS.items() if not is_found(bug)] == []
