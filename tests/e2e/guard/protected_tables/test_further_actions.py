"""An attempt's `further_actions` must be granted and obey their rules, and its `covers` widen an approval."""

import pytest

from guard.sql.support import Json

from .support import OK, edit, request, rows, transaction, version, write
from .support import admit as admit_or_raise

HELD, MISMATCH, FORBIDDEN = "approval_required", "approval_mismatch", "action_not_permitted"
LARGE = {"further_actions": ["large"]}
COMMENTS = {"covers": ["comment/**"]}
DELETE = "DELETE FROM notes WHERE id = 1"


def rule(pattern: str, *actions: str, **fields: object) -> Json:
    scope = "p" if "*" in pattern.removesuffix("/**") else "s"
    return {"s": "other/**", scope: pattern, "a": actions or ["*"], "apr": True, **fields}


def deny(pattern: str, *actions: str) -> Json:
    return rule(pattern, *actions, deny=True)


def exempt(pattern: str, *actions: str) -> Json:
    return rule(pattern, *actions, apr=False)


def entry(scope: str, **fields: object) -> Json:
    return {"s": scope, "m": "x", "apr": ["*"], **fields}


def under(attempt: Json, *rules: Json, **claims: object) -> Json:
    scopes = [entry("note/**"), entry("comment/**")]
    attempt["grant"] |= {"scopes": scopes, "denials": True} | ({"rules": rules} if rules else {}) | claims
    return attempt


def approved(attempt: Json, **changes: object) -> Json:
    statement = attempt | {"requested_by": "planner", "operation": attempt["key"], "exp": 2**40}
    return attempt | {"approval": statement | changes}


@pytest.fixture
def attempt(agent):
    agent.execute("SELECT ringfence.unprotect('comments'), ringfence.protect('comments', 'comment/{id}')")
    return lambda **fields: request(version(agent), action="put", **fields)


@pytest.fixture
def admit(agent):
    """Return the outcome of admission alone."""

    def admit(attempt):
        with transaction(agent) as result, agent.transaction(force_rollback=True):
            admit_or_raise(agent, attempt)
        return result["outcome"]

    return admit


def test_each_action_must_be_granted_on_each_changed_row(agent, attempt):
    def run(scopes, handler, **fields):
        return write(agent, under(attempt(**fields), scopes=scopes), handler)

    only_put = [{"s": "note/**", "m": "x", "a": ["put"]}]
    result = run(only_put, edit(1), **LARGE)
    assert result["outcome"] == FORBIDDEN and "also has the action `large`" in result["detail"]
    assert run(only_put, edit(1))["outcome"] == OK

    scopes = [{"s": "note/1", "m": "x", "a": ["put", "large"]}, {"s": "note/2", "m": "x", "a": ["put"]}]
    result = run(scopes, edit(2), **LARGE)
    assert (result["outcome"], result["resource"]) == (FORBIDDEN, "note/2")
    assert "does not allow the action `large`" in result["detail"]
    assert run(scopes, edit(1), **LARGE)["outcome"] == OK


def test_strictest_rule_applies(agent, attempt, admit):
    rules = [exempt("note/**", "put"), rule("note/**", "large")]
    assert admit(under(attempt(), *rules)) == OK
    assert admit(under(attempt(further_actions=["small"]), *rules)) == OK
    assert admit(under(attempt(further_actions=["small", "LARGE"]), *rules)) == HELD
    assert admit(under(attempt(**LARGE), exempt("note/**", "large"), rule("note/**"))) == HELD

    large = under(attempt(**LARGE), *rules)
    result = write(agent, approved(large, further_actions=[]))
    assert (result["outcome"], result["what"]) == (MISMATCH, "the action")
    assert write(agent, approved(large))["outcome"] == OK
    assert admit_or_raise(agent, large).verdict["outcome"] == "replayed"


def test_rules_on_a_further_action_apply_to_other_rows(agent, attempt):
    for other, outcome in [(rule("note/2", "large"), HELD), (deny("note/2", "large"), FORBIDDEN)]:
        assert write(agent, under(attempt(**LARGE), other), edit(2))["outcome"] == outcome
        assert write(agent, under(attempt(), other), edit(2))["outcome"] == OK


@pytest.mark.matrix
def test_denial_of_a_further_action_on_the_own_resource_is_left_to_the_cluster(agent, attempt):
    large = under(attempt(**LARGE), deny("note/1", "large"))
    assert write(agent, large)["outcome"] == HELD
    assert write(agent, approved(large))["outcome"] == OK


@pytest.mark.matrix
def test_create_route_inserts_no_row_on_which_a_further_action_is_denied(agent):
    def create(**fields):
        attempt = request(None, "notes/new", action="create", expected_versions=None, **fields)
        attempt["grant"]["rules"] = [deny("note/7", "large")]
        return write(agent, attempt, "INSERT INTO notes VALUES (7)")["outcome"]

    assert (create(**LARGE), create()) == (FORBIDDEN, OK)


