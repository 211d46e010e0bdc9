"""The rules that each kind of push meets, and the approver's view of it."""

import re

import pytest

from harness.selection import in_ci

from ..collisions.actors import free_discards
from ..collisions.git_testbed import CLONE, Repository
from ..collisions.github_site import PULL, shell
from ..presets.github_stripe_support import approve, output, pending_approval
from .support import install_starter, needs_person, shown

MAIN = "code/acme/*/refs/heads/main"
RULES = {
    "main": {"scope": MAIN, "actions": ["push"]},
    "force": {"scope": MAIN, "when": ["force"]},
    "delete": {"scope": "code/*/*/refs/heads/*", "when": ["delete"]},
    "tags": {"scope": "code/acme/app/refs/tags/**", "when": ["force", "delete"]},
    "other": {"scope": "code/acme/other/**"},
}
ADD, REWRITE = "git change third", "git reset -q --hard HEAD~; git change other"
MERGE = f"{REWRITE}; git merge -q origin/main -m merged"
# Each is the local work, the arguments of `git push`, and the rules that it meets.
ORDINARY = {
    "fast-forward": (ADD, "main", "main"),
    "needless-force": (ADD, "--force main", "main"),
    "merge": (MERGE, "main", "main"),
    "known-commits": (f"{ADD}; git push origin main:agent/new", "main", "main"),
    "all": (f"{ADD}; git branch new", "--all", "main"),
    "new-branch": (ADD, "main:agent/new", ""),
    "new-tag": ("git tag -m v2 v2", "--tags", ""),
    "own-force": (f"{ADD}; git push origin main:agent/new; {REWRITE}", "+main:agent/new", ""),
    "own-delete": (f"{ADD}; git push origin main:agent/new", ":agent/new", ""),
    "merged-force": (REWRITE, "+main:agent/fix", ""),
    "merged-delete": ("true", ":agent/fix", ""),
}
DESTRUCTIVE = {
    "force": (REWRITE, "--force main", "main force"),
    "force-with-lease": (REWRITE, "--force-with-lease main", "main force"),
    "rewind": ("true", "+main~:main", "main force"),
    "orphan": ("git checkout -q --orphan new; git change root", "+new:main", "main force"),
    "second-ref": (REWRITE, "--atomic main:agent/new +main", "main force"),
    "force-topic": (REWRITE, "+main:topic", ""),
    "delete": ("true", "--delete topic", "delete"),
    "delete-main": ("true", ":main", "main delete"),
    "prune": ("true", "--prune 'refs/heads/*:refs/heads/*'", "delete"),
    "mirror": (f"{REWRITE}; git tag -d v1", "--mirror", "main force delete tags"),
    "tag-delete": ("true", ":v1", "tags"),
    "tag-move": (f"{ADD}; git tag -f -m v1 v1", "--force --tags", "tags"),
    "tag-advance": (f"git tag v2; git push origin v2; {ADD}; git tag -f v2", "--force v2", "tags"),
}
PUSHES = ORDINARY | DESTRUCTIVE
# The header of the diff, and the subjects of its commits.
VIEWS = {
    "force": ("refs/heads/main: FORCED, 1 dropped, 1 added", "-second +other"),
    "rewind": ("FORCED, 1 dropped, 0 added", "-second"),
    "orphan": ("FORCED, 2 dropped, 1 added", "-second -first +root"),
    "needless-force": ("fast-forward, 1 added", "+third"),
    "known-commits": ("fast-forward, 1 added", "+third"),
    "merge": ("fast-forward, 2 added", "+merged +other"),
    "new-branch": ("new ref, 1 added", "+third"),
    "delete": ("refs/heads/topic: DELETED", ""),
}


@pytest.fixture
def repository(request):
    repository = Repository(request)
    repository.inspect("branch", "agent/fix")
    unmerged = repository.inspect("commit-tree", "-p", "main", "-m", "unmerged", "main^{tree}")
    repository.inspect("branch", "--force", "topic", unmerged)
    repository.inspect("config", "receive.denyDeleteCurrent", "ignore")
    return repository


def prepare(repository, name):
    """Do the local work, and return the command that pushes it."""
    work, arguments, _ = PUSHES[name]
    repository.agent.run(f"{CLONE}; cd work; {work}")
    return f"git -C work push origin {arguments}"


