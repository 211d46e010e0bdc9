"""The Django decorator, with and without ATOMIC_REQUESTS."""

import django
import pytest
from django.conf import settings
from django.db import connection, transaction
from django.http import Http404
from django.test import Client
from django.urls import include, path, re_path
from psycopg.conninfo import conninfo_to_dict
from ringfence.guard import DISCOVERY_PATH, Guard
from ringfence.guard.django import connect, discovery, guarded

from guard.support import PREVIEW, error_of

from .support import JWKS, create, headers_for

GUARD = Guard(connect, jwks=JWKS)
committed = []


@guarded(GUARD, "item/{id}", "put", methods=["PUT"], previews=True)
def view(request, write, id):
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO items VALUES (%s, %s)", [id, create(write)])
    transaction.on_commit(lambda: committed.append(id))
    if write.command:
        raise Http404
    return {"id": id}


urlpatterns = [
    path("v1/", include([path("items/<path:id>", view), re_path(r"^old-items/(?P<id>\w+)$", view)])),
    discovery,
]


@pytest.fixture(scope="module")
def client(shared_dsn):
    options = conninfo_to_dict(shared_dsn)
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}
    settings.configure(DATABASES={"default": database}, ROOT_URLCONF=__name__, SECRET_KEY="test")
    django.setup()
    yield Client()
    GUARD.close()
    connection.close()


@pytest.mark.parametrize("atomic_requests", [False, True])
def test_only_a_successful_write_commits_but_every_fence_does(client, name, stored, atomic_requests):
    def put(headers, body=""):
        return client.put(f"/v1/items/{name}", body, "application/json", headers=headers)

    connection.settings_dict["ATOMIC_REQUESTS"] = atomic_requests
    older, newer = headers_for(name), headers_for(name)
    assert put(newer, "true").status_code == 404
    assert error_of(put(older)) == (409, "stale_fence")
    assert put(newer | PREVIEW).json()["refused"] is None
    assert (stored(), committed.count(name)) == (False, 0)
    assert [put(newer).headers["ringfence-outcome"] for _ in range(2)] == ["created", "replayed"]
    assert (stored(), committed.count(name)) == (True, 1)


def test_only_the_declared_methods_are_served_and_discovered(client):
    routes = [(route["method"], route["path"]) for route in client.get(DISCOVERY_PATH).json()["routes"]]
    assert routes == [("PUT", "/v1/items/{*id}"), ("PUT", "/v1/old-items/{id}")]
    assert client.get("/v1/items/a").status_code == 405
