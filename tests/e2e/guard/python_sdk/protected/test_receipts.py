"""A receipt lists the protected rows of every write that has changed some."""

from contextlib import suppress
from dataclasses import replace
from typing import Any

import pytest
from ringfence.guard import Write

from .support import Row

EDIT = "UPDATE notes SET text = 'agent' WHERE id = {}"


@pytest.fixture
def receipt_of(guard, monkeypatch):
    monkeypatch.setattr(guard, "_services", replace(guard._services, has_receipts=True))

    def receipt_of(note: Row) -> Any:
        return note.sql("DELETE FROM ringfence.outbox RETURNING body::jsonb")

    return receipt_of


def test_a_route_with_its_own_version_lists_the_protected_rows(note, receipt_of):
    note.write(note.headers(versioned=False), protected=False, versioned=False)
    [change] = receipt_of(note)["changes"]
    assert (change["resource"], change["columns"]) == (note.resource, ["notes.text"])


def test_a_write_that_fails_after_its_commit_lists_what_it_has_committed(note, receipt_of):
    def handler(write: Write) -> None:
        write.db.execute(EDIT.format(note.id))
        write.db.commit()
        raise ZeroDivisionError

    with suppress(ZeroDivisionError):
        note.write(note.headers(), handler)
    receipt = receipt_of(note)
    assert (receipt["to_state"], receipt["changes"][0]["version"]) == ("unknown", note.etag.strip('"'))