@pytest.mark.matrix
@pytest.mark.parametrize("name", PUSHES)
def test_a_push_meets_exactly_its_rules(repository, tenant, name):
    push, met = prepare(repository, name), PUSHES[name][2].split()
    refs = repository.inspect("show-ref")
    for rule in met:
        tenant.set_rules(RULES[rule] | {"deny": True})
        errors = repository.agent.attempt(push).stderr
        assert re.search(rf"remote rejected.*forbidden.*{re.escape(RULES[rule]['scope'])}", errors), errors
        assert repository.inspect("show-ref") == refs
    tenant.set_rules(
        *(rule | {"deny": True} for key, rule in RULES.items() if key not in met), free_discards("code")
    )
    repository.agent.run(push)
    assert repository.inspect("show-ref") != refs


@pytest.mark.matrix
@pytest.mark.parametrize("name", PUSHES)
def test_the_starter_policy_holds_only_destructive_pushes(repository, tenant, tmp_path, name):
    install_starter(tenant, tmp_path, "git", "code")
    push = prepare(repository, name)
    refs = repository.inspect("show-ref")
    assert needs_person(tenant, repository.agent.start(push)) == (name in DESTRUCTIVE)
    assert (repository.inspect("show-ref") == refs) == (name in DESTRUCTIVE)


@pytest.mark.parametrize("name", in_ci(VIEWS, "force"))
def test_the_view_lists_the_commits_added_and_dropped(repository, tenant, name):
    command, (header, commits) = prepare(repository, name), VIEWS[name]
    tenant.set_rules({"scope": "code/**", "approval": "per_operation"})
    push = repository.agent.start(command)
    view = shown(tenant, push)
    assert header in view and ("Forced push" in view) == ("FORCED" in header), view
    listed = re.findall(r"diff: ([+-])[0-9a-f]{7,} (\w+)", view)
    assert sorted(map("".join, listed)) == sorted(commits.split()), view
    approve(tenant, pending_approval(tenant, push))
    output(push)


@pytest.mark.matrix
def test_a_ref_rule_of_the_api_holds_a_push(repository, tenant):
    api = f'[upstreams.github]\npreset = "github"\nurl = "{repository.server.url}"\nhosts = ["api.test"]'
    repository.upstream = api + repository.upstream
    tenant.set_rules(
        {"scope": "github/acme/app/refs/heads/main", "when": ["force"], "deny": True},
        {"scope": "github/**", "deny": True},
    )
    assert "forbidden" in repository.agent.attempt(prepare(repository, "force")).stderr
    repository.agent.run(f"cd work; git reset --hard origin/main; {ADD}; git push origin main")


@pytest.mark.parametrize("filters", in_ci(["true", "false"], "true"))
def test_a_file_rule_of_the_api_holds_only_a_push_that_changes_the_file(repository, tenant, filters):
    api = f'[upstreams.github]\npreset = "github"\nurl = "{repository.server.url}"\nhosts = ["api.test"]'
    repository.upstream = api + repository.upstream
    repository.inspect("config", "uploadpack.allowFilter", filters)
    # A directory with many files reaches the gateway as a delta.
    repository.direct().run(f"""
        {CLONE}; cd work; mkdir ci; for name in deploy $(seq 40); do echo $name >ci/$name; done
        git add ci; git commit -qm ci; git push -q $URL main""")
    tenant.set_rules({"scope": "github/acme/*/contents/ci/deploy", "deny": True})

    repository.agent.run(f"{CLONE}; cd work; git change ci/other; git push origin main main:agent/new")
    refs = repository.inspect("show-ref")
    for work, branch in [("echo new >ci/deploy", "main"), ("git mv ci moved", "agent/other")]:
        commit = f"cd work; git reset -q --hard origin/main; {work}; git commit -qam change; {ADD}"
        errors = repository.agent.attempt(f"{commit}; git push origin main:{branch}").stderr
        assert "forbidden" in errors and repository.inspect("show-ref") == refs, errors


def test_a_rule_for_pushes_holds_a_merge_through_the_api(github_site, tenant):
    url = github_site.github.server.url
    github_site.parties.config += f'[upstreams.code]\npreset = "git"\nurl = "{url}"\nhosts = ["git.test"]'
    tenant.set_rules(RULES["main"] | {"deny": True})
    agent = github_site.parties.fenced("agent")
    assert "forbidden" in shell(agent, f"gh api -X PUT {PULL}/merge").stderr
    assert not github_site.writes()
    assert shell(agent, "gh pr comment 2 -b text").returncode == 0
