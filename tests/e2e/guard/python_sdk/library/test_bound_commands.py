"""A command hides its credentials, and no retry or approval fits another route or another header."""

import json
import uuid
from contextlib import nullcontext, suppress
from dataclasses import replace
from typing import Annotated

import flask
import pytest
from fastapi import Depends, FastAPI, Request
from fastapi.testclient import TestClient
from psycopg import Connection
from ringfence.fingerprint import fingerprint
from ringfence.guard import Guard, Route, Write
from ringfence.guard import fastapi as on_fastapi
from ringfence.guard import flask as on_flask

from guard.sql.support import PREVIEW, claims_of

from .support import CONCEALED, JWKS, approved, headers_for, outcome, request_for, unapproved, vectors

ROUTE = Route("item/{id}", "put", versioned=False, previews=True)
LOGIN = {"user": {"name": "ann", "password": "hunter2"}}


def write(guard, db, name, headers, body=None, path="/items"):
    request = request_for(name, {}, b"" if body is None else json.dumps(body).encode())
    request = replace(request, path=f"{path}/{name}", headers=headers)
    return guard.execute(db, ROUTE, request, lambda write: {"length": len(str(write.command))})


def test_concealed_commands_match_the_vectors(guard, db, monkeypatch):
    file = vectors("concealed-commands")
    verify = guard._keys.verify
    monkeypatch.setattr(guard._keys, "verify", lambda *call: verify(*call) | {"principal": file["principal"]})
    route = Route("note/{id}", file["action"], versioned=False, previews=True)

    with db.transaction(force_rollback=True):
        db.execute(f"""CREATE OR REPLACE FUNCTION ringfence.command_key() RETURNS text LANGUAGE sql
            AS $$ SELECT '{file["key"]}' $$""")
        for case in file["cases"]:
            request = request_for("7", PREVIEW, json.dumps(case["command"]).encode())
            preview = guard.execute(db, route, request, lambda write: {}, commit=False)
            assert json.loads(preview.body)["command"] == case["concealed"]


def test_an_approver_gets_an_hmac_that_binds_the_password_on_every_replica(guard, db, shared_dsn, name):
    held = write(guard, db, name, unapproved(approved(name, None)), LOGIN)
    command = json.loads(held.body)["command"]
    assert command["body"] == {"user": {"name": "ann", "password": CONCEALED}} and b"hunter2" not in held.body

    headers, other = approved(name, command), {"user": {"name": "ann", "password": "other"}}
    with Guard(shared_dsn, jwks=JWKS) as replica:
        outcomes = [outcome(write(replica, db, name, headers, body)) for body in (other, LOGIN, LOGIN, other)]
    assert outcomes == ["approval_mismatch", "created", "replayed", "fingerprint_conflict"]


def test_the_record_of_a_plain_password_from_0_1_9_is_replayed(guard, db, name):
    headers, resource = headers_for(name, {}), f"item/{name}"
    assert outcome(write(guard, db, name, headers, LOGIN)) == "created"
    plain = fingerprint(claims_of(headers["Ringfence-Grant"])["tenant"], resource, "put", LOGIN)
    update = "UPDATE ringfence.operations SET fingerprint = %s WHERE resource = %s AND fingerprint <> %s"
    assert db.execute(update, [plain, resource, plain]).rowcount == 1
    assert outcome(write(guard, db, name, headers, LOGIN)) == "replayed"


def test_the_approval_and_record_of_0_2_0_fit_although_more_names_are_concealed(guard, db, name):
    body = LOGIN | {"github_token": "t"}
    command = json.loads(write(guard, db, name, unapproved(approved(name, None)), body).body)["command"]
    assert command["body"]["github_token"] == CONCEALED

    # The record gets the fingerprint of the approval.
    command["body"]["github_token"] = "t"
    headers = approved(name, command)
    assert outcome(write(guard, db, name, headers, body)) == "created"
    retries = [write(guard, db, name, unapproved(headers), body | {"github_token": it}) for it in "tu"]
    assert [*map(outcome, retries)] == ["replayed", "fingerprint_conflict"]