@pytest.mark.matrix
def test_rules_that_cause_a_request(attempt, admit):
    cases = [
        ("comment/**", [rule("comment/11")], HELD),
        ("comment/**", [rule("comment/*/secret/**")], HELD),
        ("comment/11", [rule("comment/*")], HELD),
        ("comment/11", [rule("comment/11/**")], HELD),
        ("comment/11", [rule("comment/11", "large")], HELD),
        ("comment/**", [exempt("comment/11"), deny("comment/12"), rule("comment/*")], HELD),
        ("comment/**", [exempt("comment/*"), rule("comment/**")], HELD),
        ("comment/11", [exempt("comment/11", "put"), rule("comment/**")], HELD),
        ("comment/1", [rule("comment/11"), rule("comment/1/*")], OK),
        ("comment/1/**", [rule("comment/11")], OK),
        ("comment/**", [rule("comment/**", "delete")], OK),
        ("comment/**", [deny("comment/11")], OK),
        ("comment/11", [deny("comment/*"), rule("comment/**")], OK),
        ("comment/11/**", [exempt("comment/*/**"), rule("comment/**")], OK),
        ("comment/**", [exempt("comment/*/a"), rule("comment/11/a")], OK),
        ("other/**", [rule("other/**")], OK),
    ]
    found = [
        (scope, rules, admit(under(attempt(covers=[scope], **LARGE), *rules))) for scope, rules, _ in cases
    ]
    assert found == cases


@pytest.mark.matrix
def test_grant_without_rules_causes_a_request_by_its_entries(attempt, admit):
    scopes = [entry("note/1", apr=[]), entry("comment/11", apr=["put"]), entry("comment/12", apr=["delete"])]
    for scope, outcome in [("comment/**", HELD), ("comment/11", HELD), ("comment/12", OK)]:
        assert admit(under(attempt(covers=[scope]), scopes=scopes)) == outcome


def test_approval_covers_a_cascade_only_if_it_is_declared(agent, attempt):
    result = write(agent, approved(under(attempt())), DELETE)
    assert (result["outcome"], result["resource"]) == (HELD, "comment/11")
    assert "add it to the route's `covers`" in result["detail"]
    assert write(agent, approved(under(attempt()), **COMMENTS), DELETE)["outcome"] == HELD

    result = write(agent, approved(under(attempt(covers=["comment/11"]))), DELETE)
    assert (result["outcome"], result["resource"]) == (HELD, "comment/12")

    result = write(agent, approved(under(attempt(**COMMENTS)), covers=["comment/11"]), DELETE)
    assert (result["outcome"], result["what"]) == (MISMATCH, "the resource")
    assert write(agent, approved(under(attempt(**COMMENTS))), DELETE)["outcome"] == OK


@pytest.mark.matrix_except("False")
@pytest.mark.parametrize("check_statements", [False, True])
def test_covered_row_must_be_leased_and_not_denied(agent, attempt, check_statements):
    def delete(*rules, **claims):
        covering = under(attempt(check_statements=check_statements, **COMMENTS), *rules, **claims)
        return write(agent, approved(covering), DELETE)["outcome"]

    before = rows(agent)
    assert delete(deny("comment/12"), rule("comment/**")) == FORBIDDEN
    assert delete(scopes=[entry("note/1"), entry("comment/11")]) == "out_of_scope"
    assert rows(agent) == before
    assert delete(deny("comment/21"), rule("comment/**")) == OK


def test_statement_for_a_covered_row_does_not_overrule_its_denial(agent, attempt):
    covering = approved(under(attempt(**COMMENTS), deny("comment/11")), resource="comment/11")
    assert write(agent, covering, edit(11, "comments"))["outcome"] == HELD


@pytest.mark.matrix
def test_grant_that_cannot_mark_denials_covers_nothing_further(agent, attempt, admit):
    assert admit(under(attempt(**COMMENTS), rule("comment/**"), denials=None)) == OK

    result = write(agent, approved(under(attempt(**COMMENTS), denials=None)), DELETE)
    assert (result["outcome"], result["resource"]) == (HELD, "comment/11")
    assert "needs a grant that marks denials" in result["detail"]


def test_route_without_row_checks_is_taken_to_change_all_that_it_covers(attempt, admit):
    def outcome(*rules, **claims):
        return admit(under(attempt(compare=False, **COMMENTS), *rules, **claims))

    own = entry("note/1", apr=[])
    assert outcome(scopes=[own, entry("comment/11", apr=[])]) == "out_of_scope"
    assert outcome(scopes=[own, entry("comment/**", apr=[], a=["delete"])]) == FORBIDDEN
    assert outcome(scopes=[own, entry("comment/**", apr=[])], denials=None) == OK
    assert outcome(deny("comment/11")) == FORBIDDEN
    assert outcome(deny("note/2")) == OK
    assert outcome(rule("comment/11"), denials=None) == FORBIDDEN
    assert outcome(rule("comment/11")) == HELD
