"""Routes that check positions. `protected_tables` tests their SQL, and `django_shop` has Django's cases."""

import json
from typing import Annotated
from unittest import mock

import fastapi
import flask
import httpx
import jwt
import psycopg
import pytest
from ringfence import ConfigurationError
from ringfence.guard import DISCOVERY_PATH, ExternalEffect, Guard, Route
from ringfence.guard import fastapi as on_fastapi
from ringfence.guard import flask as on_flask
from ringfence.guard import starlette as on_starlette
from ringfence.guard._protection.etags import read_of
from ringfence.guard._protection.positions import Arrival, DirectRead, arrive
from ringfence.guard._protection.read_tables import _warn
from ringfence.guard._route.unguarded import UnguardedRoutes
from ringfence.testing import local_grants
from starlette.applications import Starlette
from starlette.responses import Response
from starlette.testclient import TestClient

from guard.sql.support import PREVIEW, error_of

from .support import agent_of, result

POSITION = "ringfence-read-position"
AGENT = {"Ringfence-Run": "any"}
CHECKED = {"protected": True}
CREATED, STALE = (200, "created"), (412, "stale_version")
EDIT = "UPDATE notes SET text = text || '!' WHERE id = {id}"


@pytest.fixture(autouse=True)
def without_positions_afterwards(guard):
    yield
    guard._services.uses_positions = False


def based_on(note, position):
    return note.headers("note/**", versioned=False) | {POSITION: position}


def naming(headers):
    return {"Ringfence-Resource": headers["x-resource"]} if "x-resource" in headers else {}


def asgi_app(adapter, guard, note, on_request, installs=True):
    def edit():
        note._db.execute(EDIT.format(id=note.id))
        return Response()

    def read(request: fastapi.Request):
        status = int(request.headers.get("x-status", 200))
        return Response(status_code=status, headers=naming(request.headers))

    def write(
        db: Annotated[psycopg.Connection, fastapi.Depends(lambda: note._db)],
        ringfence_read_position: Annotated[str, fastapi.Header()] = "",
    ):
        return edit()

    if adapter is on_fastapi:
        app = fastapi.FastAPI()
        add, view = app.add_api_route, adapter.guarded(guard, "note", "edit", **CHECKED)(write)
    else:
        app, guarded = (
            Starlette(),
            adapter.guarded(guard, "note", "edit", database=lambda _: note._db, **CHECKED),
        )
        add, view = app.add_route, guarded(lambda request: edit())
    add("/notes", view, methods=["PUT"])
    add("/notes", read, methods=["GET", "POST"])
    add("/notes/{id}", adapter.etag(guard, "note/{id}", direct=True)(read))
    add("/slugs/{id}", adapter.etag(guard, None, direct=True)(read))
    if installs:
        adapter.install(app)

    def middleware(app):
        async def call(*arguments):
            on_request()
            await app(*arguments)

        return call

    app.add_middleware(middleware)
    return TestClient(app)


def flask_app(adapter, guard, note, on_request):
    app = flask.Flask(__name__)
    app.before_request(on_request)

    @app.route("/notes", methods=["GET", "POST"])
    def read(id=None):
        return "", int(flask.request.headers.get("x-status", 200)), naming(flask.request.headers)

    @app.put("/notes")
    @adapter.guarded(guard, "note", "edit", database=lambda: note._db, **CHECKED)
    def write():
        return {"rows": note._db.execute(EDIT.format(id=note.id)).rowcount}

    app.add_url_rule("/notes/<id>", "direct", adapter.etag(guard, "note/{id}", direct=True)(read))
    app.add_url_rule("/slugs/<id>", "slug", adapter.etag(guard, None, direct=True)(read))
    adapter.install(app)
    return httpx.Client(transport=httpx.WSGITransport(app), base_url="http://notes.test")


each_adapter = pytest.mark.parametrize(
    ("build", "adapter"),
    [(asgi_app, on_fastapi), (asgi_app, on_starlette), (flask_app, on_flask)],
    ids=["fastapi", "starlette", "flask"],
)


