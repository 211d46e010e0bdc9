"""The approver's view of a GitHub write, and the state to which an approval is bound."""

import json

import pytest

from harness.selection import in_ci

from ..collisions.github_site import PULL, REPOSITORY, shell
from ..presets.github_stripe_support import approve, output, pending_approval
from .support import shown

MAIN = {"scope": "github/acme/*/refs/heads/main"}
HELD = {"approval": "per_operation"}
MERGES = {"graphql": "gh pr merge 2 --squash", "rest": f"gh api -X PUT {PULL}/merge"}
CHANGES = {
    "head": lambda repository: repository.refs.update({"heads/fix": "b" * 40}),
    "base": lambda repository: repository.find(2).update({"base": "release"}),
}


@pytest.fixture
def widgets(github_site):
    github_site.github.widgets.find(2).update({"draft": False, "title": "Fix the login"})
    return github_site.github.widgets


@pytest.fixture
def start(github_site):
    agent = github_site.parties.fenced("fix-login")
    return lambda script: agent(["sh", "-ec", script])


@pytest.mark.matrix
@pytest.mark.parametrize("api", MERGES)
def test_a_merge_shows_its_branches_and_survives_a_comment(widgets, start, tenant, api):
    tenant.set_rules(MAIN | HELD)
    merge = start(MERGES[api])
    view = shown(tenant, merge)
    for part in ("fix-login", "Merge pull request 2", 'into "main"', '"Fix the login", from "fix" at aaaa'):
        assert part in view, view
    widgets.comments.append({"issue": 2, "body": "Looks good"})
    approve(tenant, pending_approval(tenant, merge))
    output(merge)
    assert widgets.merged == [2]


@pytest.mark.parametrize("api", in_ci(MERGES, "graphql"))
@pytest.mark.parametrize("change", in_ci(CHANGES, "head"))
def test_a_changed_pull_request_needs_a_new_approval(widgets, start, tenant, api, change):
    tenant.set_rules({"scope": "github/acme/widgets/refs/heads/*"} | HELD)
    merge = start(MERGES[api])
    approval = pending_approval(tenant, merge)
    CHANGES[change](widgets)
    approve(tenant, approval)
    assert merge.wait() != 0 and "stale_version" in merge.stderr, merge.stderr
    assert widgets.merged == []

    merge = start(MERGES[api])
    assert {"head": "at bbbb", "base": 'into "release"'}[change] in shown(tenant, merge)
    approve(tenant, pending_approval(tenant, merge))
    output(merge)
    assert widgets.merged == [2]


@pytest.mark.matrix_except("graphql")
@pytest.mark.parametrize("api", MERGES)
def test_a_rule_on_a_file_applies_to_the_merge_that_changes_it(github_site, widgets, start, tenant, api):
    tenant.set_rules({"scope": "github/acme/*/contents/CODEOWNERS", "deny": True})
    others = [{"filename": f"src/{number}.py", "status": "modified"} for number in range(100)]
    renamed = {"filename": "OWNERS", "previous_filename": "CODEOWNERS", "status": "renamed"}
    widgets.find(2).changed_files = [*others, renamed]
    denied = start(MERGES[api])
    assert denied.wait() != 0 and "CODEOWNERS" in denied.stderr and widgets.merged == []

    widgets.find(2).changed_files = others
    output(start(MERGES[api]))
    assert widgets.merged == [2]

    # GitHub rejects the merge if a push has come after the listing of its files.
    sent = json.loads(github_site.writes()[-1].body)
    head = sent["sha"] if api == "rest" else sent["variables"]["input"]["expectedHeadOid"]
    assert head == widgets.head_commit(2)


@pytest.mark.matrix
def test_a_rule_on_a_file_applies_to_any_move_of_a_branch(widgets, start, tenant):
    move = f"gh api -X PATCH {REPOSITORY}/git/refs/heads/main -f sha={'b' * 40}"
    tenant.set_rules({"scope": "github/acme/*/contents/CODEOWNERS", "deny": True})
    denied = start(move)
    assert denied.wait() != 0 and "CODEOWNERS" in denied.stderr

    tenant.set_rules({"scope": "github/acme/other/contents/CODEOWNERS", "deny": True})
    output(start(move))
    assert widgets.refs["heads/main"] == "b" * 40


@pytest.mark.matrix
@pytest.mark.parametrize("kind", ["file", "issue", "rest-issue"])
def test_an_edit_shows_its_diff(widgets, start, tenant, kind):
    tenant.set_rules({"scope": "github/**"} | HELD)
    sha = widgets.file("README.md")["sha"]
    scripts = {
        "file": f"gh api -X PUT {REPOSITORY}/contents/README.md -f message=m -f content=bmV3 -f sha={sha}",
        "issue": "gh issue edit 1 -t new",
        "rest-issue": f"gh api -X PATCH {REPOSITORY}/issues/1 -f title=new",
    }
    edit = start(scripts[kind])
    lines = [line.removeprefix("diff: ") for line in shown(tenant, edit).splitlines()]
    for sign, text in (("-", "old"), ("+", "new")):
        assert any(line.startswith(sign) and text in line for line in lines), lines
    approve(tenant, pending_approval(tenant, edit))
    output(edit)


def test_graphql_scopes_authorize_and_match_but_do_not_bypass_a_rule(github_site, widgets, tenant):
    own = "github/_graphql/mergePullRequest"
    agent = github_site.parties.fenced("agent", allow=["github/_graphql/query", own])
    for rule in (MAIN, {"scope": own, "actions": ["mutate"]}):
        tenant.set_rules(rule | {"deny": True})
        assert "forbidden" in shell(agent, MERGES["graphql"]).stderr
    assert widgets.merged == []
    tenant.set_rules({"scope": "github/_graphql/deleteRef", "deny": True})
    assert shell(agent, MERGES["graphql"]).returncode == 0
    assert widgets.merged == [2]


@pytest.mark.matrix
def test_a_forced_update_is_bound_to_the_commit_that_it_showed(widgets, start, tenant):
    tenant.set_rules(MAIN | HELD | {"when": ["force"]})
    update = start(f"gh api -X PATCH {REPOSITORY}/git/refs/heads/main -f sha={'b' * 40} -F force=true")
    assert "a" * 10 in shown(tenant, update)
    widgets.refs["heads/main"] = "c" * 40
    approve(tenant, pending_approval(tenant, update))
    assert update.wait() != 0 and "stale_version" in update.stderr, update.stderr
    assert widgets.refs["heads/main"] == "c" * 40
