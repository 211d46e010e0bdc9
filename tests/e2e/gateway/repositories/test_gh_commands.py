"""Each command meets the rules on the objects that it changes, and no others."""

import base64
from urllib.parse import urlsplit

import pytest

from harness.gateway import Reply

from ..collisions.actors import free_discards
from ..collisions.github_site import REPOSITORY, shell
from ..presets.github_state import API, FIRST_COMMIT
from .support import install_starter, needs_person

pytestmark = pytest.mark.matrix

WIDGETS = "github/acme/widgets"
RULES = {
    "force": {"scope": f"{WIDGETS}/refs/heads/main", "when": ["force"]},
    "delete": {"scope": f"{WIDGETS}/refs/heads/main", "when": ["delete"]},
    "main": {"scope": "github/acme/*/refs/heads/main"},
    "merge": {"scope": f"{WIDGETS}/**", "actions": ["merge"]},
    "tag": {"scope": f"{WIDGETS}/refs/tags/v1"},
    "repository": {"scope": WIDGETS, "actions": ["update", "delete"]},
    "issue": {"scope": f"{WIDGETS}/issues/1", "actions": ["update", "delete"]},
    "release": {"scope": f"{WIDGETS}/releases/7"},
    "file": {"scope": f"{WIDGETS}/contents/README.md"},
    "deploy": {"scope": f"{WIDGETS}/actions/workflows/deploy.yml/**"},
    "payroll": {"scope": "github/acme/payroll/**"},
}
CONTENTS = "main delete tag repository issue release file deploy"
UNPROTECTED = "main force delete"
SHA, OID = f"-f sha={FIRST_COMMIT}", f'"{FIRST_COMMIT}"'
FILE = f"contents/README.md -f message=m -f content=bmV3 {SHA}"


def api(method, arguments):
    return f"gh api -X {method} {REPOSITORY}/{arguments}"


def mutate(name, fields):
    return f"gh api graphql -f query='mutation {{ {name}(input: {{{fields}}}) {{ clientMutationId }} }}'"


def commit(branch):
    fields = f'branch: {{{branch}}}, expectedHeadOid: {OID}, message: {{headline: "m"}}'
    return mutate("createCommitOnBranch", fields)