@pytest.mark.matrix_except("fastapi")
@each_adapter
def test_a_read_is_direct_only_if_it_queries_every_table(guard, note, build, adapter, caplog):
    def is_direct(path, query):
        def load():
            note._person.execute(query)

        headers = AGENT | {"x-resource": note.resource}
        return "=" in build(adapter, guard, note, load).get(path, headers=headers).headers[POSITION]

    note.sql("CREATE OR REPLACE VIEW threads AS TABLE comments")
    _warn.cache_clear()
    for path in (note.path, "/slugs/any"):
        assert not is_direct(path, "SELECT FROM notes AS old_comments")
        assert is_direct(path, 'SELECT FROM "notes", COMMENTS LIMIT 1')
        assert is_direct(path, "SELECT FROM notes, threads LIMIT 1")
    assert "does not query public.comments;" in caplog.text


def test_a_read_with_an_etag_is_direct_unless_another_is_declared_so():
    def read(template, direct):
        return read_of(on_flask.etag(guard, template, direct=direct)(lambda: None))

    guard = Guard("postgresql:///unused")
    implied, other = read("note/{id}", None), read("tag/{id}", None)
    assert implied.counts_as_direct and not read("note/{id}", False).counts_as_direct
    read("note/{key}", True)
    assert other.counts_as_direct and not implied.counts_as_direct


def test_a_write_may_only_insert_into_a_table_that_is_not_protected(note):
    note.sql("CREATE TABLE IF NOT EXISTS visits (n int)")
    assert result(note.write(note.headers(), "INSERT INTO visits VALUES (1)")) == CREATED
    assert result(note.write(note.headers(), "DELETE FROM visits")) == (403, "action_not_permitted")


@each_adapter
def test_an_adapter_carries_positions(guard, note, build, adapter, monkeypatch):
    monkeypatch.setattr(guard, "_unguarded", UnguardedRoutes(["POST /notes"]))

    # A person edits while the application's middleware runs, which may have loaded the row.
    edits = [EDIT]
    http = build(adapter, guard, note, lambda: note.sql(edits.pop()) if edits else None)
    listed = http.post("/notes", headers=AGENT).headers[POSITION]
    stale = http.put("/notes", headers=based_on(note, listed))
    assert (error_of(stale), stale.json()["resources"]) == (STALE, [note.resource])
    assert stale.json()["changes"][0]["edits"][0]["columns"] == ["notes.text"]
    assert not {POSITION, "ringfence-resource"} & {*stale.headers}

    direct = http.get(note.path, headers=AGENT).headers[POSITION]
    headers = based_on(note, f"{listed}, {direct}")
    saved = http.put("/notes", headers=headers).headers[POSITION]
    assert saved.startswith(f"{listed},writer=")
    assert http.put("/notes", headers=headers | {POSITION: direct}).headers[POSITION] == saved
    assert note.text == "old!!"
    assert "=" not in http.get(f"{note.path}?fields=id", headers=AGENT).headers[POSITION]
    assert http.get(DISCOVERY_PATH).json()["routes"][0]["versioned"] is False

    with mock.patch.object(guard._readers, "rows", side_effect=psycopg.OperationalError) as query:
        assert POSITION not in http.get("/notes").raise_for_status().headers
        assert http.put("/notes", headers=headers).status_code == 200
        assert not query.called
        assert error_of(http.get("/notes", headers=AGENT)) == (503, "busy")


def failing_reads(guard, fails):
    """`fails` takes the arguments of `begin_read`."""
    plain = guard._readers.rows

    def rows(query, *arguments):
        return plain("SELECT 1 / 0") if fails(*arguments) else plain(query, *arguments)

    return mock.patch.object(guard._readers, "rows", rows)


@pytest.mark.matrix_except("flask")
@each_adapter
def test_a_404_is_a_direct_read_only_if_the_resource_has_no_row(guard, note, build, adapter):
    http = build(adapter, guard, note, lambda: None)

    def read(status="404"):
        return http.get(note.path, headers=AGENT | {"x-status": status}).headers[POSITION]

    listed = http.get("/notes", headers=AGENT).headers[POSITION]
    note.sql(EDIT)
    assert error_of(http.put("/notes", headers=based_on(note, f"{listed},{read()},{read('410')}"))) == STALE

    note.sql("DELETE FROM notes WHERE id = {id}")
    assert read().startswith(f"{note.resource}=")
    with failing_reads(guard, lambda resource, is_direct, needs_position: not needs_position):
        assert "=" not in read()


