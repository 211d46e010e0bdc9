"""Routes with `summary`. `protected_tables` tests their SQL, and `django_shop` has Django's case."""

import json
import uuid
from typing import Annotated

import flask
import psycopg
import pytest
from fastapi import Depends
from fastapi.testclient import TestClient
from ringfence import ConfigurationError
from ringfence.guard import DISCOVERY_PATH, ExternalEffect, Guard, Rejection, Route
from ringfence.guard import fastapi as on_fastapi
from ringfence.guard import flask as on_flask
from ringfence.guard.sqlalchemy import protect_models
from ringfence.testing import local_grants
from sqlalchemy import Boolean, Column, Integer, MetaData, NullPool, Table, Text, create_engine
from sqlalchemy.orm import Session

from guard.protected_tables.test_shown_columns import SCHEMA_0_1_7
from guard.sql.support import PREVIEW, error_of

from ..library.support import url_of
from .signing import approving, holding
from .support import SCHEMA, Row, agent_of, result
from .test_fastapi_routers import BOT, DIRECT, POSITION, Agent, Shop, metadata

CREATED, HELD = (200, "created"), (409, "approval_required")
EDIT = "UPDATE notes SET text = 'agent' WHERE id = {id}"
CASCADE = "DELETE FROM notes WHERE id = {id}"


@pytest.fixture
def child(note, make_note):
    (child := make_note()).sql(f"UPDATE notes SET parent = {note.id} WHERE id = {{id}}")
    return child


@pytest.fixture
def shop(dsn):
    metadata.create_all(create_engine(url_of(dsn), poolclass=NullPool))
    return Shop(dsn)


def agents_headers(http, grants):
    position = Agent(http, grants).read(0).headers[POSITION]
    key = str(uuid.uuid4())
    return BOT | {"Ringfence-Grant": grants.issue("shop/**"), "Idempotency-Key": key, POSITION: position}


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"summary": True}, "add `protected=True`"),
        ({"summary": True, "protected": True, "effect": ExternalEffect(60)}, "no rollback undoes"),
        ({"summary": "yes", "protected": True}, "use True or False"),
    ],
)
def test_invalid_declaration(options, message):
    with pytest.raises(ConfigurationError, match=message):
        Route("note/{id}", "edit", **options)


def test_a_cascade_asks_for_what_it_changes_and_then_passes(note, child, grants):
    headers = holding(grants, note.headers("note/**"), child.resource)
    response = note.write(headers, CASCADE, summary=True)
    problem = json.loads(response.body)
    assert result(response) == HELD and child.text == "old"
    assert (problem["resource"], problem["action"], problem["covers"]) == (
        note.resource,
        "edit",
        [child.resource],
    )
    assert (problem["summary"]["title"], problem["summary"]["account"]) == ("Delete 2 notes", "bot")

    changed = approving(grants, headers, problem | {"summary": problem["summary"] | {"title": "Nothing"}})
    assert result(note.write(changed, CASCADE, summary=True)) == (409, "approval_mismatch")
    approved = approving(grants, headers, problem)
    assert result(note.write(approved, CASCADE, summary=True)) == CREATED and child.text is None
    assert result(note.write(approved, CASCADE, summary=True)) == (200, "replayed")


def test_a_preview_has_the_same_members_and_its_summary_can_be_approved(note, child, grants):
    headers, options = holding(grants, note.headers("note/**"), child.resource), {"covers": ["note/0"]}
    body = json.loads(note.write(headers | PREVIEW, CASCADE, summary=True, previews=True, **options).body)
    assert (body["refused"]["error"], body["covers"]) == ("approval_required", ["note/0", child.resource])
    assert result(note.write(approving(grants, headers, body), CASCADE, summary=True, **options)) == CREATED


def test_a_held_deletion_is_a_further_action(note, grants):
    headers = holding(grants, note.headers(), "other", deletions=[{"s": "note/**", "apr": True}])
    for preview in ({}, PREVIEW):
        body = json.loads(note.write(headers | preview, CASCADE, summary=True, previews=True).body)
        assert (body["further_actions"], body["covers"]) == (["delete"], [note.resource])
    assert result(note.write(approving(grants, headers, body), CASCADE, summary=True)) == CREATED


def test_only_the_denied_command_gets_no_dry_run(note, grants):
    headers = holding(grants, note.headers(), note.resource)
    preview = json.loads(note.write(headers | PREVIEW, EDIT, summary=True, previews=True).body)
    for denied, has_summary in [(preview["fingerprint"], False), ("sha256:other", True)]:
        problem = json.loads(note.write(headers | {"Ringfence-Denied": denied}, EDIT, summary=True).body)
        assert (problem["error"], problem["action"]) == ("approval_required", "edit")
        assert ("summary" in problem) == has_summary


