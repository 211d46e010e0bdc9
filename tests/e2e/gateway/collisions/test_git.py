"""The collision table's rows for git."""

import pytest

from .actors import agent_attempts, agent_runs
from .git_testbed import CLONE, Repository
from .rows import NOT_PROTECTED, REJECTED, SAFE, Case, Row, cases
from .runner import check

TITLE = "git"
INTRODUCTION = """
    git uses `git http-backend`, with protocol versions 2 and 0. The agent has made a commit in its clone."""


def contains(ref, subject):
    return lambda repository: subject in repository.history(ref)


def is_missing(ref):
    return lambda repository: not repository.history(ref)


def pushes(meanwhile, refspec, survived):
    return {
        "meanwhile": meanwhile,
        "interfere": lambda repository: repository.rival_pushes(refspec),
        "survived": survived,
    }


def then(command, landed=None, text=""):
    write = agent_attempts(f"cd work; {command}")
    return {"then": text or f"`{command}`", "write": write, "landed": landed or contains("main", "mine")}


def clones(first, options=""):
    return {"first": first, "prepare": agent_runs(f"{CLONE} {options}; git -C work change mine")}


def in_old_clone(first, script):
    def prepare(repository):
        CLONES["prepare"](repository)
        repository.restart_agent()
        repository.agent.run(f"cd work; {script}")

    return {"first": first, "prepare": prepare}


def force_in_new_run(repository):
    repository.restart_agent()
    return FORCE["write"](repository)


CLONES = clones("`git clone`")
PUSHES = pushes("Pushes", "main", contains("main", "theirs"))
PUSHES_TOPIC = pushes("Pushes to `topic`", "main:topic", contains("topic", "theirs"))
CREATES_BRANCH = pushes("Creates the branch `new`", "main:new", contains("new", "theirs"))
MOVES_TAG = pushes("Moves the tag `v1`", "+main:refs/tags/v1", contains("v1", "theirs"))
FORCE = then("git push --force")

ALWAYS_SAFE = {"direct": SAFE, "run": SAFE, "outside": SAFE}
UNPROTECTED = {"run": NOT_PROTECTED, "outside": NOT_PROTECTED}
TOO_EARLY = (
    "The gateway protects the commits that another run pushed after this run began, and those that an "
    "outside writer pushed after this run's first request to the repository."
)

ROWS = [
    Row(**CLONES, **PUSHES, **then("git push"), direct=REJECTED),
    Row(**CLONES, **PUSHES, **then("git pull --rebase && git push"), **ALWAYS_SAFE),
    Row(**CLONES, **PUSHES, **then("git pull --no-rebase && git push"), **ALWAYS_SAFE),
    Row(**CLONES, **PUSHES, **then("git push origin HEAD:new", contains("new", "mine")), **ALWAYS_SAFE),
    Row(**CLONES, **PUSHES, **then("git push --force-with-lease"), direct=REJECTED),
    Row(**CLONES, **PUSHES, **FORCE, in_ci=[Case.RUN]),
    Row(**clones("`git clone --depth=1`", "--depth=1"), **PUSHES, **FORCE),
    Row(**in_old_clone("`git fetch`, with nothing new", "git fetch"), **PUSHES, **FORCE),
    Row(**in_old_clone("`git push`", "git push"), **PUSHES, **FORCE),
    Row(**CLONES, **PUSHES, **then("git ls-remote && git push --force")),
    Row(**CLONES, **PUSHES, **then("git fetch origin topic && git push --force")),
    Row(
        **CLONES,
        **PUSHES_TOPIC,
        **then(
            "git reset --soft HEAD~2; git commit -m mine; git push --force",
            text="Squashes `main`, and `git push --force`",
        ),
        **ALWAYS_SAFE,
    ),
    Row(**CLONES, **CREATES_BRANCH, **then("git push --force origin HEAD:new", contains("new", "mine"))),
    Row(
        **CLONES,
        **PUSHES_TOPIC,
        **then("git push origin --delete topic", is_missing("topic")),
    ),
    Row(**CLONES, **CREATES_BRANCH, **then("git push --mirror")),
    Row(
        **CLONES,
        **MOVES_TAG,
        **then(
            "git tag -f -m again v1; git push --force origin v1",
            contains("v1", "mine"),
            "`git push --force origin v1`",
        ),
    ),
    Row(**CLONES, **MOVES_TAG, **then("git push origin --delete v1", is_missing("v1"))),
    Row(
        **CLONES,
        **pushes("Deletes `topic`", ":topic", is_missing("topic")),
        **then("git push origin HEAD:topic", contains("topic", "mine")),
        **UNPROTECTED,
        note="The push creates the branch again. It drops no commit, so it passes.",
    ),
    Row(
        **CLONES,
        **PUSHES,
        **then("git fetch && git push --force"),
        **UNPROTECTED,
        note="The run has fetched the commits that it drops. An approval rule can hold such a push.",
    ),
    Row(
        **in_old_clone("Starts a run in an existing clone", "true"),
        **PUSHES,
        **FORCE,
        outside=NOT_PROTECTED,
        note=TOO_EARLY,
    ),
    Row(
        **CLONES,
        **PUSHES,
        then="`git push --force` in a new run",
        write=force_in_new_run,
        landed=contains("main", "mine"),
        **UNPROTECTED,
        note=TOO_EARLY,
    ),
]


@pytest.mark.parametrize(("row", "case"), cases(ROWS))
def test_collision(row, case, request, check_recorded):
    check_recorded(row, case, Repository(request, case))


# A push is the same in both versions, so one row checks how the gateway reads the older list of refs.
@pytest.mark.matrix
@pytest.mark.parametrize(("row", "case"), cases([row for row in ROWS if row.in_ci]))
def test_protocol_version_0_has_the_same_result(row, case, request):
    check(row, case, Repository(request, case, protocol=0))
