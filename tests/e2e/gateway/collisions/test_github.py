"""Collisions of `gh` commands, against the GitHub mock."""

from collections.abc import Callable
from dataclasses import dataclass, replace

import pytest

from ..presets.github_state import Repository
from .github_site import ISSUE, PULL, REPOSITORY, shell
from .rows import NOT_PROTECTED, REJECTED, SAFE, Case, Row, cases
from .runner import RIVAL, named_command, succeeded

TITLE = "GitHub"
INTRODUCTION = """
    The client is `gh`. The upstream is a mock that is held to GitHub's OpenAPI document and GraphQL schema.
    The gateway cannot pin these writes, so an outside change within one round trip of its check is lost.
"""


class Agents:
    def __init__(self, site, case):
        self.agent, self.rival = site.parties.pair(case)
        self.repository, self.writes_sent = site.github.widgets, site.writes

    def read_again(self, rejection):
        succeeded(shell(self.agent, named_command(rejection, "gh")))


@dataclass(frozen=True)
class Step:
    """A cell of the table, its script, and for a write a test of its effect."""

    text: str
    script: str
    has_effect: Callable[[Repository], bool] | None = None


def row(first, meanwhile, then, **results):
    return Row(
        first.text,
        meanwhile.text,
        then.text,
        prepare=lambda agents: succeeded(shell(agents.agent, first.script)),
        interfere=lambda agents: succeeded(shell(agents.rival, meanwhile.script)),
        write=lambda agents: shell(agents.agent, then.script),
        survived=lambda agents: meanwhile.has_effect(agents.repository),
        landed=lambda agents: then.has_effect(agents.repository),
        **results,
    )


def safe(first, meanwhile, then):
    return row(first, meanwhile, then, direct=SAFE, run=SAFE, outside=SAFE)


def gh(arguments, has_effect=None):
    """The cell shows the subcommand and its options, without their values."""
    noun, verb, *rest = arguments.split()
    shown = " ".join(["gh", noun, verb, *(word for word in rest if word.startswith("--"))])
    return Step(f"`{shown}`", f"gh {arguments}", has_effect)


def has(number, field, value):
    return lambda repository: value in getattr(repository.find(number), field)


def commented(body):
    return lambda repository: any(comment["body"] == body for comment in repository.comments)


def created(title):
    return lambda repository: any(issue.title == title for issue in repository.issues)


def put_file(text, content, sha):
    script = f"gh api -X PUT {FILE} -f message=edit -f content=$(printf {content} | base64) -f sha=$({sha})"
    return Step(text, script, lambda repository: repository.files["README.md"] == content.encode())


def force_branch(text, sha):
    script = f"gh api -X PATCH {REPOSITORY}/git/refs/heads/fix -f sha={sha} -F force=true"
    return Step(text, script, lambda repository: repository.refs["heads/fix"] == sha)


FILE, COMMENT = f"{REPOSITORY}/contents/README.md", f"{REPOSITORY}/issues/comments/1"
GET = Step("Reads an issue with `gh api`", f"gh api {ISSUE}")
VIEW, VIEW_PULL = gh("issue view 1"), gh("pr view 2")

THEIR_BODY = Step("Changes the body", "gh issue edit 1 --body theirs", has(1, "body", "theirs"))
THEIR_TITLE = Step("Changes the title", f"gh api -X PATCH {ISSUE} -f title=theirs", has(1, "title", "theirs"))
THEIR_LABEL = Step("Adds a label", "gh issue edit 1 --add-label urgent", has(1, "labels", "urgent"))
THEIR_COMMENT = Step("Comments", "gh issue comment 1 --body theirs", commented("theirs"))
THEIR_COMMENT_EDIT = Step(
    "Edits the comment", f"gh api -X PATCH {COMMENT} -f body=theirs", commented("theirs")
)
THEIR_CLOSE = Step("Closes the issue", "gh issue close 1", has(1, "state", "closed"))
THEIR_ASSIGNEE = Step(
    "Adds an assignee", "gh issue edit 1 --add-assignee alice", has(1, "assignees", "alice")
)
THEIR_PULL_BODY = Step("Changes the body", "gh pr edit 2 --body theirs", has(2, "body", "theirs"))

EDIT_BODY = gh("issue edit 1 --body mine", has(1, "body", "mine"))
ADD_LABEL = gh("issue edit 1 --add-label docs", has(1, "labels", "docs"))
PATCH_BODY = Step("Patches the body", f"gh api -X PATCH {ISSUE} -f body=mine", has(1, "body", "mine"))
PUT_LABELS = Step(
    "Puts the labels",
    f"gh api -X PUT {ISSUE}/labels -f 'labels[]=bug' -f 'labels[]=docs'",
    has(1, "labels", "docs"),
)
ONLY_RUNS = {
    "outside": NOT_PROTECTED,
    "note": "The gateway reads only issues and pull requests, so it misses outside changes of other objects.",
}


