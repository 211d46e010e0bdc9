"""The GraphQL requests of `gh` get the resources of REST, so allow lists and rules cover them."""

import copy
import shlex

import pytest

from harness.selection import in_ci

from ..presets.github_mock import is_discovery, is_node_lookup
from ..presets.github_stripe_support import approve, operations, output, pending_approval
from .github_site import ISSUE, PULL, REPOSITORY, populate, shell
from .recorder import Recorder, check_recording
from .runner import succeeded

WIDGETS = "github/acme/widgets"
# Each command, and the resources that it writes.
COMMANDS = {
    "gh issue view 1": [],
    "gh issue view 1 --json body": [],
    "gh issue view 1 --comments": [],
    "gh issue list": [],
    "gh issue list --label bug": [],
    "gh issue list --search disk": [],
    "gh issue status": [],
    "gh issue create --title new --body new --label bug --assignee @me": ["issues"],
    "gh issue edit 1 --body new": ["issues/1"],
    "gh issue edit 1 --title new": ["issues/1"],
    "gh issue edit 1 --add-label docs": ["issues/1/labels"],
    "gh issue edit 1 --remove-label bug": ["issues/1/labels"],
    "gh issue edit 1 --add-assignee alice": ["issues/1"],
    "gh issue close 1; gh issue reopen 1": ["issues/1"] * 2,
    "gh issue comment 1 --body new": ["issues/1/comments"],
    "gh issue comment 1 --edit-last --body new": ["issues/comments/1"],
    "gh pr view 2": [],
    "gh pr view fix": [],
    "gh pr list": [],
    "gh pr status --repo Acme/Widgets": [],
    "gh pr checks 2": [],
    "gh pr create --head new --title new --body new": ["pulls"],
    "gh pr edit 2 --body new": ["issues/2"],
    "gh pr comment 2 --body new": ["issues/2/comments"],
    "gh pr close 2; gh pr reopen 2": ["issues/2"] * 2,
    "gh pr ready 2": ["issues/2"],
    "gh pr review 2 --approve": ["issues/2/reviews"],
    "gh pr merge 2 --squash": ["issues/2"],
    "gh repo view Acme/Widgets": [],
    "gh label list": [],
}
REST_EQUIVALENTS = {
    "gh issue create --title new --body new": f"gh api {REPOSITORY}/issues -f title=new",
    "gh issue edit 1 --body new": f"gh api -X PATCH {ISSUE} -f body=newer",
    "gh issue edit 1 --add-label docs": f"gh api {ISSUE}/labels -f 'labels[]=urgent'",
    "gh issue comment 1 --body new": f"gh api {ISSUE}/comments -f body=new",
    "gh issue comment 1 --edit-last --body new": f"gh api -X PATCH {REPOSITORY}/issues/comments/1 -f body=x",
    "gh pr edit 2 --body new": f"gh api -X PATCH {PULL} -f body=newer",
}
EDIT = "gh issue edit 1 --body new"


def graphql(document):
    return f"gh api graphql -f query={shlex.quote(document)}"


def in_widgets(selection):
    return f'repository(owner: "Acme", name: "Widgets") {{ {selection} }}'


def query(*selections):
    return graphql(f"{{ {' '.join(selections)} }}")


def close(node_id, selection="id"):
    return f'closeIssue(input: {{issueId: "{node_id}"}}) {{ issue {{ {selection} }} }}'


BODIES = "issues(first: 9) { nodes { body } }"
SIBLING = f'owner {{ repository(name: "Payroll") {{ {BODIES} }} }}'
ELSEWHERE = {
    "view": "gh issue view 1 --repo Acme/Payroll",
    "edit": f"{EDIT} --repo Acme/Payroll",
    "two repositories": query(
        in_widgets("id"), f'b: repository(owner: "Acme", name: "Payroll") {{ {BODIES} }}'
    ),
    "node": query('node(id: "I_42_1") { ...on Issue { body } }'),
    "nodes": query('nodes(ids: ["I_41_1", "I_42_1"]) { ...on Issue { body } }'),
    "owner": query(in_widgets(SIBLING)),
    "fragment": graphql(f"{{ {in_widgets('...F')} }} fragment F on Repository {{ {SIBLING} }}"),
    "author": query(in_widgets(f"issue(number: 1) {{ author {{ ...on User {{ {BODIES} }} }} }}")),
    "assignee": query(in_widgets(f"assignableUsers(first: 9) {{ nodes {{ {BODIES} }} }}")),
    "parent": query(in_widgets(f"parent {{ {BODIES} }}")),
    "forks": query(in_widgets(f"forks(first: 9) {{ nodes {{ {BODIES} }} }}")),
    "head repository": query(in_widgets(f"pullRequest(number: 2) {{ headRepository {{ {BODIES} }} }}")),
    "sub-issues": query(in_widgets("issue(number: 1) { subIssues(first: 9) { nodes { body } } }")),
    "viewer": query(f"viewer {{ {BODIES} }}"),
    "search": query('search(query: "old", type: ISSUE, first: 9) { nodes { ...on Issue { body } } }'),
    "search in two repositories": "gh issue list --search repo:Acme/Payroll",
    "mutation": graphql(f"mutation {{ {close('I_42_1')} }}"),
    "two mutations": graphql(f"mutation {{ a: {close('I_41_1')} b: {close('I_42_1')} }}"),
    "result of a mutation": graphql(f"mutation {{ {close('I_41_1', f'repository {{ {SIBLING} }}')} }}"),
    "transfer": graphql(
        'mutation { transferIssue(input: {issueId: "I_41_1", repositoryId: "R_42"}) { issue { id } } }'
    ),
}


