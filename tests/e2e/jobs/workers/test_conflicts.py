"""`retry_on_conflict` in a step, and the conflicts that a job must not have with itself."""

from contextlib import suppress

import pytest
from ringfence import AlreadyWritten, ApprovalPending, OutcomeUnknown, WriteRejected

from harness.gateway import DROP, Reply
from harness.selection import first_in_ci

from .marks import protected_only
from .test_approvals import inbox  # noqa: F401 (a fixture)

each_service = pytest.mark.parametrize("kind", ["protected", "transparent"])
guard_in_ci = pytest.mark.parametrize("kind", first_in_ci("protected", "transparent"))
BUSY = Reply(503, {"error": "busy"}, {"Content-Type": "application/problem+json"})


class Note:
    """The job appends to a note, while a person makes the edits in `edits` between its read and its write."""

    def __init__(self, order):
        self.order, self.shop, self.url = order, order.shop, f"{order.shop.front.url}/notes/{order.name}"
        self.edits, self.invocations = [], 0

    def take(self):
        return self.order.take(remembers_reads=True)

    def read(self, lease):
        return lease.send(self.shop.via, "GET", self.url).raise_for_status().json()["text"]

    def write(self, lease, text, method="PUT", **options):
        return lease.send(self.shop.via, method, self.url, {"text": text}, **options)

    def edit(self, text):
        self.shop.insert_note(self.order.name, text)

    def append(self, lease, **options):
        self.invocations += 1
        text = self.read(lease)
        if self.edits:
            self.edit(self.edits.pop(0))
        return self.write(lease, text + "+job", **options).status_code

    def save(self, lease, function=None, **options):
        function = function or (lambda: self.append(lease))
        return lease.step("save", lambda: lease.retry_on_conflict(function), **options)

    @property
    def text(self):
        return self.shop.note_of(self.order.name)[0]["text"]


@pytest.fixture
def new_note(order):
    return Note(order)


@pytest.fixture
def note(new_note):
    new_note.edit("first")
    return new_note


@pytest.mark.matrix_except("python-protected", "rust-transparent")
@each_service
def test_function_is_called_again_until_its_write_has_no_conflict(note):
    note.edits = ["second", "third"]
    with note.take() as lease:
        assert note.save(lease) in (200, 201)
    assert (note.text, note.invocations) == ("third+job", 3)


@pytest.mark.matrix
@guard_in_ci
def test_step_finishes_if_the_next_call_needs_no_write(note):
    def append_once():
        if note.invocations:
            return note.read(lease)
        note.append(lease)
        raise ValueError("the write has failed")

    note.edits = ["closed"]
    with note.take() as lease:
        assert note.save(lease, append_once) == "closed"
    assert note.text == "closed" and note.order.job["state"] == "finished"


@guard_in_ci
def test_conflict_is_final_without_a_read_of_the_function(note):
    def overwrite():
        note.invocations += 1
        note.write(lease, "job")

    lease = note.take()
    lease.step("look", lambda: note.read(lease) and None)
    note.edit("second")
    with pytest.raises(WriteRejected) as error:
        note.save(lease, overwrite)
    assert (note.text, note.invocations, error.value.response.status_code) == ("second", 1, 412)


@pytest.mark.matrix_except("rust-uses_drafts-protected", "typescript-rerunnable-protected")
@guard_in_ci
@pytest.mark.parametrize("remedy", ["uses_drafts", "rerunnable"])
def test_position_of_a_draft_applies_until_it_runs_again_or_is_declared_unused(note, remedy):
    def draft():
        lease.step("draft", note.read, lease, rerunnable=remedy == "rerunnable")

    lease = note.take()
    draft()
    note.edit("second")
    with pytest.raises(WriteRejected):
        note.save(lease)
    assert (note.text, note.invocations) == ("second", 1)

    lease.release()
    with note.take() as lease:
        draft()
        note.save(lease, uses_drafts=remedy != "uses_drafts")
    assert note.text == "second+job"


@pytest.mark.matrix
@protected_only
def test_function_without_a_read_saves_a_draft_that_has_run_again(note):
    def attempt(edit):
        with note.take() as lease:
            lease.step("first", lambda: note.append(lease))
            draft = lease.step("draft", note.read, lease, rerunnable=True)
            edit()
            note.save(lease, lambda: note.write(lease, draft + "+draft").status_code)

    with pytest.raises(WriteRejected):
        attempt(lambda: note.edit("second"))
    attempt(lambda: None)
    assert note.text == "second+draft"


