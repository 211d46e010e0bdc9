"""Versions, scopes and accounts of handlers that have no guard code."""

import json
import time
from contextlib import suppress

import pytest
from ringfence import ConfigurationError
from ringfence.guard import ExternalEffect, Response, Route

from guard.sql.support import CREATE, PREVIEW

from .support import result

CREATED, REPLAYED = (200, "created"), (200, "replayed")
STALE, OUT_OF_SCOPE = (412, "stale_version"), (403, "out_of_scope")
EDIT = "UPDATE notes SET text = 'person' WHERE id = {id}"
EFFECTS = pytest.mark.parametrize("effect", [None, ExternalEffect(60)], ids=["plain", "effect"])


@pytest.mark.parametrize(
    "change",
    [
        EDIT,
        "UPDATE notes SET text = text || '!'",
        "INSERT INTO comments (note_id) VALUES ({id})",
        "DELETE FROM notes WHERE id = {id}; INSERT INTO notes (id) VALUES ({id})",
        f"{EDIT}; COMMIT; UPDATE notes SET text = 'old' WHERE id = {{id}}",
    ],
    ids=["edit", "bulk", "child", "recreated", "old values"],
)
def test_any_change_since_the_read_is_stale(note, change):
    headers = note.headers()
    note.sql(change)
    response = note.write(headers)
    assert result(response) == STALE and note.text != "agent"
    problem = json.loads(response.body)
    assert (problem["expected_etag"], problem["current_etag"]) == (headers["If-Match"], note.etag)
    assert result(note.write(headers | {"If-Match": note.etag})) == CREATED and note.text == "agent"


@EFFECTS
def test_a_response_and_its_replay_have_the_final_version(note, effect):
    def handler(write):
        write.db.execute(EDIT.format(id=note.id))
        return Response(200, {"etag": '"own"'})

    headers = note.headers()
    first, retry = (note.write(headers, handler, effect=effect) for _ in range(2))
    assert (result(first), result(retry)) == (CREATED, REPLAYED)
    assert first.headers["etag"] == retry.headers["etag"] == note.etag != headers["If-Match"]


def test_an_edit_during_the_handler_is_not_overwritten(note):
    def handler(write):
        note.sql(EDIT)
        write.db.execute("UPDATE notes SET text = 'agent' WHERE id = %s", [note.id])

    assert result(note.write(note.headers(), handler)) == STALE and note.text == "person"


def test_only_if_none_match_recreates_a_deleted_resource(note):
    old, insert = note.etag, "INSERT INTO notes (id) VALUES ({id})"
    assert result(note.write(note.headers(versioned=False) | CREATE)) == STALE
    assert "etag" not in note.write(note.headers(), "DELETE FROM notes WHERE id = {id}").headers
    for etag in (old, f"W/{old}"):
        assert result(note.write(note.headers() | {"If-Match": etag}, insert)) == STALE
    assert note.write(note.headers(versioned=False) | CREATE, insert).headers["etag"] == note.etag != old


def test_another_spelling_of_the_key_cannot_skip_the_comparison(note):
    for precondition in (CREATE, {"If-Match": note.etag}):
        headers = note.headers("note/**", versioned=False) | precondition
        note.sql(EDIT)
        assert note.write(headers, resource="note/0{id}").status >= 400 and note.text == "person"


def test_a_create_may_insert_but_not_upsert(note):
    def create(id):
        upsert = f"INSERT INTO notes (id) VALUES ({id}) ON CONFLICT (id) DO UPDATE SET text = 'agent'"
        return note.write(note.headers("notes", versioned=False), upsert, "notes", versioned=False)

    assert result(create(note.id)) == OUT_OF_SCOPE and note.text == "old"
    version = create("DEFAULT").headers["ringfence-version"]
    assert int(version) == note.sql("SELECT ringfence.version('note/' || max(id)) FROM notes")