def test_the_handler_runs_before_an_approval_only_with_the_option(note, grants):
    def handler(write):
        calls.append(write.db.execute(EDIT.format(id=note.id)).rowcount)

    calls, headers = [], holding(grants, note.headers("note/**"), note.resource)
    problem = json.loads(note.write(headers, handler, previews=True).body)
    assert (problem["error"], calls) == ("approval_required", []) and "summary" not in problem

    assert result(note.write(note.headers(), handler, summary=True)) == CREATED
    assert (calls, note.text) == ([1], "agent")


def test_a_handler_that_fails_yields_no_summary(note, grants):
    def handler(write):
        write.db.execute(EDIT.format(id=note.id))
        raise Rejection("forbidden", "not yours")

    response = note.write(holding(grants, note.headers(), note.resource), handler, summary=True)
    assert result(response) == (403, "forbidden") and b"summary" not in response.body and note.text == "old"


def test_a_lease_learns_all_that_it_lacks(note, child):
    problem = json.loads(note.write(note.headers(), CASCADE, summary=True).body)
    assert (problem["error"], problem["scopes"]) == ("out_of_scope", [child.resource])


def test_an_edit_during_the_wait_needs_a_new_approval_even_if_the_handler_saves_nothing(note, grants):
    headers, options = holding(grants, note.headers(versioned=False), note.resource), {"versioned": False}
    approved = approving(grants, headers, json.loads(note.write(headers, EDIT, summary=True, **options).body))
    note.sql(EDIT)
    response = note.write(approved, lambda write: None, summary=True, **options)
    assert (response.status, json.loads(response.body)["resources"]) == (412, [note.resource])


def test_a_handlers_commit_is_real_only_once_it_is_approved(note, child, grants):
    def handler(write):
        write.db.execute(CASCADE.format(id=note.id))
        write.db.commit()
        assert child.text is None

    headers = holding(grants, note.headers("note/**"), child.resource)
    problem = json.loads(note.write(headers, handler, summary=True).body)
    assert (problem["covers"], child.text) == ([child.resource], "old")
    approved = approving(grants, headers, problem)
    assert result(note.write(approved, handler, summary=True)) == CREATED


@pytest.mark.parametrize("atomic", [False, True])
def test_a_second_commit_needs_atomic(note, grants, atomic):
    def handler(write):
        for text in ("first", "second"):
            write.db.execute("UPDATE notes SET text = %s WHERE id = %s", [text, note.id])
            write.db.commit()

    headers, options = holding(grants, note.headers(), note.resource), {"summary": True, "atomic": atomic}
    approved = approving(grants, headers, json.loads(note.write(headers, handler, **options).body))
    response = note.write(approved, handler, **options)
    assert (result(response), note.text) == (
        (CREATED, "second") if atomic else ((409, "outcome_unknown"), "first")
    )
    assert atomic or b"`atomic`" in response.body


@pytest.mark.matrix
def test_an_old_schema_fails_clearly(dsn):
    with (
        local_grants(guard := Guard(dsn, agent=agent_of)) as grants,
        psycopg.connect(dsn, autocommit=True) as db,
    ):
        # This stands for a database that was restored after the guard had checked it.
        db.execute("DROP SCHEMA ringfence CASCADE")
        db.execute(SCHEMA_0_1_7)
        db.execute(SCHEMA)
        note = Row(guard, grants, db, db)
        with pytest.raises(ConfigurationError, match=r"out of date; call `ringfence.guard.migrate"):
            note.write(note.headers())
        assert note.text == "old"


def test_discovery_has_the_options_only_if_they_are_set(guard, note):
    app = flask.Flask(__name__)
    further = {"further_actions": ["large"], "add_actions": list, "covers": ["a/{id}/**", "b/{to}"]}
    for path, options in [("/a/<int:id>", {"summary": True, **further}), ("/b/<int:id>", {})]:
        declare = on_flask.guarded(
            guard, "note/{id}", "edit", database=lambda: note._db, protected=True, **options
        )
        app.put(path, endpoint=path)(declare(lambda id: None))
    on_flask.install(app)

    first, second = app.test_client().get(DISCOVERY_PATH).json["routes"]
    added = {"summary": True, "further_actions": ["large"], "covers": ["a/{id}/**", "b/{command[to]}"]}
    assert {name: first[name] for name in first.keys() - second.keys()} == added


