"""The Django decorator, with and without ATOMIC_REQUESTS and Django REST framework."""

import asyncio
import io
import json
from importlib import import_module

import django
import psycopg
import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.conf import settings
from django.db import connection
from django.test import AsyncRequestFactory, Client, override_settings
from django.test.client import encode_multipart
from psycopg.conninfo import conninfo_to_dict
from ringfence import ConfigurationError
from ringfence.guard import DISCOVERY_PATH, Guard
from ringfence.guard.django import connect, start

from guard.sql.support import PREVIEW, error_of

from .support import JWKS, approved, headers_for, lookup_for, unapproved

URLS = f"{__package__}.django_urls"


@pytest.fixture(scope="module")
def client(shared_dsn):
    options = conninfo_to_dict(shared_dsn)
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}
    settings.configure(
        DATABASES={"default": database, "sqlite": {"ENGINE": "django.db.backends.sqlite3"}},
        MIDDLEWARE=["ringfence.guard.django.LookupMiddleware"],
        REST_FRAMEWORK={"UNAUTHENTICATED_USER": None, "DEFAULT_AUTHENTICATION_CLASSES": []},
        ROOT_URLCONF=URLS,
        SECRET_KEY="test",
    )
    django.setup()
    start()
    yield Client()
    import_module(URLS).GUARD.close()
    connection.close()


@pytest.mark.parametrize("atomic_requests", [False, True])
def test_only_a_successful_write_commits_but_every_fence_does(client, name, stored, atomic_requests):
    def put(headers, body=""):
        return client.put(f"/v1/items/{name}", body, "application/json", headers=headers)

    connection.settings_dict["ATOMIC_REQUESTS"] = atomic_requests
    committed = import_module(URLS).committed
    older, newer = headers_for(name), headers_for(name)
    assert put(newer, "true").status_code == 404
    assert put(newer, '"tuple"').status_code == 409
    with pytest.raises(ConfigurationError, match="ended"):
        put(newer, '"rollback"')
    assert error_of(put(older)) == (409, "stale_fence")
    assert put(newer | PREVIEW).json()["refused"] is None
    assert (stored(), committed.count(name)) == (False, 0)
    assert [put(newer).headers["ringfence-outcome"] for _ in range(2)] == ["created", "replayed"]
    assert (stored(), committed.count(name)) == (True, 1)


def test_writes_and_lookups_need_the_middleware(client, name):
    def write(client):
        return client.put(f"/v1/items/{name}", "", "application/json", headers=headers).headers

    def look_up(method, path):
        return Client().get(path, headers=lookup_for(name, method=method)).get("ringfence-guard")

    headers = headers_for(name)
    with override_settings(MIDDLEWARE=[]), pytest.raises(ConfigurationError, match="LookupMiddleware"):
        write(Client())
    guard_id = write(client)["ringfence-guard"]
    assert look_up("PUT", "/invoices/1") == look_up("POST", "/function/a") == guard_id
    assert look_up("POST", "/v1/items/a") is None


def test_only_the_declared_methods_are_served_and_discovered(client):
    routes = [(route["method"], route["path"]) for route in client.get(DISCOVERY_PATH).json()["routes"]]
    assert routes == [
        ("PUT", "/v1/items/{*id}"),
        ("PUT", "/v1/old-items/{id}"),
        ("PUT", "/upload/{id}"),
        ("PATCH", "/account/{id}"),
        ("PUT", "/account/{id}"),
        ("POST", "/function/{id}"),
        ("POST", "/guarded/{id}"),
        ("PUT", "/invoices/{pk}"),
    ]
    assert client.get("/v1/items/a").status_code == 405


@pytest.mark.parametrize(
    ("method", "path", "expected"), [("PUT", "upload", {"a": "one"}), ("POST", "function", "one")]
)
def test_multipart_form_is_fingerprinted_by_its_content(client, name, method, path, expected):
    headers = headers_for(name, {})
    del headers["Content-Type"]

    def send(boundary, content):
        body = encode_multipart(boundary, {"text": "a", "file": io.BytesIO(content)})
        return client.generic(
            method, f"/{path}/{name}", body, f"multipart/form-data; boundary={boundary}", headers=headers
        )

    assert [send(boundary, b"one").json() for boundary in ("first", "second")] == [expected] * 2
    assert error_of(send("first", b"two")) == (422, "fingerprint_conflict")


