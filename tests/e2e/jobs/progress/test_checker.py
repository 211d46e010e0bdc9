"""The checker finds each kind of violation, in made-up histories and in the release that had them."""

import subprocess
from collections.abc import Iterator

import pytest

from compat.releases import RELEASES
from compat.tree import git
from harness import Binaries

from .checker import Change, Decision, Progress, Violation, check_writes
from .history import History
from .subjects import Subject
from .testbed import Testbed

OPEN = {"id": 1, "status": "open", "owner": "ann"}
MOVED, REOPENED = OPEN | {"owner": "bob"}, OPEN | {"status": "reopened"}
CLOSE = {"status": "closed"}


@pytest.mark.parametrize(
    ("is_blind", "replaced", "found"),
    [
        (False, [OPEN], None),
        (False, [], "skipped"),
        (False, [OPEN, OPEN | CLOSE], "repeated"),
        (False, [MOVED], "lost"),
        (True, [MOVED], None),
        (True, [REOPENED], "lost"),
    ],
)
def test_the_check_of_writes(is_blind: bool, replaced: list[dict[str, object]], found: str | None) -> None:
    decisions, changes = [Decision(0, OPEN, CLOSE, is_blind)], [Change(old, old | CLOSE) for old in replaced]
    if not found:
        check_writes(1, decisions, changes)
        return
    with pytest.raises(Violation, match=f"^{found}"):
        check_writes(1, decisions, changes)


@pytest.mark.parametrize(
    "script",
    [
        "try try try",
        "try try try event try try",
        "try try try fault try try try",
        "attempt try attempt attempt try",
    ],
)
def test_the_check_of_progress_allows_two_more_tries_and_no_third(script: str) -> None:
    progress = Progress()
    calls = {"event": progress.note_event, "fault": progress.note_fault, "attempt": progress.begin_attempt}
    for word in script.split():
        calls.get(word, lambda: progress.begin_try(0))()
    with pytest.raises(Violation, match=r"^stuck"):
        progress.begin_try(0)


@pytest.fixture(scope="module")
def released(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> Iterator[Testbed]:
    """The client, the guard and the SQL of 0.2.0, with today's node."""
    [release] = (each for each in RELEASES if each.version == "0.2.0")
    directory = tmp_path_factory.mktemp("progress-released")
    archive = git("archive", release.commit, "--", "sdk/python/src", "crates/guard/sql")
    subprocess.run(["tar", "-x"], cwd=directory, input=archive, check=True)
    with Testbed() as testbed:
        yield testbed.start(directory, binaries, {"PYTHONPATH": str(directory / "sdk/python/src")})


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("holder", "kind", "expected"),
    [
        ("lease", "close", ("stuck", "close", "PUT")),
        ("lease", "blind retry", ("lost", "blind retry", "PATCH")),
        ("job", "create", ("stuck", "follow up", "PATCH")),
    ],
    ids=["equal PUT", "equal PATCH", "lost creation"],
)
def test_seeded_histories_find_the_faults_of_0_2_0(
    released: Testbed, holder: str, kind: str, expected: tuple[str, str, str]
) -> None:
    """The tasks are of one kind, because the first violation ends a history."""
    subject = Subject("python", "loop", holder)

    def violations() -> Iterator[tuple[str, str, str]]:
        for seed in range(20):
            history = History(released, seed, ["edit", "lost response"], [kind], subject.via)
            try:
                subject.play(history)
            except Violation as violation:
                task = history.tasks.known[violation.task]
                print(violation, *violation.__notes__, sep="\n")
                yield violation.kind, task.kind, task.method

    assert expected in violations()