@pytest.mark.matrix
def test_a_router_of_fastapi_asks_for_the_rows_of_a_bulk_edit(shop):
    shop.guard_routers(app := shop.app(), direct=DIRECT, summary=True)
    with local_grants(shop.guard) as grants, TestClient(app) as http:
        ids = [Agent(http, grants).product() for _ in range(3)]
        headers = holding(grants, agents_headers(http, grants), f"shop/products/{ids[0]}")
        assert http.patch("/api/products/?cents=9", json=ids[1:], headers=headers).status_code == 200

        headers = holding(grants, agents_headers(http, grants), f"shop/products/{ids[0]}")
        problem = http.patch("/api/products/?cents=8", json=ids, headers=headers).json()
        assert (problem["summary"]["title"], problem["covers"]) == ("Update 3 products", ["shop/products/1"])
        approved = approving(grants, headers, problem)
        assert http.patch("/api/products/?cents=8", json=ids, headers=approved).json() == [[8]] * 3


def test_an_inner_route_needs_the_same_promise_and_its_own_rules_apply(shop):
    def add(path, **options):
        @on_fastapi.guarded(shop.guard, "shop/products/{id}", "edit", **checked, **options)
        def inner(id: int, db: Annotated[Session, Depends(shop.open_session)]) -> None:
            calls.append(path)

        @app.put(path)
        @on_fastapi.guarded(shop.guard, "shop/batch", "edit", **checked, summary=True)
        def outer(db: Annotated[Session, Depends(shop.open_session)]) -> None:
            inner(7, db)

    app, calls, checked = shop.app(), [], {"protected": True, "positions": True}
    add("/promised", summary=True)
    add("/other")
    on_fastapi.install(app)
    with local_grants(shop.guard) as grants, TestClient(app) as http:
        assert error_of(http.put("/other", headers=agents_headers(http, grants))) == (403, "forbidden")
        held = holding(grants, agents_headers(http, grants), "shop/products/7")
        assert http.put("/promised", headers=held).json()["covers"] == ["shop/products/7"]
    assert calls == ["/promised"]


@pytest.mark.matrix
def test_sqlalchemy_shows_columns_in_the_declared_order(dsn, postgres):
    tables = MetaData()
    Table(
        "cakes",
        tables,
        Column("id", Integer, primary_key=True),
        Column("cents", Integer),
        Column("name", Text),
    )
    models = protect_models(tables, prefix="food", show=["cakes.name", "cakes.cents"])
    tables.create_all(engine := create_engine(url_of(dsn), poolclass=NullPool))
    with engine.connect() as connection:
        models.migrate(connection)

    assert postgres.sql(dsn, "SELECT show FROM ringfence.installed_recorders()") == "{name,cents}"
    assert postgres.sql(dsn, "SELECT count(*) FROM ringfence.changes") == "1"


def test_sqlalchemy_lists_a_key_that_it_draws_as_generated(dsn, postgres):
    tables = MetaData()
    Table(
        "orders",
        tables,
        Column("tenant", Text, primary_key=True, default=lambda: "a"),
        Column("id", Text, primary_key=True, default=lambda: "b"),
        Column("account", Text, default=lambda: "c"),
        Column("code", Text),
    )
    protect_models(tables, prefix="food", generated=["orders.code"])
    tables.create_all(create_engine(url_of(dsn), poolclass=NullPool))
    assert postgres.sql(dsn, "SELECT generated FROM ringfence.installed_recorders()") == "{code,id}"


def test_sqlalchemy_names_the_column_of_a_soft_delete(dsn, postgres):
    tables = MetaData()
    Table("orders", tables, Column("id", Text, primary_key=True), Column("gone", Boolean))
    protect_models(tables, prefix="food", soft_delete=["orders.gone"])
    tables.create_all(create_engine(url_of(dsn), poolclass=NullPool))
    assert postgres.sql(dsn, "SELECT soft_delete FROM ringfence.installed_recorders()") == "{gone}"


def test_a_command_gets_no_third_approval_after_a_column_has_failed_twice(note, grants):
    handler = "UPDATE notes SET text = gen_random_uuid() WHERE id = {id}"
    for _ in range(2):
        headers = holding(grants, note.headers(), note.resource)
        approved = approving(grants, headers, json.loads(note.write(headers, handler, summary=True).body))
        # A resend uses the same approval, which counts once.
        for _ in range(2):
            problem = json.loads(note.write(approved, handler, summary=True).body)
            assert (problem["error"], problem["columns"]) == ("stale_version", ["public.notes.text"])

    response = note.write(holding(grants, note.headers(), note.resource), handler, summary=True)
    assert result(response) == (403, "action_not_permitted") and b"public.notes.text" in response.body
