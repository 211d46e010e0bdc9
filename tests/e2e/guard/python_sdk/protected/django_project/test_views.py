"""Shared Django views, in a `TestCase` and with real transactions."""

import json
import uuid
from unittest import mock

import django
import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.db import DatabaseError, connection, connections, transaction
from django.http import HttpResponse
from django.test import TestCase, TransactionTestCase
from django.urls import path
from django.utils.deprecation import MiddlewareMixin
from notes.models import Note
from rest_framework.authentication import BaseAuthentication
from rest_framework.decorators import api_view, authentication_classes
from ringfence import ConfigurationError
from ringfence.guard import Guard
from ringfence.guard._database.tags import untagged
from ringfence.guard.django import connect, etag, guarded
from ringfence.testing import local_grants

# Unlike its ASGI handler, Django 4.2's test client sends `request_started` from a thread of its own.
if django.VERSION < (5,):
    mock.patch("django.test.client.sync_to_async", lambda function, **_: sync_to_async(function)).start()


def agent(request):
    return request.user if request.path.endswith("/api") else request.headers.get("Authorization")


guard = Guard(connect, agent=agent)
shared = guarded(guard, "note/{id}", "edit", protected=True)
POSITION = "Ringfence-Read-Position"
READER = {"Ringfence-Read": "true"}
BOT = {"Authorization": "bot"}
hooks = []


class LoadNote(MiddlewareMixin):
    def process_view(self, request, view, args, params):
        request.note = Note.objects.get(**params)
        if "race" in request.GET:
            with untagged():  # This stands for a person's request.
                Note.objects.update(text="person")


@etag(guard, "note/{id}")
@shared
def view(request, id):
    if request.method == "PUT":
        with transaction.atomic(durable=not connection.settings_dict["ATOMIC_REQUESTS"]):
            Note.objects.filter(id=request.GET.get("id", id)).update(text=request.GET["text"])
            transaction.on_commit(lambda: hooks.append(connection.in_atomic_block))
    return HttpResponse(request.note.text)


@etag(guard, "note/{id}")
@shared
async def async_view(request, id):
    if request.method == "PUT":
        await Note.objects.filter(id=id).aupdate(text=request.GET["text"])
    return HttpResponse(request.note.text)


@shared
def manual(request, id):
    transaction.set_autocommit(False)
    for text, end in ((request.GET["text"], transaction.commit), ("undone", transaction.rollback)):
        Note.objects.filter(id=id).update(text=text)
        end()
    transaction.set_autocommit(True)
    return HttpResponse()


@shared
def other_alias(request, id):
    Note.objects.using("second").filter(id=id).update(text=request.GET["text"])
    return HttpResponse()


@shared
def catching(request, id):
    try:
        with transaction.atomic():
            Note.objects.select_for_update(nowait="nowait" in request.GET).get(id=id)
    except DatabaseError:
        return HttpResponse(status=422)
    return HttpResponse()


class ByHeader(BaseAuthentication):
    def authenticate(self, request):
        return request.headers["Authorization"], None


@api_view(["PUT"])
@authentication_classes([ByHeader])
@shared
def api(request, id):
    return HttpResponse("private")


urlpatterns = [
    path("<int:id>/alias", other_alias),
    path("<int:id>/api", api),
    path("<int:id>", view),
    path("<int:id>/async", async_view),
    path("<int:id>/catching", catching),
    path("<int:id>/manual", manual),
]


