"""Undeclared routes, routers, and views that catch errors."""

import json
import uuid
from contextlib import suppress
from unittest import mock

import pytest
from asgiref.sync import async_to_sync
from django.db import DatabaseError, IntegrityError, connection, connections, transaction
from django.db.models.signals import post_delete
from django.http import HttpResponse
from django.test import TransactionTestCase, override_settings
from django.urls import path
from notes.models import Note, Tag
from rest_framework.authentication import BaseAuthentication
from rest_framework.decorators import api_view, authentication_classes
from ringfence import ConfigurationError
from ringfence.guard import DISCOVERY_PATH, Guard
from ringfence.guard.django import connect, discovery, etag, guarded, start
from ringfence.testing import local_grants

READER = {"Ringfence-Read": "true"}
BOT, ANN = {"Authorization": "bot"}, {"Authorization": "ann"}
STANDBY = "test_sharing.Standby"
MIDDLEWARE = "ringfence.guard.django.LookupMiddleware"
events = []


def agent(request):
    user = request.user if request.path.endswith("/api") else request.headers.get("Authorization")
    return user if user == "bot" else None


guard = Guard(connect, agent=agent, unguarded=["POST /{id}/login"])
shared = guarded(guard, "note/{id}", "edit", protected=True, positions=False)


class Standby:
    def db_for_read(self, model, **hints):
        return "second"

    def db_for_write(self, model, **hints):
        return "default"


class ByHeader(BaseAuthentication):
    def authenticate(self, request):
        events.append("login")
        return request.headers.get("Authorization"), None


def undeclared(request, id):
    events.append("handler")
    return HttpResponse()


@etag(guard, "note/{id}")
@shared
def append(request, id):
    note = request.note if "early" in request.GET else Note.objects.get(id=id)
    if request.method == "PATCH":
        note.text += "!"
        note.save()
    return HttpResponse(note.text)


@shared
def delete_all(request, id):
    with suppress(DatabaseError):
        Note.objects.all().delete()
    return HttpResponse()


def add_tags(request, id):
    def add(name, note_id=id):
        return Tag.objects.create(name=name, note_id=note_id)

    steps = [
        lambda: add("a"),
        lambda: add("a"),
        lambda: add("orphan", -1),
        lambda: Tag.objects.update(name=None),
        lambda: Tag.objects.bulk_create([Tag(name=name, note_id=id) for name in "ba"], batch_size=1),
        lambda: connection.cursor().execute("UPDATE notes_tag SET name = NULL"),
        transaction.atomic(lambda: (add("c"), add("orphan", -1))),
        transaction.atomic(lambda: (add("d", -1), Tag.objects.filter(name="d").update(note_id=id))),
        lambda: add("e"),
    ]
    failed = []
    for number, step in enumerate(steps):
        try:
            step()
        except IntegrityError:
            failed.append(number)
    return HttpResponse(failed, status=int(request.GET.get("status", 200)))


urlpatterns = [
    path("<int:id>", append),
    path("<int:id>/all", delete_all),
    path("<int:id>/tags", shared(add_tags)),
    path(
        "<int:id>/commits",
        guarded(guard, "note/{id}", "tag", protected=True, positions=False, atomic=True, business_key=str)(
            add_tags
        ),
    ),
    path("<int:id>/login", undeclared),
    path("<int:id>/archive", undeclared),
    path("<int:id>/api", api_view(["POST"])(authentication_classes([ByHeader])(undeclared))),
    discovery,
]


