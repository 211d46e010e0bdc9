"""Once the faults and the other writers stop, every correct client finishes within two more tries.

`RINGFENCE_HISTORY_SEEDS=100-120` replaces the seeds of the long test, and `-rP` shows each test's counts.
"""

import os
from collections.abc import Iterator, Sequence
from itertools import product

import pytest

from harness import Binaries
from harness.gateway import DROP, Received, Reply

from .history import History
from .storm import LOSSES, MIGRATIONS, RESTARTS
from .subjects import Subject
from .testbed import Testbed

SUBJECTS = [
    *(
        Subject(*each)
        for each in product(["python", "typescript", "rust"], ["loop", "call"], ["lease", "job"])
    ),
    *(
        Subject(*each, "gateway")
        for each in product(["python", "typescript"], ["loop", "call"], ["lease", "job"])
    ),
    *(Subject("python", *each, "upstream") for each in product(["loop", "call"], ["lease", "job"])),
    *(
        Subject(sdk, "agent", "job", via)
        for sdk, via in product(["python", "typescript"], ["guard", "gateway"])
    ),
]
FIRST_SEED, END_SEED = map(int, os.environ.get("RINGFENCE_HISTORY_SEEDS", "2-8").split("-"))
subjects = pytest.mark.parametrize("subject", SUBJECTS, ids=str)


@pytest.fixture(scope="module")
def testbed(tmp_path_factory: pytest.TempPathFactory, binaries: Binaries) -> Iterator[Testbed]:
    with Testbed() as testbed:
        yield testbed.start(tmp_path_factory.mktemp("progress"), binaries)


def check(testbed: Testbed, subject: Subject, seeds: Sequence[int], more_events: Sequence[str] = ()) -> None:
    counts = subject.measure(testbed, seeds, more_events)
    print(f"{subject}: {counts['rejections'] / counts['writes']:.2f} rejections per write, {dict(counts)}")
    assert counts["rejections"], "no write has met a conflict"


@pytest.mark.matrix_except("python-call-lease-guard")
@subjects
def test_a_client_finishes(testbed: Testbed, subject: Subject) -> None:
    check(testbed, subject, [0])


@pytest.mark.matrix
@subjects
def test_a_client_finishes_after_restarts(testbed: Testbed, subject: Subject) -> None:
    check(testbed, subject, [1], [*MIGRATIONS, *RESTARTS])


@pytest.mark.long
@subjects
def test_a_client_finishes_in_many_histories(testbed: Testbed, subject: Subject) -> None:
    check(testbed, subject, range(FIRST_SEED, END_SEED))


def test_a_draft_of_another_ticket_does_not_excuse_an_old_body_at_the_gateway(testbed: Testbed) -> None:
    subject = Subject("python", "loop", "job", "gateway")
    subject.play(history := History(testbed, 0, [], ["draft", "blind retry"], subject.via))
    draft, retry = history.tasks.known[:2]
    assert (draft.kind, retry.kind) == ("draft", "blind retry") and draft.ticket != retry.ticket


@pytest.mark.matrix
@pytest.mark.parametrize("style", ["call", "loop"])
def test_the_gateway_recovers_from_losses_behind_it(testbed: Testbed, style: str) -> None:
    subject = Subject("python", style, "job", "upstream")
    subject.play(history := History(testbed, 0, sorted(LOSSES), ["append", "create"], subject.via))
    assert history.storm.injected.keys() == LOSSES


@pytest.mark.matrix
@pytest.mark.parametrize("style", ["call", "loop"])
def test_a_client_finishes_after_a_loss_behind_the_gateway_and_a_conflict(
    testbed: Testbed, style: str
) -> None:
    check(testbed, Subject("python", style, "lease", "upstream"), [3])


@pytest.mark.parametrize("is_before_lookup", [False, True])
def test_a_delayed_copy_commits_only_if_the_gateway_reports_a_success(
    testbed: Testbed, is_before_lookup: bool
) -> None:
    history, copies = History(testbed, 0, [], ["append"], "upstream"), list[Received]()
    path, deliver = f"/tickets/{next(iter(history.tasks)).ticket}", testbed.back.default

    def delay_and_reject(request: Received) -> Reply:
        """The 412 stands for a handler that chooses other rows for the resend than for the first send."""
        if request.method == "PATCH" and len(copies) < 2:
            copies.append(request)
            return DROP if len(copies) == 1 else Reply(412, {"error": "stale_version"})
        if "Ringfence-Lookup" in request.headers and is_before_lookup:
            assert deliver(copies[0]).status == 200
        return deliver(request)

    testbed.back.default, run = delay_and_reject, testbed.cluster.run()
    testbed.gateway.request(run, "GET", f"/shop{path}").raise_for_status()
    response = testbed.gateway.request(run, "PATCH", f"/shop{path}", {"notes": "late"})
    late = deliver(copies[0])
    notes = testbed.gateway.request(run, "GET", f"/shop{path}").json()["notes"]
    assert (response.status_code, notes) == ((200, "late") if is_before_lookup else (412, ""))
    assert is_before_lookup or b"stale_fence" in late.body
    assert not testbed.db.execute(
        "SELECT FROM ringfence.marks WHERE scope ^@ 'ringfence-job/op_' AND optimistic > 0"
    ).fetchall()


@pytest.mark.matrix
def test_a_loop_finishes_after_a_draft_of_its_ticket_at_the_gateway(testbed: Testbed) -> None:
    subject = Subject("python", "loop", "job", "gateway")
    subject.play(history := History(testbed, 1, [], ["draft", "blind retry"], subject.via))
    draft, retry = history.tasks.known[:2]
    assert (draft.kind, retry.kind) == ("draft", "blind retry") and draft.ticket == retry.ticket