@pytest.mark.matrix_except("201-change0-True", "*-False")
@pytest.mark.parametrize("atomic_requests", [False, True])
@pytest.mark.parametrize(
    ("status", "change"),
    [
        (201, {}),
        (201, {"Accept": "text/plain"}),
        (201, {"query": "?format=txt"}),
        (201, {"Content-Type": "application/x-www-form-urlencoded", "body": "amount=5"}),
        (400, {"body": '{"amount": "x"}'}),
        (400, {"body": "{"}),
        (401, {"Authorization": None}),
        (403, {"Authorization": "guest"}),
        (406, {"Accept": "image/png"}),
        (409, {"body": '{"amount": 0}'}),
        (415, {"Content-Type": "text/csv"}),
    ],
)
def test_rest_framework_responds_as_without_the_guard(client, name, stored, atomic_requests, status, change):
    def observe(path):
        options = (
            headers_for(name, {}) | {"Authorization": "admin", "body": '{"amount": 5}', "query": ""} | change
        )
        url, body, kind = (
            f"/{path}/{name}{options.pop('query')}",
            options.pop("body"),
            options.pop("Content-Type"),
        )
        is_sent = {k: v and (path == "guarded" or not k.startswith("Ringfence")) for k, v in options.items()}
        response = client.generic(
            "POST", url, body, kind, headers={k: options[k] for k in is_sent if is_sent[k]}
        )
        sent = {k.lower(): v for k, v in response.headers.items() if not k.startswith(("ringfence", "idem"))}
        return response.status_code, sent, response.content

    connection.settings_dict["ATOMIC_REQUESTS"] = atomic_requests
    expected = observe("plain")
    assert (observe("guarded"), expected[0], stored()) == (expected, status, status < 400)


@pytest.mark.parametrize("action", ["edit", "pay"])
def test_disconnect_rolls_back_an_async_view_unless_it_has_an_external_effect(client, name, stored, action):
    view, older, newer = import_module(URLS).ASYNC_VIEWS[action], headers_for(name, {}), headers_for(name, {})

    def request_with(headers):
        request = AsyncRequestFactory().generic("POST", f"/{action}", headers=headers)
        request.paused, request.resume = asyncio.Event(), asyncio.Event()
        return request

    async def disconnect():
        request = request_with(newer)
        task = asyncio.create_task(view(request, id=name))
        await request.paused.wait()
        task.cancel()
        if action == "pay":
            await asyncio.sleep(0)
            request.resume.set()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert await sync_to_async(stored)() == (action == "pay")
        return await asyncio.wait_for(view(request_with(older), id=name), 30)

    assert json.loads(async_to_sync(disconnect)().content)["error"] == "stale_fence"


def test_unsupported_set_up_fails_at_the_start(client, monkeypatch):
    with pytest.raises(ConfigurationError, match="set its ENGINE"):
        Guard(lambda: connect("sqlite"), jwks=JWKS).start()
    monkeypatch.setitem(
        connection.settings_dict["OPTIONS"], "isolation_level", psycopg.IsolationLevel.SERIALIZABLE
    )
    with pytest.raises(ConfigurationError, match=r"cannot guard view: .* use READ COMMITTED"):
        start()


def test_each_spelling_of_a_model_key_names_the_same_resource(client):
    def put(key, lease):
        return client.put(f"/invoices/{key}", "{}", "application/json", headers=headers_for(lease, {}))

    assert error_of(put("07", lease="07")) == (403, "out_of_scope")
    assert put("07", lease="7").json() == "item/7"


def test_an_inherited_action_beside_guarded_ones_is_closed_to_agents(client):
    assert error_of(client.delete("/invoices/7", headers=headers_for("7", {}))) == (403, "forbidden")


@pytest.mark.matrix_except("X-Region")
@pytest.mark.parametrize("header", ["X-Account", "X-Region"])
def test_a_retry_must_repeat_a_header_that_the_view_reads(client, name, header):
    headers = headers_for(f"{name}/account", {})
    sent = ({header: "a"}, {header: "a", "X-Unread": "a"}, {header: "b"})
    statuses = [client.put(f"/account/{name}", headers=headers | each).status_code for each in sent]
    assert statuses == [200, 200, 422]


def test_an_approval_fits_only_the_method_that_asked(client, name):
    url, item = f"/account/{name}", f"{name}/account"
    command = client.patch(url, headers=unapproved(approved(item, None))).json()["command"]
    for headers in (approved(item, command), approved(item, None)):
        assert error_of(client.put(url, headers=headers)) == (409, "approval_mismatch")
    assert client.patch(url, headers=approved(item, command)).status_code == 200
