"""The schema's shortcuts: the cheap tests by which a write skips a rule, or the general form of a result.

A new shortcut needs an entry in `SHORTCUTS`, and an episode in `SHORTCUT_HISTORY` that takes it.
"""

from dataclasses import dataclass
from functools import partial

import psycopg

from .episodes import Episode
from .patches import Patch, find_condition

# Unlike a row, a message survives a rollback, and takes neither a lock nor a transaction ID.
REPORTER = """CREATE FUNCTION ringfence.takes_shortcut(name text, is_taken boolean) RETURNS boolean
    LANGUAGE plpgsql STABLE AS $$ BEGIN
        IF is_taken THEN RAISE INFO 'shortcut' USING DETAIL = name; END IF;
        RETURN is_taken;
    END $$"""


@dataclass(frozen=True)
class Shortcut:
    """`keyword` and `condition` are those of `find_condition`. The rule runs if the result is `runs_rule`."""

    function: str
    condition: str
    runs_rule: bool
    keyword: str = "IF"

    def patch(self, name: str, is_enabled: bool) -> Patch:
        """Return a patch after which the shortcut reports each use to the client."""

        def edit(source: str) -> str:
            begin, end = find_condition(source, self.keyword, self.condition)
            condition = source[begin:end] if is_enabled else str(self.runs_rule)
            negation = "NOT " * self.runs_rule
            reported = f"({negation}ringfence.takes_shortcut('{name}', ({condition}) IS {negation}TRUE))"
            return source[:begin] + reported + source[end:]

        return Patch(self.function, edit)


rule_if, shortcut_if = partial(Shortcut, runs_rule=True), partial(Shortcut, runs_rule=False)