def test_without_an_adapter_an_approval_fits_the_route_that_asked_or_a_computed_command(guard, db, name):
    held = write(guard, db, name, unapproved(approved(name, None)), path="/enable")
    command = json.loads(held.body)["command"]
    assert command == {"body": None, "route": "PUT enable"}

    headers = approved(name, command)
    for body in (None, command):
        assert outcome(write(guard, db, name, headers, body, "/disable")) == "approval_mismatch"
    assert outcome(write(guard, db, name, headers, path="/enable")) == "created"
    assert outcome(write(guard, db, name, approved(name, None), path="/enable")) == "created"


def fastapi_client(guard, db, paths, read=lambda request: None, **options):
    app = FastAPI()

    def handler(request: Request, db: Annotated[Connection, Depends(lambda: db)], write: Write):
        return {"account": read(request)}

    for path in paths:
        app.post(path)(on_fastapi.guarded(guard, "item/{id}", "put", versioned=False, **options)(handler))
    on_fastapi.install(app)
    return TestClient(app)


def flask_client(guard, db, paths, read=lambda request: None, **options):
    app = flask.Flask(__name__)
    app.testing = True

    @on_flask.guarded(guard, "item/{id}", "put", database=lambda: nullcontext(db), versioned=False, **options)
    def view(write, id):
        return {"account": read(flask.request)}

    for path in paths:
        app.post(path.replace("{id}", "<id>"))(view)
    on_flask.install(app)
    return app.test_client()


def problem_of(response):
    return json.loads(response.text)


def result(response):
    return response.headers.get("ringfence-outcome") or problem_of(response)["error"]


@pytest.mark.parametrize("client_of", [fastapi_client, flask_client])
def test_an_approval_fits_only_the_route_that_asked(guard, db, name, client_of):
    client = client_of(guard, db, ["/{id}/enable", "/{id}/disable"])
    enable, disable = f"/{name}/enable", f"/{name}/disable"
    command = problem_of(client.post(enable, headers=unapproved(approved(name, None))))["command"]
    assert command == {"body": None, "route": "POST enable"}

    # This is also the form of an approval that was open during the upgrade.
    computed = problem_of(client.post(enable, headers=approved(name, None)))
    assert computed["error"] == "approval_mismatch" and "its own action" in computed["detail"]

    headers = approved(name, command)
    outcomes = [result(client.post(url, headers=headers)) for url in (disable, enable, enable, disable)]
    assert outcomes == ["approval_mismatch", "created", "replayed", "fingerprint_conflict"]


@pytest.mark.matrix_except("fastapi_client")
@pytest.mark.parametrize("client_of", [fastapi_client, flask_client])
def test_the_only_route_keeps_its_command_and_its_records_outlast_a_second(guard, db, name, client_of):
    client, url = client_of(guard, db, ["/{id}/enable", "/v2/{id}/enable"]), f"/{name}/enable"
    headers = approved(name, None)
    assert problem_of(client.post(url, headers=unapproved(headers)))["command"] is None
    assert result(client.post(url, headers=headers)) == "created"

    client = client_of(guard, db, ["/{id}/enable", "/{id}/disable"])
    assert result(client.post(url, headers=headers)) == "replayed"
    assert result(client.post(f"/{name}/disable", headers=headers)) == "fingerprint_conflict"


def catching(request):
    with suppress(Exception):
        return request.headers["X-Account"]


@pytest.mark.matrix_except("flask_client-<lambda>1", "fastapi_client-catching")
@pytest.mark.parametrize(
    ("client_of", "read"),
    [
        (fastapi_client, lambda request: request.headers.get("x-account")),
        (fastapi_client, catching),
        (flask_client, lambda request: request.headers.get("X-Account")),
        (flask_client, lambda request: request.environ["HTTP_X_ACCOUNT"]),
    ],
)
def test_a_retry_must_repeat_a_header_that_the_handler_reads(guard, db, name, client_of, read):
    def post(account, **options):
        client = client_of(guard, db, ["/{id}"], read, **options)
        return result(client.post(f"/{name}", headers=headers | {"X-Account": account}))

    headers = headers_for(name, {})
    assert [post(account) for account in "aab"] == ["created", "replayed", "fingerprint_conflict"]

    headers = headers_for(name, {})
    listed = [post(account, command_headers=["X-Account"]) for account in "aab"]
    assert listed == ["created", "replayed", "fingerprint_conflict"]

    headers = headers_for(name, {})
    assert [post(account, ignore=["X-Account"]) for account in "ab"] == ["created", "replayed"]