@pytest.mark.matrix
@protected_only
def test_job_whose_draft_stays_stale_asks_for_a_person(note):
    for _ in range(2):
        with pytest.raises(WriteRejected), note.take() as lease:
            lease.step("draft", note.read, lease)
            if note.text == "first":
                note.edit("second")
            note.save(lease)
    assert note.order.job["attention"]["cause"] == "stale_step"


@pytest.mark.matrix
@protected_only
def test_conflict_after_an_approval_gets_a_new_one(note, inbox):  # noqa: F811
    for edit in ("second", None):
        lease = note.take()
        with pytest.raises(ApprovalPending):
            note.save(lease)
        lease.release()
        inbox.approve()
        # The function reads what it has read before, so its equal write has the approval.
        note.edits = [edit] if edit else []

    with note.take() as lease:
        note.save(lease)
    assert note.text == "second+job" and len(inbox.requests()) == 2


@pytest.mark.matrix_except("python-*")
@guard_in_ci
@pytest.mark.parametrize("fault", first_in_ci("lost response", "lost request", "proxy", "busy", "login"))
def test_lost_write_is_resent_without_another_call(note, shop, fault):
    def proxy(request):
        shop.forward(request)
        return Reply(502)

    faults = {
        "lost request": [DROP],
        "proxy": [proxy],
        "busy": [shop.lose_response, BUSY],
        "login": [shop.lose_response, *map(Reply, (401, 403, 404, 425, 429))],
    }
    shop.script_writes(*faults.get(fault, [shop.lose_response]))
    with note.take() as lease:
        assert note.save(lease) in (200, 201)
    assert (note.text, note.invocations) == ("first+job", 1)
    assert len({each.headers["Idempotency-Key"] for each in shop.front.writes}) == 1


@pytest.mark.matrix
@each_service
def test_conflict_of_a_resend_leads_to_another_call(note, shop):
    note.edits = ["second"]
    shop.script_writes(DROP)
    with note.take() as lease:
        note.save(lease)
    assert (note.text, note.invocations) == ("second+job", 2)


@pytest.mark.matrix
@protected_only
def test_busy_service_leads_to_another_call(note, shop):
    shop.script_writes(BUSY)
    with note.take() as lease:
        note.save(lease)
    assert (note.text, note.invocations) == ("first+job", 2)


@pytest.mark.matrix_except("python-protected*")
@protected_only
def test_write_that_stays_unknown_is_not_repeated(note, shop):
    shop.script_writes(shop.lose_response, *[BUSY] * 8)
    lease = note.take()

    def append():
        with suppress(OutcomeUnknown):
            note.append(lease)

    with pytest.raises(OutcomeUnknown):
        note.save(lease, append)
    assert (note.text, note.invocations, len(shop.front.writes)) == ("first+job", 1, 9)


@pytest.mark.matrix
@guard_in_ci
def test_function_of_a_later_attempt_can_catch_the_earlier_write(note):
    def append_and_fail():
        note.append(lease)
        raise ValueError("the worker has failed")

    def append_once():
        with suppress(AlreadyWritten):
            note.append(lease)

    with pytest.raises(ValueError), note.take() as lease:
        note.save(lease, append_and_fail)
    with note.take() as lease:
        note.save(lease, append_once)
    assert (note.text, note.invocations, note.order.job["state"]) == ("first+job", 2, "finished")


def create(note, lease, text):
    try:
        return [f"order/{note.write(lease, text, 'POST').raise_for_status().json()}"]
    except AlreadyWritten as earlier:
        return list(earlier.created)


@pytest.mark.matrix_except("rust-replay-True-protected")
@protected_only
@pytest.mark.parametrize("is_edited", [False, True])
@pytest.mark.parametrize("retry", ["replay", "not stored", "other request"])
def test_job_edits_the_row_of_its_lost_creation(new_note, shop, retry, is_edited):
    note, text = new_note, "private" if retry == "not stored" else "new"
    shop.script_writes(shop.lose_response)
    with pytest.raises(OutcomeUnknown), note.take() as lease:
        lease.step("create", lambda: create(note, lease, text))
    if is_edited:
        note.edit("person")

    lease = note.take()
    text = "reworded" if retry == "other request" else text
    assert lease.step("create", lambda: create(note, lease, text)) == [note.order.resource]
    if is_edited:
        # This read is newer than the response from which the job builds its edit.
        lease.step("look", lambda: note.read(lease) and None)
    with pytest.raises(WriteRejected) if is_edited else lease:
        lease.step("edit", lambda: note.write(lease, "job").status_code)
    assert note.text == ("person" if is_edited else "job")