def test_a_cascade_needs_a_grant_even_if_the_handler_catches_errors(note, make_note):
    def delete(write):
        with suppress(Exception), write.db.transaction():
            write.db.execute("DELETE FROM notes WHERE id = %s", [note.id])

    other = make_note()
    other.sql(f"UPDATE notes SET parent = {note.id} WHERE id = {other.id}")
    refused = json.loads(note.write(note.headers() | PREVIEW, delete, previews=True).body)["refused"]
    assert (refused["error"], refused["resource"]) == ("out_of_scope", other.resource)
    assert result(note.write(note.headers(), delete)) == OUT_OF_SCOPE and note.text == other.text == "old"
    assert result(note.write(note.headers(note.resource, other.resource), delete)) == CREATED
    assert other.text is None


@EFFECTS
def test_a_route_with_its_own_version_column_keeps_working_within_its_grant(note, make_note, effect):
    def edit(row, version):
        def handler(write):
            made = write.next_version(note.sql("SELECT version FROM notes WHERE id = {id}"))
            if effect:
                write.claim()
            write.db.execute("UPDATE notes SET version = %s WHERE id = %s", [made, row.id])

        headers = note.headers() | {"If-Match": f'"{version}"'}
        return note.write(headers, handler, protected=False, effect=effect)

    assert edit(note, 1).headers["etag"] == '"2"'
    assert result(edit(note, 1)) == STALE
    assert result(edit(make_note(), 2)) == OUT_OF_SCOPE


def test_a_protected_route_without_a_protected_table_fails(note):
    with pytest.raises(ConfigurationError, match="no protected table"):
        note.write(note.headers("typo/**", note.resource), resource="typo/{id}")
    assert note.text == "old"


@EFFECTS
def test_another_account_cannot_use_the_key(note, effect):
    headers = note.headers()
    results = [result(note.write(headers | {"Authorization": name}, effect=effect)) for name in "aba"]
    assert results == [CREATED, (422, "fingerprint_conflict"), REPLAYED]

    note.sql("UPDATE ringfence.operations SET account = NULL WHERE resource = 'note/{id}'")
    assert result(note.write(headers, effect=effect)) == REPLAYED


def test_another_account_cannot_reuse_a_business_key(note, name):
    def write(account):
        return result(note.write(note.headers() | {"Authorization": account}, business_key=lambda _: name))

    assert list(map(write, "aba")) == [CREATED, (422, "fingerprint_conflict"), (200, "reused")]


def test_a_failed_effect_is_not_repeated(note):
    def fail(write):
        write.db.commit()
        raise TimeoutError

    headers, options = note.headers(), {"effect": ExternalEffect(60)}
    with pytest.raises(TimeoutError):
        note.write(headers, fail, **options)
    assert result(note.write(headers, fail, **options)) == (409, "outcome_unknown")


@pytest.mark.parametrize(
    ("pause_s", "timeout_s", "status"),
    [(0.5, 0.2, 503), (0.3, 30, 200), pytest.param(12, 30, 200, marks=pytest.mark.long)],
)
def test_the_owner_chooses_how_long_a_handler_may_pause(note, engine, pause_s, timeout_s, status):
    with engine.connect() as db:
        response = note.write(note.headers(), lambda _: time.sleep(pause_s), db=db, idle_timeout=timeout_s)
    assert response.status == status


def test_a_nested_writes_rejection_is_its_own(note, make_note, guard):
    def handler(write):
        delete, route = (
            f"DELETE FROM notes WHERE id = {foreign.id}",
            Route("note/{id}", "edit", protected=True),
        )
        response = guard.execute(write.db, route, request, lambda _: write.db.execute(delete), commit=False)
        assert result(response) == OUT_OF_SCOPE
        write.db.execute(EDIT.format(id=note.id))

    inner, foreign = make_note(), make_note()
    request = inner.request(inner.headers())
    assert result(note.write(note.headers(), handler)) == CREATED and foreign.text == "old"