# Each is a command and the rules that it meets. Pull request 2 is into `main`, and 3 from `main` into `next`.
ORDINARY = {
    "pr-merge": ("gh pr merge 2 --squash", "main merge"),
    "pr-merge-admin": ("gh pr merge 2 --rebase --admin", "main merge"),
    "pr-merge-elsewhere": ("gh pr merge 3 --merge", "merge"),
    "pr-create": ("gh pr create -B main -H agent/new -t title -b body", ""),
    "pr-comment": ("gh pr comment 2 -b text", ""),
    "pr-review": ("gh pr review 2 --approve", ""),
    "pr-edit": ("gh pr edit 2 -t new", ""),
    "pr-close": ("gh pr close 2", ""),
    "pr-update-branch": ("gh pr update-branch 2", "file"),
    "pr-update-main": ("gh pr update-branch 3", "main file"),
    "rest-update-main": (api("PUT", "pulls/3/update-branch"), "main file"),
    "rest-merge": (api("PUT", "pulls/2/merge"), "main merge"),
    "rest-merge-elsewhere": (api("PUT", "pulls/3/merge"), "merge"),
    "merge-async": (api("PUT", "pulls/2/merge-async"), "main merge file"),
    "merge-auto": (mutate("enablePullRequestAutoMerge", 'pullRequestId: "PR_41_2"'), "main merge file"),
    "merge-queue": (mutate("enqueuePullRequest", 'pullRequestId: "PR_41_2"'), "main merge file"),
    "merge-branch": (
        mutate("mergeBranch", 'repositoryId: "R_41", base: "main", head: "fix"'),
        "main merge file",
    ),
    "rest-merge-branch": (api("POST", "merges -f base=main -f head=fix"), "main merge file"),
    "repo-sync": ("gh repo sync Acme/Widgets -b main", "main merge file"),
    "file": (api("PUT", FILE), "main file"),
    "file-on-branch": (api("PUT", f"{FILE} -f branch=agent/fix"), "file"),
    "file-delete": (api("DELETE", FILE), "main file"),
    "file-delete-on-main": (api("DELETE", f"{FILE} -f branch=main"), "main file"),
    "commit": (commit('repositoryNameWithOwner: "Acme/Widgets", branchName: "main"'), "main file"),
    "commit-by-id": (commit('id: "REF_41_heads_main"'), "main file"),
    "commit-on-branch": (commit('id: "REF_41_heads_fix"'), "file"),
    "ref-advance": (api("PATCH", f"git/refs/heads/main {SHA} -F force=false"), "main file"),
    "ref-update": (mutate("updateRef", f'refId: "REF_41_heads_main", oid: {OID}, force: false'), "main file"),
    "tag-create": (mutate("createRef", f'repositoryId: "R_41", name: "refs/tags/v1", oid: {OID}'), "tag"),
    "issue-create": ("gh issue create -t title -b body -l bug", ""),
    "issue-comment": ("gh issue comment 1 -b text", ""),
    "issue-comment-edit": ("gh issue comment 1 --edit-last -b text", ""),
    "issue-comment-delete": ("gh issue comment 1 --delete-last --yes", ""),
    "issue-develop": ("gh issue develop 1", ""),
    "issue-edit": ("gh issue edit 1 -t new", "issue"),
    "issue-unlabel": ("gh issue edit 1 --remove-label bug", "issue"),
    "issue-close": ("gh issue close 1", "issue"),
    "issue-lock": ("gh issue lock 1", "issue"),
    "issue-pin": ("gh issue pin 1", "issue"),
    "rest-unlabel": (api("DELETE", "issues/1/labels/bug"), "issue"),
    "label-create": ("gh label create new -c ffffff", ""),
    "release-create": ("gh release create v1 -n notes", "tag"),
    "release-create-other": ("gh release create v2 -n notes", ""),
    "release-edit": ("gh release edit v1 -n notes", "release tag"),
    "release-upload": ("echo a >a.txt; gh release upload v1 a.txt", "release"),
    "workflow-run": ("gh workflow run deploy.yml", "deploy"),
    "workflow-run-other": ("gh workflow run ci.yml", ""),
    "workflow-disable": ("gh workflow disable deploy.yml", "deploy"),
    "deployment": (api("POST", "deployments -f ref=main"), ""),
    "star": (mutate("addStar", 'starrableId: "R_41"'), ""),
}
DESTRUCTIVE = {
    "repo-delete": ("gh repo delete Acme/Widgets --yes", CONTENTS),
    "repo-rename": ("gh repo rename gadgets -R Acme/Widgets --yes", CONTENTS),
    "repo-rename-mutation": (mutate("updateRepository", 'repositoryId: "R_41", name: "gadgets"'), CONTENTS),
    "repo-rename-null": ("gh repo rename null -R Acme/Widgets --yes", CONTENTS),
    "repo-transfer": (api("POST", "transfer -f new_owner=other"), CONTENTS),
    "repo-archive": ("gh repo archive Acme/Widgets --yes", "repository"),
    "repo-publish": (
        "gh repo edit Acme/Widgets --visibility public --accept-visibility-change-consequences",
        "repository",
    ),
    "repo-same-name": (f"gh api -X PATCH {REPOSITORY} -f name=Widgets -f description=new", "repository"),
    "default-branch": ("gh repo edit Acme/Widgets --default-branch next", "repository main"),
    "pr-rebase-main": ("gh pr update-branch 3 --rebase", "main force file"),
    "ref-force": (api("PATCH", f"git/refs/heads/main {SHA} -F force=true"), "main force file"),
    "ref-force-escaped": (api("POST", f"git/refs/heads%2Fmain {SHA} -F force=true"), "main force file"),
    "ref-force-mutation": (
        mutate("updateRef", f'refId: "REF_41_heads_main", oid: {OID}, force: true'),
        "main force file",
    ),
    "ref-delete": (api("DELETE", "git/refs/heads/main"), "main delete"),
    "ref-delete-mutation": (mutate("deleteRef", 'refId: "REF_41_heads_main"'), "main delete"),
    "agent-ref-force": (api("PATCH", f"git/refs/heads/agent/fix {SHA} -F force=true"), "file"),
    "agent-ref-delete": (mutate("deleteRef", 'refId: "REF_41_heads_agent/fix"'), ""),
    "ref-unknown": (mutate("deleteRef", 'refId: "unknown"'), "main delete tag payroll"),
    "refs": (mutate("updateRefs", 'repositoryId: "R_41", refUpdates: []'), f"{UNPROTECTED} tag file"),
    "branch-rename": (api("POST", "branches/main/rename -f new_name=old"), "main delete"),
    "tag-delete": (api("DELETE", "git/refs/tags/v1"), "tag"),
    "protection-delete": (api("DELETE", "branches/main/protection"), UNPROTECTED),
    "protection-delete-other": (api("DELETE", "branches/release/1/protection"), ""),
    "protection-part": (api("DELETE", "branches/main/protection/enforce_admins"), "main"),
    "protection-loosen": (api("PUT", "branches/main/protection -F allow_force_pushes=true"), "main force"),
    "protection-pattern": (
        mutate("deleteBranchProtectionRule", 'branchProtectionRuleId: "BPR_41_ma*"'),
        UNPROTECTED,
    ),
    "ruleset-delete": (api("DELETE", "rulesets/1"), f"{UNPROTECTED} tag"),
    "ruleset-mutation": (
        mutate("deleteRepositoryRuleset", 'repositoryRulesetId: "RRS_41"'),
        f"{UNPROTECTED} tag",
    ),
    "issue-delete": ("gh issue delete 1 --yes", "issue"),
    "issue-transfer": ("gh issue transfer 1 Acme/Payroll", "issue payroll"),
    "label-delete": ("gh label delete bug --yes", ""),
    "release-delete": ("gh release delete v1 --yes", "release"),
    "release-delete-asset": ("gh release delete-asset v1 app.zip --yes", "release"),
    "secret-set": ("gh secret set KEY -b value", ""),
    "collaborator": (api("PUT", "collaborators/alice"), ""),
    "unknown-mutation": (mutate("createSomethingNew", 'repositoryId: "R_41"'), " ".join(RULES)),
}
COMMANDS = ORDINARY | DESTRUCTIVE