class Cases:
    def setUp(self):
        self.grants = self.enterContext(local_grants(guard))
        self.note = Note.objects.create(text="old")
        self.url = f"/{self.note.id}"

    def headers(self, read=None):
        return BOT | {
            "If-Match": (read or self.client.get(self.url, headers=BOT | READER))["ETag"],
            "Ringfence-Grant": self.grants.issue(f"note/{self.note.id}"),
            "Idempotency-Key": str(uuid.uuid4()),
        }

    def headers_with_position(self):
        read = self.client.get(self.url, headers=BOT | READER)
        headers = self.headers(read) | {POSITION: read[POSITION].partition(",")[0].partition("=")[2]}
        del headers["If-Match"]
        return headers

    def put(self, suffix, headers=None):
        return self.client.put(self.url + suffix, headers=headers).status_code, Note.objects.get(
            id=self.note.id
        ).text

    def test_a_persons_edit_makes_the_agent_read_again(self):
        for suffix in ("", "/async"):
            headers = self.headers()
            assert self.put(f"{suffix}?text=person") == (200, "person")
            assert self.put(f"{suffix}?text=agent", BOT) == (428, "person")
            assert self.put(f"{suffix}?text=agent", headers) == (412, "person")
            assert self.put(f"{suffix}?text=agent", self.headers()) == (200, "agent")

    def test_an_etag_notices_the_tests_own_update(self):
        headers = self.headers()
        Note.objects.update(text="person")
        assert self.put("?text=agent", headers) == (412, "person")

    def test_a_task_that_saves_its_old_object_does_not_revive_an_etag(self):
        read = self.client.get(self.url, headers=READER)
        assert self.put("?text=agent", self.headers(read)) == (200, "agent")
        self.note.save(update_fields=["text"])
        assert self.put("?text=late", self.headers(read)) == (412, "old")

    def test_an_etag_is_never_newer_than_the_content(self):
        async def get_async(url, headers):
            return await self.async_client.get(url, headers=headers)

        for get, suffix in ((self.client.get, ""), (async_to_sync(get_async), "/async")):
            self.note.save()
            read = get(f"{self.url}{suffix}?race", headers=READER)
            assert read.content == b"old"
            assert self.put("?text=agent", self.headers(read)) == (412, "person")

    def test_another_row_is_out_of_scope(self):
        other = Note.objects.create(text="old")
        assert self.put(f"?text=agent&id={other.id}", self.headers()) == (403, "old")
        assert not Note.objects.filter(text="agent")


class InOneTransaction(Cases, TestCase):
    def test_people_keep_the_etags_of_conditional_get(self):
        with self.modify_settings(MIDDLEWARE={"prepend": "django.middleware.http.ConditionalGetMiddleware"}):
            assert "Ringfence-Version" not in self.client.get(self.url)
            assert self.put("?text=agent", self.headers()) == (200, "agent")

    def test_a_write_with_a_position_names_the_test_class_that_can_check_it(self):
        headers = self.headers_with_position()
        Note.objects.update(text="person")
        with pytest.raises(ConfigurationError, match="TransactionTestCase"):
            self.put("?text=agent", headers)
        assert Note.objects.get().text == "person"


class WithCommits(Cases, TransactionTestCase):
    databases = "__all__"

    def test_a_position_is_checked(self):
        headers = self.headers_with_position()
        Note.objects.update(text="person")
        assert self.put("?text=agent", headers) == (412, "person")
        assert self.put("?text=agent", self.headers_with_position()) == (200, "agent")

    def test_a_caught_lock_timeout_is_busy(self):
        with transaction.atomic("second"), connections["second"].cursor() as person:
            person.execute("SELECT FROM notes_note FOR UPDATE")
            assert self.put("/catching?nowait", self.headers()) == (422, "old")
            assert self.put("/catching", self.headers()) == (503, "old")

    def test_only_people_write_through_another_alias(self):
        with pytest.raises(ConfigurationError, match="outside a guarded write"):
            self.put("/alias?text=agent", self.headers())
        assert Note.objects.get().text == "old"
        assert self.put("/alias?text=person") == (200, "person")

    def test_a_lookup_shows_the_response_only_to_its_account(self):
        for suffix in ("?text=agent", "/api"):
            self.put(suffix, headers := self.headers())
            key = headers["Idempotency-Key"]
            headers["Ringfence-Lookup"] = json.dumps({"method": "PUT", "keys": [key], "responses": True})
            del headers["Authorization"]
            for user in (BOT, {"Authorization": "bot2"}, {}):
                record = self.client.get(self.url + suffix, headers=headers | user).json()["records"][key]
                assert (record["state"], bool(record["body"])) == ("succeeded", user == BOT)

    def test_hooks_run_after_the_real_commit_and_not_for_a_replay(self):
        for is_atomic in (False, True):
            hooks.clear()
            with mock.patch.dict(connection.settings_dict, ATOMIC_REQUESTS=is_atomic):
                headers = self.headers()
                assert self.put("?text=agent", headers) == self.put("?text=agent", headers) == (200, "agent")
            assert hooks == [False]

    def test_a_rollback_returns_to_the_last_commit(self):
        assert self.put("/manual?text=person") == (200, "person")
        assert self.put("/manual?text=agent", self.headers()) == (200, "agent")
