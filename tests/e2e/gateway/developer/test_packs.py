"""A push that drops no commit gives the same result with and without `exec`, however git has packed it."""

import random

import pytest

from harness import REPOSITORY

from ..faults.injector import matching

pytestmark = pytest.mark.matrix

# Git stores a commit as a delta of a longer one that shares such text, and reuses that delta in a push.
TRAILER = "Generated with an agent (https://agent.example.test)\nCo-Authored-By: Agent <agent@example.test>"
# Only in the bare clone itself does git write a bitmap, with which a push can put files before commits.
GC = "git -C $PWD.git gc -q"
REPACKS = {
    "gc": GC,
    "aggressive": f"{GC} --aggressive",
    "no-bitmap": "git repack -qadf --no-write-bitmap-index",
    "ref-deltas": "git -c repack.useDeltaBaseOffset=false repack -qadfb",
    "geometric": "git repack -qd --geometric=2 --write-midx --write-bitmap-index",
}
PUSH = "git push --porcelain $URL main"
is_push = matching("POST", "/git-receive-pack")


def commit(subject, file="notes"):
    return f"seq 200 >>{file}; git add {file}; git commit -qm '{subject}' -m '{TRAILER}'"


def history(seed, repack):
    """Yield the commands of several pushes, each with a few commits and merges."""
    choices = random.Random(seed)
    for push in range(6):
        for number in range(choices.randint(1, 4)):
            subject = f"Change {push}.{number}" + " and more" * choices.randrange(12 - 2 * push)
            if choices.random() < 0.3:
                yield f"git checkout -q --detach main~; {commit(subject, f'side-{push}-{number}')}"
                yield f"git checkout -q main; git merge -q --no-ff -m Merge -m '{TRAILER}' HEAD@{{1}}"
            else:
                yield commit(subject)
        yield f"{repack}; {PUSH}"


@pytest.fixture
def compare(developer, repository):
    """Run a script in a bare clone's worktree, against a copy of the server and then under `exec`."""

    def run(script):
        developer.run(f"""
            cd ~; git clone -q --bare {repository.path} server
            for side in alone ringed; do
                git clone -q --bare server $side.git; git -C $side.git worktree add -q ../$side main
            done""")
        server = developer.home / "server"
        expected = developer.at("alone").with_env(URL=server).run(f"exec 2>&1; {script}")

        tree = developer.at("ringed").with_env(URL=repository.url)
        assert tree.passes(script).output.strip() == expected.replace(str(server), repository.url)
        assert repository.refs()["main"] == developer.run("git -C ~/server rev-parse main")
        return tree

    return run


def test_a_thin_commit_after_its_files_is_traced(compare, repository, forge):
    tree = compare(f"{commit('Add the first notes')}; {PUSH}; {commit('Add more')}; {GC}; {PUSH}")
    base = repository.git("rev-parse", "main~")
    assert bytes.fromhex(base) in forge.front.accepted(is_push)[-1].body, "the pack is not thin"

    tree.run(f"git reset -q --hard HEAD~; {commit('Redo', 'other')}; {GC}")
    tree.fails(f"{PUSH} --force", "forbidden")


def test_a_thin_commit_on_a_new_branch_is_the_runs_own(compare):
    compare(f"""
        {commit("Add the first notes")}; {PUSH}; {commit("Add more")}; {GC}
        {PUSH}:refs/heads/topic; git push --porcelain $URL :topic""")


@pytest.mark.parametrize("repack", REPACKS)
def test_a_repacked_history_with_merges_is_pushed(compare, repack):
    compare("\n".join(history(repack, REPACKS[repack])))


@pytest.mark.long
def test_the_first_commits_of_this_project_are_pushed(developer, compare):
    developer.run("git config --global safe.directory '*'")
    commits = developer.run(f"git -C {REPOSITORY} rev-list --first-parent --reverse HEAD").split()[:40]
    merge = f"git merge -q --no-stat --no-ff --allow-unrelated-histories -m Merge -m '{TRAILER}'"
    compare(f"""
        git fetch -q --no-tags {REPOSITORY} {commits[-1]}:refs/heads/project
        for commit in {" ".join(commits[::3])}; do {merge} $commit; {GC}; {PUSH}; done""")