@pytest.mark.matrix_except("fastapi", "flask")
@each_adapter
def test_a_direct_read_has_the_version_from_before_the_middleware(guard, note, build, adapter):
    http, before = build(adapter, guard, note, lambda: note.sql(EDIT)), note.etag.strip('"')
    direct, versioned = http.get(note.path, headers=AGENT).headers[POSITION].split(",")
    assert versioned == direct.replace("=", f";{before}=")

    with failing_reads(guard, lambda resource, is_direct, needs_position: resource):
        header = http.get(note.path, headers=AGENT).headers[POSITION]
    assert header.startswith(f"{note.resource}=") and ";" not in header


@pytest.mark.matrix_except("starlette")
@each_adapter
def test_a_response_names_its_resource_only_on_a_route_that_declares_it(guard, note, build, adapter, caplog):
    http = build(adapter, guard, note, lambda: None)

    def shown(path, resource="note/7", status="200"):
        headers = AGENT | {"x-resource": resource, "x-status": status}
        return http.get(path, headers=headers).headers[POSITION].split(",")[0].rpartition("=")[0]

    assert shown("/slugs/a") == "note/7"
    assert not any([shown("/notes"), shown("/slugs/a?b"), shown("/slugs/a", status="404")])
    assert not shown("/slugs/a", "note/7,note/8") and "`Ringfence-Resource`" in caplog.text
    assert [read["path"] for read in http.get(DISCOVERY_PATH).json()["reads"]] == ["/notes/{id}"]
    with pytest.raises(ConfigurationError, match="direct=True"):
        adapter.etag(guard, None)


@pytest.mark.parametrize("adapter", [on_fastapi, on_starlette])
def test_a_write_fails_without_install(guard, note, adapter):
    with pytest.raises(ConfigurationError, match=r"call `install\(app\)`"):
        asgi_app(adapter, guard, note, bool, installs=False).put("/notes", headers=based_on(note, ""))


@pytest.mark.parametrize(
    ("method", "status", "expected"),
    [
        *[("GET", status, "note/1=p") for status in (200, 404, 410)],
        *[("GET", 206, "p"), ("GET", 304, "p"), ("HEAD", 200, "p"), ("POST", 200, "p")],
        *[("GET", 403, None), ("GET", 500, None), ("POST", 404, None)],
    ],
)
def test_only_a_whole_resource_or_its_absence_is_a_direct_read(method, status, expected):
    direct = DirectRead("note/1", lambda *_: '{"version": null}')
    assert Arrival("p").headers(method, status, (), direct).get(POSITION) == expected
    assert not Arrival("p").headers(method, status, ["ringfence-outcome"], direct)


def test_a_service_has_one_position_and_none_for_a_lookup():
    assert arrive({1: lambda: "a.2", 2: lambda: "a.1"}, "GET", (), None).position == "a.1"
    assert arrive({1: lambda: "a.1"}, "GET", ["ringfence-lookup"], None).position is None
    with pytest.raises(ConfigurationError, match="several databases"):
        arrive({1: lambda: "a.1", 2: lambda: "b.1"}, "GET", (), None)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"protected": False, "positions": True}, "add `protected=True`"),
        ({"positions": "yes"}, "invalid positions"),
        ({"effect": ExternalEffect(5), "disregards_independent": True}, "too late for an `effect`"),
        ({"command_headers": ["Ringfence-Read-Position"]}, "remove them"),
        ({"disregards_independent": ["quantity"]}, "pass a bool"),
        ({"positions": False, "disregards_independent": True}, "a protected route that checks them"),
    ],
)
def test_a_wrong_declaration_fails(options, message):
    with pytest.raises(ConfigurationError, match=message):
        Route("note", "edit", **CHECKED | options)


def test_a_read_installs_the_schema_but_a_write_needs_a_protected_table(dsn, note):
    guard = Guard(dsn, agent=agent_of)
    headers = based_on(note, guard.read_position())
    with local_grants(guard) as grants, psycopg.connect(dsn) as db:
        request = note.request(headers | {"Ringfence-Grant": grants.issue("note/**")})
        with pytest.raises(ConfigurationError, match="no protected table"):
            guard.execute(db, Route("note", "edit", **CHECKED), request, bool)