@pytest.mark.matrix_except("x-card-token")
@pytest.mark.parametrize("header", ["x-account", "x-card-token"])
def test_an_approval_binds_a_header_that_the_handler_reads_on_every_replica(db, shared_dsn, name, header):
    def read(request):
        with suppress(Exception):
            return request.headers.get(header)

    def post(guard, headers, value):
        client = fastapi_client(guard, db, ["/{id}"], read)
        return client.post(f"/{name}", headers=headers | {header: value, "X-Unread": str(uuid.uuid4())})

    with Guard(shared_dsn, jwks=JWKS) as guard, Guard(shared_dsn, jwks=JWKS) as replica:
        asked_again = post(guard, approved(name, None), "a")
        assert result(asked_again) == "approval_required"
        command = asked_again.json()["command"]
        assert command["headers"] == {header: "a" if header == "x-account" else CONCEALED}

        # From now on, the first request has the header.
        headers = approved(name, command)
        assert post(guard, unapproved(headers), "a").json()["command"] == command
        outcomes = [result(post(replica, headers, value)) for value in "bab"]
        assert outcomes == ["approval_mismatch", "created", "fingerprint_conflict"]

    with Guard(shared_dsn, jwks=JWKS) as restarted:
        retries = [result(post(restarted, unapproved(headers), value)) for value in "ab"]
    assert retries == ["replayed", "fingerprint_conflict"]


@pytest.mark.matrix_except("flask_client")
@pytest.mark.parametrize("client_of", [fastapi_client, flask_client])
def test_a_handler_may_log_all_headers_and_read_those_of_the_caller(guard, db, name, client_of):
    def read(request):
        return [
            dict(request.headers),
            *map(request.headers.get, ("Authorization", "X-Forwarded-For", "X-No")),
        ]

    headers = headers_for(name, {"X-Account": "a", "Authorization": "a", "X-Forwarded-For": "a"})
    client, changed = client_of(guard, db, ["/{id}"], read), {"X-Account": "b", "X-Forwarded-For": "b"}
    assert result(client.post(f"/{name}", headers=headers)) == "created"
    assert result(client.post(f"/{name}", headers=headers | changed)) == "replayed"


def test_a_header_that_a_dependency_reads_enters_the_command(guard, db, name):
    app = FastAPI()

    def account(request: Request):
        return request.headers.get("x-account"), request.headers["x-api-key"]

    @app.post("/{id}")
    @on_fastapi.guarded(guard, "item/{id}", "put", versioned=False)
    def handler(
        db: Annotated[Connection, Depends(lambda: db)], _: Annotated[str, Depends(account)], write: Write
    ):
        return {}

    def post(account, key):
        return result(client.post(f"/{name}", headers=headers | {"X-Account": account, "X-API-Key": key}))

    on_fastapi.install(app)
    client, headers = TestClient(app), headers_for(name, {})
    assert [post("a", "1"), post("a", "2"), post("b", "1")] == ["created", "replayed", "fingerprint_conflict"]

    # Only a record from 0.1.9 can lack a header that was sent.
    headers = headers_for(name, {})
    assert result(client.post(f"/{name}", headers=headers | {"X-API-Key": "1"})) == "created"
    assert post("a", "1") == "fingerprint_conflict"
    db.execute(
        """UPDATE ringfence.operations SET headers = replace(headers::text, 'ringfence-reads', 'x')::jsonb
        WHERE key = %s""",
        [headers["Idempotency-Key"]],
    )
    assert post("a", "1") == "replayed"