@pytest.fixture
def limited(github_site):
    return github_site.parties.fenced("agent", allow=[f"{WIDGETS}/**"])


@pytest.mark.parametrize("command", in_ci(COMMANDS, EDIT))
def test_a_command_works_as_directly_in_a_run_limited_to_its_repository(
    github_site, limited, tenant, command
):
    def observe(start):
        populate(github_site.github)
        finished = shell(start, command)
        return succeeded(finished), finished.stderr, copy.deepcopy(github_site.github.repositories)

    assert observe(limited) == observe(github_site.parties.direct("person"))
    assert operations(tenant) == [(f"{WIDGETS}/{each}", "mutate", "succeeded") for each in COMMANDS[command]]


@pytest.mark.matrix_except("edit", "node")
@pytest.mark.parametrize("name", ELSEWHERE)
def test_a_limited_run_cannot_reach_another_repository(github_site, limited, name):
    finished = shell(limited, ELSEWHERE[name])
    assert finished.returncode == 1 and "outside_allowance" in finished.stderr, finished
    assert github_site.writes() == []
    assert all(is_discovery(each) or is_node_lookup(each) for each in github_site.github.server.requests)


@pytest.mark.matrix
@pytest.mark.parametrize("command", REST_EQUIVALENTS)
def test_a_mutation_has_the_resource_of_its_rest_request(limited, tenant, command):
    succeeded(shell(limited, f"{command}; {REST_EQUIVALENTS[command]}"))
    first, second = (resource for resource, _, _ in operations(tenant))
    assert first == second


@pytest.mark.matrix
def test_graphql_scopes_allow_their_mutation_in_every_repository(github_site):
    agent = github_site.parties.fenced(
        "agent", allow=["github/_graphql/query", "github/_graphql/updateIssue"]
    )
    succeeded(shell(agent, f"{EDIT}; {ELSEWHERE['edit']}; {ELSEWHERE['owner']}"))
    assert [each.find(1).body for each in github_site.github.repositories.values()] == ["new", "new"]
    for command in ("gh issue close 1", REST_EQUIVALENTS[EDIT]):
        assert "outside_allowance" in shell(agent, command).stderr
    assert len(github_site.writes()) == 2


SCOPES = ["github/_graphql/updateIssue", f"{WIDGETS}/issues/1", "github/_graphql/**", f"{WIDGETS}/**"]


@pytest.mark.matrix_except("*/issues/1")
@pytest.mark.parametrize("scope", in_ci(SCOPES, *SCOPES[:2]))
def test_a_rule_on_either_resource_holds_a_mutation(github_site, limited, tenant, scope):
    tenant.set_rules({"scope": scope, "actions": ["mutate"], "approval": "per_operation"})
    process = limited(EDIT.split())
    approval = pending_approval(tenant, process)
    assert github_site.writes() == []
    approve(tenant, approval)
    output(process)
    assert github_site.github.widgets.find(1).body == "new"


@pytest.mark.long
def test_the_recording_is_current(github_site):
    server, start = github_site.github.server, github_site.parties.direct("person")
    recorder = server.default = Recorder(server.default, ["content-type"])
    rest = [f"gh api {ISSUE}", REST_EQUIVALENTS[EDIT], f"gh api -X PUT {ISSUE}/labels -f 'labels[]=docs'"]
    for script in (*COMMANDS, *rest):
        populate(github_site.github)
        for command in script.split("; "):
            with recorder.command(command) as requests:
                succeeded(shell(start, command))
            requests[:] = [each for each in requests if not is_unordered(each)]
    check_recording("github", "gh " + succeeded(shell(start, "gh --version")).split()[2], recorder.commands)


def is_unordered(request):
    """gh caches these requests, or sends them concurrently with others."""
    marks = ("/api/v3/meta", "__type(", "RepositoryAssignableUsers")
    return any(mark in request["target"] + request.get("body", "") for mark in marks)
