"""A retry never saves a draft over an edit that the draft has not seen."""

import re
from contextlib import contextmanager, suppress

import httpx
import pytest
from ringfence import WriteRejected

from .marks import with_reads

pytestmark = pytest.mark.parametrize("kind", ["guard", "transparent"])


class Note:
    """The job appends to a note. A guard needs the version that was read, and the gateway keeps it itself."""

    def __init__(self, order):
        self.order, self.via, self.url = order, order.shop.via, f"{order.shop.front.url}/notes/{order.name}"

    def draft(self, lease):
        response = lease.send(self.via, "GET", self.url).raise_for_status()
        headers = {"If-Match": response.headers["ETag"]} if self.via == "guard" else {}
        return {"body": {"text": response.json()["text"] + "+job"}, "headers": headers}

    def save(self, lease, draft):
        lease.send(self.via, "PUT", self.url, **draft)

    def work(self, lease, rerunnable=False):
        lease.step("save", self.save, lease, lease.step("draft", self.draft, lease, rerunnable=rerunnable))

    def edit_after(self, lease, text="edited"):
        """End an attempt, and change the note. At a guard, that needs the job's write set."""
        lease.pause() if self.via == "guard" else lease.release()
        self.order.shop.edit_note(self.order.client, self.order.name, text)
        self.order.assign()

    @property
    def text(self):
        return self.order.shop.note_of(self.order.name)[0]["text"]


@pytest.fixture
def note(order):
    note = Note(order)
    note.edit_after(order.take(), "first")
    return note


@pytest.fixture
def rejected(driver):
    @contextmanager
    def rejected(advice):
        with pytest.raises(WriteRejected, match=advice):
            yield
        assert re.search(advice, driver.log)

    return rejected


@pytest.mark.matrix_except("python-guard")
@with_reads
def test_replayed_draft_is_saved_if_the_note_is_unchanged(order, note):
    with order.take() as lease:
        lease.step("draft", note.draft, lease)
        lease.pause()
    order.assign()
    with order.take() as lease:
        note.work(lease)
    assert note.text == "first+job"


@pytest.mark.matrix_except("python-transparent", "typescript-guard", "rust-guard")
@with_reads
def test_stale_draft_stops_the_job_until_a_person_lets_it_run_again(order, note, rejected):
    with order.take() as lease:
        lease.step("draft", note.draft, lease)
        note.edit_after(lease)

    for _ in range(2):
        with (
            rejected(f"job resolve {order.name} draft --again"),
            order.take() as lease,
        ):
            # A new read does not make the replayed draft current.
            note.draft(lease)
            note.work(lease)
    assert note.text == "edited" and order.job["attention"]["cause"] == "stale_step"

    order.resolve("draft", "--again")
    with order.take() as lease:
        note.work(lease)
    assert note.text == "edited+job"


@pytest.mark.matrix_except("python-same attempt-guard")
@pytest.mark.parametrize("retry", ["same attempt", "next attempt"])
@with_reads
def test_stale_draft_runs_again_if_it_is_declared_safe_to(order, note, rejected, retry):
    with order.take() as lease:
        lease.step("announce", lambda: note.draft(lease) and None)
        lease.step("draft", note.draft, lease, rerunnable=True)
        note.edit_after(lease)

    lease = order.take()
    lease.step("announce", pytest.fail)
    with rejected(r"retry the job.*draft"):
        note.work(lease, rerunnable=True)
    if retry == "next attempt":
        lease.release()
        lease = order.take()
    with lease:
        note.work(lease, rerunnable=True)
    assert note.text == "edited+job"


@pytest.mark.matrix
@with_reads
def test_advice_is_logged_if_the_function_raises(order, note, driver):
    with order.take() as lease:
        lease.step("draft", note.draft, lease)
        note.edit_after(lease)
    with pytest.raises(httpx.HTTPStatusError), order.take() as lease:
        draft = lease.step("draft", pytest.fail)
        lease.step("save", lambda: lease.send(note.via, "PUT", note.url, **draft).raise_for_status())
    assert "draft --again" in driver.log


@pytest.mark.matrix_except("rust-transparent")
def test_step_that_has_written_is_never_reset(order, note):
    def first_save():
        note.save(lease, note.draft(lease))
        return "saved"

    with order.take() as lease:
        lease.step("first", first_save, rerunnable=True)
        lease.step("draft", note.draft, lease, rerunnable=True)
        note.edit_after(lease)
    for _ in range(2):
        with suppress(WriteRejected), order.take() as lease:
            assert lease.step("first", pytest.fail, rerunnable=True) == "saved"
            note.work(lease, rerunnable=True)
    assert order.effects == ["note first", "note first+job", "note edited", "note edited+job"]


@pytest.mark.matrix
def test_job_that_drafts_afresh_passes_after_replaying_a_write(order, note):
    with order.take() as lease:
        lease.step("first", lambda: note.save(lease, note.draft(lease)) or "saved")
        note.edit_after(lease)
    with order.take() as lease:
        lease.step("first", pytest.fail)
        lease.step("save", note.save, lease, note.draft(lease))
    assert note.text == "edited+job"