def put_all_labels(agents):
    return shell(agents.agent, f"{PUT_LABELS.script} -f 'labels[]=urgent'")


ROWS = [
    row(VIEW, THEIR_BODY, EDIT_BODY, in_ci=[Case.RUN]),
    row(gh("issue view 1 --json body"), THEIR_BODY, EDIT_BODY),
    row(VIEW, THEIR_TITLE, gh("issue edit 1 --title mine", has(1, "title", "mine"))),
    row(VIEW, THEIR_LABEL, PUT_LABELS, redo=put_all_labels),
    row(VIEW, THEIR_CLOSE, gh("issue reopen 1", has(1, "state", "open"))),
    row(GET, THEIR_BODY, EDIT_BODY),
    row(GET, THEIR_BODY, PATCH_BODY),
    row(GET, THEIR_LABEL, PUT_LABELS, redo=put_all_labels),
    row(gh("issue edit 1 --body draft"), THEIR_BODY, EDIT_BODY),
    row(
        gh("issue list --json number,body"),
        THEIR_BODY,
        EDIT_BODY,
        outside=NOT_PROTECTED,
        note="A listing records no content to compare. View the issue before editing it.",
    ),
    row(
        gh("issue create --title new --body draft"),
        Step("Changes the body", "gh issue edit 3 --body theirs", has(3, "body", "theirs")),
        gh("issue edit 3 --body mine", has(3, "body", "mine")),
    ),
    safe(GET, THEIR_TITLE, PATCH_BODY),
    safe(VIEW, THEIR_LABEL, EDIT_BODY),
    safe(VIEW, THEIR_COMMENT, EDIT_BODY),
    safe(VIEW, THEIR_LABEL, ADD_LABEL),
    safe(VIEW, THEIR_LABEL, gh("issue edit 1 --remove-label bug", lambda it: "bug" not in it.find(1).labels)),
    safe(
        VIEW,
        THEIR_TITLE,
        gh(
            "issue edit 1 --body mine --add-label docs --remove-label bug",
            lambda it: (it.find(1).body, it.find(1).labels) == ("mine", ["docs"]),
        ),
    ),
    safe(VIEW, THEIR_ASSIGNEE, gh("issue edit 1 --add-assignee agent", has(1, "assignees", "agent"))),
    safe(VIEW, THEIR_BODY, gh("issue close 1", has(1, "state", "closed"))),
    safe(VIEW, THEIR_COMMENT, gh("issue comment 1 --body mine", commented("mine"))),
    safe(
        gh("issue list"),
        Step("Creates an issue", "gh issue create --title theirs --body text", created("theirs")),
        gh("issue create --title mine --body text", created("mine")),
    ),
    row(VIEW_PULL, THEIR_PULL_BODY, gh("pr edit 2 --body mine", has(2, "body", "mine"))),
    row(
        Step("`gh pr view BRANCH`", "gh pr view fix"),
        THEIR_PULL_BODY,
        gh("pr edit fix --body mine", has(2, "body", "mine")),
    ),
    row(
        Step("Reads a pull request with `gh api`", f"gh api {PULL}"),
        THEIR_PULL_BODY,
        Step("Patches the body", f"gh api -X PATCH {PULL} -f body=mine", has(2, "body", "mine")),
    ),
    safe(VIEW_PULL, THEIR_PULL_BODY, gh("pr ready 2", lambda it: not it.find(2).draft)),
    safe(VIEW_PULL, THEIR_PULL_BODY, gh("pr review 2 --approve", has(2, "reviews", "APPROVE"))),
    safe(VIEW_PULL, THEIR_PULL_BODY, gh("pr close 2", has(2, "state", "closed"))),
    safe(VIEW_PULL, THEIR_PULL_BODY, gh("pr merge 2 --squash", lambda it: it.merged == [2])),
    safe(
        gh("pr list"),
        Step("Creates a pull request", "gh pr create -H theirs -t theirs -b text", created("theirs")),
        gh("pr create -H mine -t mine -b text --label docs", created("mine")),
    ),
    row(
        Step("Reads a file with `gh api`", f"gh api {FILE} --jq .sha >sha"),
        put_file("Changes the file", "theirs", f"gh api {FILE} --jq .sha"),
        put_file("Puts the file with its `sha`", "mine", "cat sha"),
        direct=REJECTED,
    ),
    row(
        Step("Reads a comment with `gh api`", f"gh api {COMMENT}"),
        THEIR_COMMENT_EDIT,
        Step("Patches the comment", f"gh api -X PATCH {COMMENT} -f body=mine", commented("mine")),
        **ONLY_RUNS,
    ),
    row(
        gh("issue view 1 --comments"),
        THEIR_COMMENT_EDIT,
        gh("issue comment 1 --edit-last --body mine", commented("mine")),
        **ONLY_RUNS,
    ),
    row(
        Step("Reads a branch with `gh api`", f"gh api {REPOSITORY}/git/ref/heads/fix"),
        force_branch("Moves the branch", "b" * 40),
        force_branch("Patches the branch with `force`", "c" * 40),
        **ONLY_RUNS,
    ),
    row(
        VIEW,
        THEIR_BODY,
        replace(
            EDIT_BODY,
            text="Repeats a rejected `gh issue edit --body`",
            script=f"{EDIT_BODY.script} || {EDIT_BODY.script}",
        ),
        run=NOT_PROTECTED,
        outside=NOT_PROTECTED,
        note="`gh issue edit` queries the title and body by itself. After a rejection, that is a read.",
    ),
]