FENCES = {
    "bound fence": shortcut_if("check_fence", "is_bound AND..."),
    "no higher mark": rule_if("check_fence", "is_suspect..."),
    "end in the marks": rule_if("check_fence", """NOT entries @> '[{"m": "x"}]'""", keyword="AND"),
    "no new binding": rule_if("check_fence", "NOT is_bound", keyword="AND"),
    "one exclusive scope": shortcut_if("present_grant", "must_rise..."),
}
ADMISSION = {
    "expanded grant": rule_if("begin_write", "claims ? 'groups'..."),
    "typed attempt": rule_if("begin_write", "num_nonnulls(..."),
    "same timeline": rule_if("run_stages", "past.timeline <> ringfence.timeline()"),
    "new key": rule_if("run_stages", "past.has_key..."),
    "free action": rule_if("run_stages", "has_options OR NOT ringfence.allows_freely(..."),
    "current lease": rule_if("run_stages", "superseded_by IS NOT NULL..."),
    "no other operation": rule_if("run_stages", "past.has_unresolved..."),
    "open route": rule_if("run_stages", "attempt.key LIKE..."),
    "no approval": rule_if("run_stages", "verdict IS NOT NULL..."),
    "free resource": rule_if("judge_others", "EXISTS (..."),
    "free in other clusters": shortcut_if(
        "resource_in_other_cluster",
        """NOT EXISTS (SELECT FROM ringfence.operations WHERE cluster = candidate.other AND tenant = of_tenant
            AND resource = of_resource AND state IN ('running', 'unknown'))""",
        keyword="OR",
    ),
    "grant without rules": rule_if("open_write", "claims ?|..."),
}
READS = {
    "one table": rule_if("begin_read", "FOUND..."),
    "stamped table": rule_if("tables_of", "listed.is_stamped..."),
    "only its own read": rule_if("run_stages", "has_options OR claims @>...", keyword="CASE WHEN"),
    "common header": shortcut_if("positions_of", "pieces[3] IS NULL..."),
    "known row": rule_if("compare_version", "is_found IS NOT TRUE..."),
    "current read": rule_if("check_reads", "(attempt.is_deferred..."),
    "plain subject": shortcut_if("check_reads", "own.relations IS NOT NULL..."),
    "no further read": shortcut_if("with_plain_reads", "(resources <> '{}')..."),
    "plain reads": rule_if("with_plain_reads", "may_conflict..."),
    "no shared scope": shortcut_if(
        "check_shared",
        """(attempt @> '{"grant": {"scopes": [{"m": "s"}]}}'
            OR attempt @> '{"grant": {"groups": [{"m": "s"}]}}'
            OR ringfence.has_checked_reads(attempt->>'positions')) IS NOT TRUE""",
    ),
    "no repeated body": shortcut_if("check_same_body", "(strpos(header, ';body=')..."),
    "unchanged subject": shortcut_if("check_written", "(ringfence.sum_changes(..."),
    "few suspects": shortcut_if("find_conflicts", "general IS NOT NULL AND cardinality(written)..."),
}
TRIGGERS = {
    # The tables that are already protected have their own copies of this source.
    "guarded update": shortcut_if(
        "recorder_source|record_[0-9]+", "operation = 'UPDATE' AND ringfence.state('summary') IS NULL"
    ),
    "plain update": shortcut_if("record_change", "operation = 'UPDATE' AND resource =..."),
    "untagged statement": rule_if(
        "append_change", "(ringfence.state('passed')...", keyword="IF NOT ringfence.is_guarded() AND"
    ),
    "bulk statement": rule_if("needs_row_trigger", "(state = 'recorded'..."),
}
EARLY_CHECKS = {
    "same counts": rule_if("check_so_far", "ringfence.may_have_altered_tables()..."),
    "no other table so far": rule_if(
        "check_so_far",
        "ringfence.may_have_changed_others(coalesce(admitted.relations, '{}'))",
        keyword="WHERE",
    ),
    "plain checkpoint": shortcut_if("check_so_far", "ringfence.undisturbed_items(..."),
    "only the subject so far": rule_if("check_notes_so_far", "needs_grant..."),
    "latest changes": shortcut_if("check_rules", "ringfence.lack_of_rules(..."),
}
SETTLEMENT = {
    "plain end": rule_if("settle_plain", "(cardinality(items)..."),
    "no other table": rule_if("settle_plain", "ringfence.may_have_changed_others(..."),
    "no transaction ID": shortcut_if("has_written", "txid_current_if_assigned()..."),
    "written subject": shortcut_if("has_written", "ringfence.has_changed_subject()..."),
    "no deferred trigger": shortcut_if("run_deferred", "NOT ringfence.has_deferrable_triggers()..."),
    "no deferred constraint": shortcut_if("run_deferred", "NOT EXISTS (...", keyword="ELSIF"),
    "listed tables": rule_if("table_counts", "pg_sequence_last_value(...", keyword="CASE WHEN"),
    "same catalog": shortcut_if("check_shapes", "NOT ringfence.may_have_altered_tables()", keyword="OR"),
    "same catalog after a commit": rule_if(
        "settle_committed", "ringfence.may_have_altered_tables()", keyword="AND"
    ),
    "no rollback": shortcut_if(
        "are_undone", "NOT ringfence.has_ended_since(txid_current(), 'aborted')", keyword="OR"
    ),
    "only the subject": rule_if("check_changes", "needs_cover..."),
    "alike resources": rule_if("group_alike", "named ? segment...", keyword="CASE WHEN"),
    "free row": rule_if("lack_of_cover", "EXISTS (..."),
    "no denial": shortcut_if("denial", "rules IS NULL..."),
    "no row changed twice": shortcut_if("row_changes", "NOT EXISTS (..."),
    "one entry": shortcut_if("written", "earlier IS NULL AND..."),
    "short header": shortcut_if("changed_header", "others = '[]'..."),
}
SHORTCUTS = FENCES | ADMISSION | READS | TRIGGERS | EARLY_CHECKS | SETTLEMENT

# The first write to a table stamps it, so that the later ones can be plain.
SHORTCUT_HISTORY = [
    Episode(known="not at all"),
    Episode(checks_early=True),
    Episode(read="checked"),
    Episode(route="disregards sales", handler="edit twice"),
    Episode(route="business key", handler="commit"),
    Episode(handler="nothing and commit"),
    Episode(handler="edit many rows", lease="subtree", disturbance="bulk sale", moment="before the read"),
    Episode(handler="edit a log"),
    Episode(handler="edit twice", checks_early=True, policy="hold all but edits"),
    Episode(route="summary", policy="hold all"),
    Episode(handler="undo a log at once", checks_early=True),
    Episode(disturbance="adopted cluster"),
]


def watch(database: psycopg.Connection, taken: set[str]) -> None:
    """Add the name of each shortcut to `taken` when this connection takes it."""

    def note(notice: psycopg.errors.Diagnostic) -> None:
        if notice.message_primary == "shortcut":
            taken.add(str(notice.message_detail))

    database.add_notice_handler(note)