@override_settings(ROOT_URLCONF=__name__)
class Sharing(TransactionTestCase):
    databases = "__all__"

    def setUp(self):
        self.grants = self.enterContext(local_grants(guard))
        self.note = Note.objects.create(text="old")
        self.url = f"/{self.note.id}"
        events.clear()

    def headers(self, scope=None):
        return BOT | {
            "If-Match": self.client.get(self.url, headers=BOT | READER)["ETag"],
            "Ringfence-Grant": self.grants.issue(scope or f"note/{self.note.id}"),
            "Idempotency-Key": str(uuid.uuid4()),
        }

    def warnings_at_startup(self):
        with self.assertLogs("ringfence.guard", "DEBUG") as logs:
            start()
        return " ".join(line for line in logs.output if line.startswith("WARNING"))

    def test_only_refused_views_answer_lookups(self):
        def is_fenced(view, method="POST"):
            lookup = {"Ringfence-Lookup": json.dumps({"method": method, "keys": ["a"]})}
            response = self.client.get(f"{self.url}/{view}", headers=self.headers() | lookup)
            return response.get("Ringfence-Outcome") == "lookup" and response.json()["fenced"]

        assert is_fenced("archive") and is_fenced("api") and is_fenced("login", "PUT")
        assert "handler" not in events
        assert not any(is_fenced("login", method) for method in ("POST", "post", "GET"))
        assert not is_fenced("missing")

    def test_agents_write_only_to_guarded_and_listed_views(self):
        for suffix, expected in (("/archive", ["handler"]), ("/api", ["login", "handler"])):
            for headers in (BOT, {"Ringfence-Preview": "true"}):
                response = self.client.post(self.url + suffix, headers=headers)
                assert (response.status_code, response.json()["error"]) == (403, "forbidden")
            assert "handler" not in events

            for headers in (ANN, {}):
                events.clear()
                assert self.client.post(self.url + suffix, headers=headers).status_code == 200
                assert events == expected
            events.clear()
        assert self.client.post(f"{self.url}/login", headers=BOT).status_code == 200

    def test_startup_reports_what_is_missing(self):
        with self.settings(DATABASE_ROUTERS=[STANDBY]):
            assert not self.warnings_at_startup()

        with self.settings(MIDDLEWARE=[]), pytest.raises(ConfigurationError, match=MIDDLEWARE):
            start()
        with mock.patch.dict(vars(transaction)), pytest.raises(ConfigurationError, match="Django lacks"):
            del transaction.mark_for_rollback_on_error
            start()

    @override_settings(DATABASE_ROUTERS=[STANDBY])
    def test_only_people_read_from_a_lagging_standby(self):
        async def patch_async(url, headers):
            return await self.async_client.patch(url, headers=headers)

        with transaction.atomic("second"), connections["second"].cursor() as standby:
            standby.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; TABLE notes_note")
            Note.objects.update(text="person")
            for query in ("", "?early"):
                assert self.client.get(self.url + query, headers=BOT).content == b"person"
            for patch in (self.client.patch, async_to_sync(patch_async)):
                for query in ("", "?early"):
                    assert patch(self.url + query, headers=self.headers()).status_code == 200
                    assert self.client.get(self.url, headers=ANN).content == b"old"
        assert Note.objects.get().text == "person!!!!"

    def test_a_rejected_delete_removes_no_files_even_if_the_view_catches_it(self):
        def remove_file(instance, **_):
            events.append(instance.text)

        Note.objects.create(text="foreign")
        post_delete.connect(remove_file, Note)
        self.addCleanup(post_delete.disconnect, remove_file, Note)
        response = self.client.delete(f"{self.url}/all", headers=self.headers())
        assert (response.json()["error"], events, Note.objects.count()) == ("out_of_scope", [], 2)
        response = self.client.delete(f"{self.url}/all", headers=self.headers("note/**"))
        assert (response.status_code, sorted(events)) == (200, ["foreign", "old"])

    def test_a_view_in_autocommit_recovers_from_integrity_errors(self):
        for suffix in ("/tags", "/commits"):
            for headers in (ANN, self.headers()):
                assert self.client.put(self.url + suffix, headers=headers).content == b"123456"
                assert sorted(tag.name for tag in Tag.objects.all()) == ["a", "d", "e"]
                Tag.objects.all().delete()

        headers = self.headers()
        assert self.client.put(f"{self.url}/tags?status=409", headers=headers).status_code == 409
        assert sorted(tag.name for tag in Tag.objects.all()) == ["a", "d", "e"]

    def test_a_read_and_the_discovery_document_name_the_resource(self):
        assert self.client.get(self.url, headers=BOT)["Ringfence-Resource"] == f"note/{self.note.id}"
        document = self.client.get(DISCOVERY_PATH).json()
        assert document["reads"] == [{"path": "/{id}", "resource": "note/{id}"}]
        assert {route["read"] for route in document["routes"]} == {"/{id}"}