def test_a_version_is_optional_but_applies(guard, note):
    def write(headers, resource="note/{id}"):
        return result(note.write(based_on(note, guard.read_position()) | headers, EDIT, resource, **CHECKED))

    old = {"If-Match": note.etag}
    assert write({"Want-Ringfence-Resource": "true"}) == write({"If-Match": note.etag}) == CREATED
    assert write(old) == write({"If-None-Match": "*"}) == STALE
    assert write(old, "note") == write({"If-None-Match": "*"}, "note") == (400, "invalid_precondition")
    assert write({"If-Match": "*"}) == (400, "invalid_precondition")


def test_a_bulk_write_without_a_position_is_told_what_to_read(note):
    response = note.write(note.headers("note/**", versioned=False), resource="note", **CHECKED)
    assert result(response) == (428, "precondition_required")
    assert json.loads(response.body)["resources"] == [note.resource]


def test_a_route_can_require_a_direct_read(guard, note):
    position = guard.read_position()
    assert note.write(based_on(note, position), positions="direct").status == 428
    assert note.write(based_on(note, f"{note.resource}={position}"), positions="direct").status == 200


def test_other_routes_record_their_writer_only_in_a_service_with_positions(guard, note):
    assert POSITION not in note.write(note.headers()).headers
    guard.read_position()
    position = note.write(note.headers(), EDIT).headers[POSITION]
    assert result(note.write(based_on(note, position), EDIT, **CHECKED)) == CREATED


def test_a_preview_and_a_request_for_approval_have_the_positions(guard, grants, note):
    headers = based_on(note, position := guard.read_position())
    preview = note.write(headers | PREVIEW, previews=True, **CHECKED)
    assert json.loads(preview.body)["read_positions"] == position
    assert POSITION not in preview.headers

    claims = jwt.decode(token := headers["Ringfence-Grant"], options={"verify_signature": False})
    claims["scopes"][0]["apr"] = ["*"]
    headers["Ringfence-Grant"] = jwt.encode(claims, grants._key, "EdDSA", jwt.get_unverified_header(token))
    disregarding = (CHECKED | {"disregards_independent": True}, f"{position},disregards=independent")
    for options, expected in ((CHECKED, position), disregarding, ({"versioned": False}, None)):
        problem = json.loads(note.write(headers, **options).body)
        assert (problem["error"], problem.get("read_positions")) == ("approval_required", expected)


def test_a_conflict_under_a_handler_that_writes_nothing_is_no_unknown_outcome(guard, note):
    """An ORM skips its UPDATE if a person has just set the same value."""

    def load_and_skip(write):
        write.db.execute("SELECT FROM notes")
        note.sql(EDIT)

    headers = based_on(note, guard.read_position())
    assert result(note.write(headers, load_and_skip, **CHECKED)) == (503, "busy")
    assert result(note.write(headers, **CHECKED)) == STALE
    assert result(note.write(headers | {POSITION: guard.read_position()}, **CHECKED)) == CREATED


@pytest.mark.parametrize(("declare", "status"), [(lambda _: 1 / 0, 400), (lambda _: "no", 403), (bool, 200)])
def test_a_declaration_that_fails_rejects_the_write(guard, note, declare, status):
    headers = based_on(note, guard.read_position())
    assert note.write(headers, disregards_independent=declare, **CHECKED).status == status


@pytest.mark.parametrize(
    ("outer", "inner", "needed"),
    [
        ({}, {"disregards_independent": True}, None),
        ({"positions": "direct"}, {"positions": "direct"}, None),
        ({"disregards_independent": True}, {"disregards_independent": lambda _: True}, None),
        ({"positions": False, "versioned": False}, {}, "`positions`"),
        ({}, {"positions": False}, "its own version"),
        ({}, {"positions": "direct"}, "a direct read"),
        ({"disregards_independent": True}, {}, "independent columns"),
    ],
)
def test_a_view_that_calls_another_must_check_as_much(guard, note, outer, inner, needed):
    view = on_flask.guarded(guard, "note/{id}", "edit", database=bool, **CHECKED | inner)(lambda id: {})
    headers = based_on(note, f"{note.resource}={guard.read_position()}")
    with flask.Flask(__name__).test_request_context(method="PUT"):
        response = note.write(headers, lambda write: view(id=note.id), **CHECKED | outer)
    assert response.status == (403 if needed else 200)
    assert (needed or "{}") in response.body.decode()