@pytest.mark.parametrize(("row", "case"), cases(ROWS))
def test_collision(row, case, github_site, check_recorded):
    check_recorded(row, case, Agents(github_site, case))


def collide(site, case, read, *changes):
    agents = Agents(site, case)
    succeeded(shell(agents.agent, read.script))
    succeeded(shell(agents.rival, "\n".join(change.script for change in changes)))
    return agents


@pytest.mark.matrix
def test_a_query_clears_a_rejection_only_if_it_selects_the_changed_field(github_site):
    agents = collide(github_site, Case.OUTSIDE, VIEW, THEIR_BODY)
    rejection = shell(agents.agent, PATCH_BODY.script).stderr
    assert "stale_version" in rejection and "body" in rejection
    assert "stale_version" in shell(agents.agent, f"gh issue view 1 --json title; {PATCH_BODY.script}").stderr
    succeeded(shell(agents.agent, f"{VIEW.script}; {PATCH_BODY.script}"))


@pytest.mark.matrix
@pytest.mark.parametrize("case", [Case.RUN, Case.OUTSIDE])
@pytest.mark.parametrize("read", [GET, VIEW], ids=["rest", "graphql"])
@pytest.mark.parametrize(
    ("theirs", "stale"), [(THEIR_BODY, EDIT_BODY), (THEIR_LABEL, PUT_LABELS)], ids=["body", "labels"]
)
def test_a_safe_write_does_not_hide_an_unseen_change(github_site, case, read, theirs, stale):
    agents = collide(github_site, case, read, theirs)
    succeeded(shell(agents.agent, f"gh issue edit 1 --title mine; {ADD_LABEL.script}"))
    assert "stale_version" in shell(agents.agent, stale.script).stderr
    assert theirs.has_effect(agents.repository)


@pytest.mark.matrix
@pytest.mark.parametrize("read", [GET, VIEW], ids=["rest", "graphql"])
def test_a_run_does_not_conflict_with_its_own_writes(github_site, read):
    script = f"""
        {read.script}
        gh issue edit 1 --body draft --add-label urgent --remove-label bug
        {PUT_LABELS.script}
        {PATCH_BODY.script}
        gh issue edit 1 --body draft
        gh issue close 1; gh issue reopen 1; gh issue close 1
    """
    succeeded(shell(github_site.parties.fenced("agent"), script))
    issue = github_site.github.widgets.find(1)
    assert (issue.body, issue.labels, issue.state) == ("draft", ["bug", "docs"], "closed")


@pytest.mark.matrix
def test_with_warn_an_edit_after_a_query_is_sent_with_a_warning(github_site):
    github_site.parties.config = github_site.parties.config.replace('"reject"', '"warn"')
    agents = collide(github_site, Case.RUN, VIEW, THEIR_BODY)
    finished = shell(agents.agent, EDIT_BODY.script)
    succeeded(finished)
    assert "ringfence: warning" in finished.stderr and RIVAL in finished.stderr
    assert EDIT_BODY.has_effect(agents.repository)


@pytest.mark.matrix
def test_a_change_of_the_assignees_is_stale_after_a_read(github_site):
    agents = collide(github_site, Case.RUN, GET, THEIR_ASSIGNEE)
    assert "stale_version" in shell(agents.agent, f"gh api -X PATCH {ISSUE} -f 'assignees[]=agent'").stderr
    assert THEIR_ASSIGNEE.has_effect(agents.repository)


@pytest.mark.matrix
@pytest.mark.parametrize("limited", ["agent", RIVAL])
def test_a_run_with_only_graphql_scopes_takes_part_in_the_check(github_site, limited):
    agent, rival = (
        github_site.parties.fenced(
            name, allow=["github/_graphql/**" if name == limited else "github/acme/**"]
        )
        for name in ("agent", RIVAL)
    )
    succeeded(shell(agent, VIEW.script))
    succeeded(shell(rival, THEIR_BODY.script))
    assert "stale_version" in shell(agent, EDIT_BODY.script).stderr