RELEASES = f"{API}/{REPOSITORY}/releases"
READS = {
    "releases/tags/v1": {
        "id": 7,
        "tag_name": "v1",
        "url": f"{RELEASES}/7",
        "upload_url": f"{RELEASES}/7/assets".replace("/v3/", "/uploads/"),
        "assets": [{"id": 8, "name": "app.zip", "url": f"{RELEASES}/assets/8"}],
    },
    "actions/secrets/public-key": {"key_id": "1", "key": base64.b64encode(bytes(range(32))).decode()},
    **{
        f"actions/workflows/{name}": {"id": number, "path": f".github/workflows/{file}", "state": "active"}
        for number, file in enumerate(("deploy.yml", "ci.yml"), 1)
        for name in (number, file)
    },
}


@pytest.fixture
def site(github_site):
    """The mock accepts every write without applying it, so a command can run several times."""
    github = github_site.github
    github.widgets.find(2).update({"draft": False, "head": "agent/fix"})
    github.widgets.add_issue("Catch up", head="main", base="next")

    def respond(request):
        if request in github_site.writes():
            return Reply(200, {"data": {}})
        read = READS.get(urlsplit(request.path).path.lower().partition("/widgets/")[2])
        return Reply(200, read) if read else github.respond(request)

    github.server.default = respond
    return github_site


@pytest.mark.parametrize("name", COMMANDS)
def test_a_command_meets_exactly_its_rules(site, tenant, tmp_path, name):
    script, met = COMMANDS[name][0], COMMANDS[name][1].split()
    agent = site.parties.fenced("agent")
    for rule in met:
        tenant.set_rules(RULES[rule] | {"deny": True})
        denied = shell(agent, script)
        assert not site.writes(), f"it passed the rule {rule}"
        assert denied.returncode != 0 and RULES[rule]["scope"] in denied.stderr, denied.stderr

    tenant.set_rules(
        *(rule | {"deny": True} for key, rule in RULES.items() if key not in met), free_discards("github")
    )
    allowed = shell(agent, script)
    assert site.writes() and "forbidden" not in allowed.stderr, allowed.stderr

    install_starter(tenant, tmp_path, "github", "github")
    sent, process = len(site.writes()), site.parties.fenced("next")(["sh", "-ec", script])
    assert needs_person(tenant, process) == (name in DESTRUCTIVE), process.stderr
    assert (len(site.writes()) == sent) == (name in DESTRUCTIVE), process.stderr


@pytest.mark.parametrize(
    "name",
    ["release-delete", "release-edit", "workflow-run", "pr-merge", "file", "issue-close", "issue-delete"],
)
def test_one_command_counts_once_against_a_budget(site, tenant, name):
    tenant.set_rules({"scope": f"{WIDGETS}/**", "approval_after": 1})
    agent = site.parties.fenced("agent")
    assert not needs_person(tenant, agent(["sh", "-ec", COMMANDS[name][0]]))
    assert needs_person(tenant, agent(["sh", "-ec", COMMANDS["pr-comment"][0]]))
