"""A view's explicit commit is real, and an agent's request writes only in a guarded view."""

import threading
import uuid
from contextlib import suppress

from asgiref.sync import async_to_sync
from asgiref.testing import ApplicationCommunicator
from channels.generic.websocket import WebsocketConsumer
from django.db import DatabaseError, transaction
from django.http import Http404, HttpResponse, StreamingHttpResponse
from django.test import TestCase, TransactionTestCase, override_settings
from django.urls import path
from notes.models import Note
from rest_framework.decorators import api_view
from rest_framework.exceptions import ValidationError
from ringfence.guard import Guard
from ringfence.guard.django import connect, etag, guarded
from ringfence.testing import local_grants

guard = Guard(connect, agent=lambda request: "bot" if "Authorization" in request.headers else None)
BOT, READER = {"Authorization": "bot"}, {"Ringfence-Read": "true"}
events = []


def append():
    note = Note.objects.get()
    note.text += "!"
    note.save()
    return "saved"


def append_with_hook():
    append()
    transaction.on_commit(transaction.atomic(durable=True)(append))


def manual():
    transaction.set_autocommit(False)
    append()
    transaction.commit()
    Note.objects.update(text="never committed")


def refuse(error):
    raise error


STEPS = {
    "save": append,
    "block": transaction.atomic(append),
    "durable": transaction.atomic(durable=True)(append),
    "durable-with-hook": transaction.atomic(durable=True)(append_with_hook),
    "manual": manual,
    "hook": lambda: transaction.on_commit(lambda: events.append("hook")),
    "look": lambda: events.append(Note.objects.using("second").get().text),
    "outside": lambda: Note.objects.exclude(text="").update(id=0),
    "crash": lambda: 1 / 0,
    "missing": lambda: refuse(Http404()),
    "invalid": lambda: refuse(ValidationError("declined")),
}


def edit(request, id):
    for step in request.GET["steps"].split():
        STEPS[step]()
    return HttpResponse()


def declared(**options):
    return guarded(guard, "note/{id}", "edit", protected=True, ignore=["steps"], **options)(edit)


def unchecked(request):
    return HttpResponse(append())


urlpatterns = [
    path("<int:id>", etag(guard, "note/{id}")(lambda request, id: HttpResponse())),
    path("<int:id>/plain", declared(atomic=False)),
    path("<int:id>/undecided", declared()),
    path("<int:id>/atomic", declared(atomic=True)),
    path("<int:id>/api", api_view(["PUT"])(declared(atomic=False))),
    path("get", unchecked),
    path("api-get", api_view(["GET"])(unchecked)),
    path("stream", lambda request: StreamingHttpResponse(append() for _ in range(1))),
]
MIDDLEWARE = ["ringfence.guard.django.LookupMiddleware"]


class Agent:
    def setUp(self):
        self.grants = self.enterContext(local_grants(guard))
        self.client.raise_request_exception = False
        self.reset()

    def reset(self):
        events.clear()
        Note.objects.all().delete()
        self.id = Note.objects.create(text="old").pk

    def put_twice(self, steps, route="plain"):
        """Return the statuses of a write and of its retry, and then the note's text."""
        self.reset()
        headers = BOT | {
            "Idempotency-Key": str(uuid.uuid4()),
            "Ringfence-Grant": self.grants.issue(f"note/{self.id}"),
            "If-Match": self.client.get(f"/{self.id}", headers=READER)["ETag"],
        }
        self.responses = [self.client.put(f"/{self.id}/{route}?steps={steps}", headers=headers) for _ in "12"]
        return *(each.status_code for each in self.responses), Note.objects.get().text


@override_settings(ROOT_URLCONF=__name__, MIDDLEWARE=MIDDLEWARE)
class Commits(Agent, TransactionTestCase):
    databases = frozenset({"default", "second"})

    def test_only_a_durable_block_commits_at_once(self):
        assert self.put_twice("save block look durable look durable hook") == (200, 200, "old!!!!")
        assert events == ["old", "old!!!", "hook"]

    def test_a_marker_survives_the_views_own_failure_and_its_hooks_run_once(self):
        for step in ("save", "block", "durable", "manual"):
            with self.subTest(step=step):
                assert self.put_twice(f"hook {step} crash") == (500, 409, "old!")
                assert events == ["hook"]

    def test_a_failure_before_any_save_or_on_an_atomic_route_leaves_the_key_free(self):
        assert self.put_twice("crash") == (500, 500, "old")
        assert self.put_twice("hook durable crash", "atomic") == (500, 500, "old") and not events

    def test_the_views_own_4xx_is_replayed(self):
        for route, step, status in (("plain", "missing", 404), ("api", "invalid", 400)):
            assert self.put_twice(f"save {step}", route) == (status, status, "old!")
            first, retry = self.responses
            assert (retry["Ringfence-Outcome"], retry.content) == ("replayed", first.content)

    def test_a_rejection_undoes_every_save_but_no_durable_block(self):
        assert self.put_twice("save block outside") == (403, 403, "old")
        assert self.put_twice("durable outside") == (409, 409, "old!")
        assert self.responses[0].json()["cause"]["error"] == "out_of_scope"

    def test_only_two_durable_blocks_of_a_person_close_the_route_to_agents(self):
        for steps, status in (("save block block durable-with-hook", 200), ("durable durable", 403)):
            assert self.client.put(f"/{self.id}/undecided?steps={steps}").status_code == 200
            for thread in threading.enumerate():
                if thread.name == "ringfence: route":
                    thread.join()
            assert self.put_twice("save", "undecided")[0] == status

    def test_only_a_person_writes_through_a_get(self):
        for url in ("/get", "/api-get", "/stream"):
            self.reset()
            for headers in (BOT, READER, {}):
                with suppress(DatabaseError):
                    b"".join(self.client.get(url, headers=headers))
                assert Note.objects.get().text == ("old" if headers else "old!"), (url, headers)

    async def test_an_agents_get_is_tagged_under_asgi(self):
        for headers in (BOT, READER):
            with self.assertRaisesMessage(DatabaseError, "outside a guarded write"):
                await self.async_client.get("/get", headers=headers)
        assert (await self.async_client.get("/get")).status_code == 200

    def test_a_get_that_fails_on_its_change_tells_an_agent_the_remedy(self):
        self.client.raise_request_exception = self.async_client.raise_request_exception = False

        async def get_async(url, headers):
            return await self.async_client.get(url, headers=headers)

        for get in (self.client.get, async_to_sync(get_async)):
            for url in ("/get", "/api-get"):
                with self.assertLogs("django.request", "ERROR"):
                    response = get(url, headers=BOT)
                assert (response.status_code, Note.objects.get().text) == (403, "old")
                assert response.json()["detail"].startswith(f"GET {url} changes a protected row")
        assert self.client.get("/get").status_code == 200

    def test_a_person_gets_no_etag_but_the_same_vary(self):
        person, agent = (self.client.get(f"/{self.id}", headers=headers) for headers in ({}, READER))
        assert "ETag" not in person and "Cache-Control" not in person and "no-store" in agent["Cache-Control"]
        assert person["Vary"] == agent["Vary"] == "Ringfence-Read, Want-Ringfence-Read-Position"

    async def test_only_a_person_writes_through_a_consumer_of_channels(self):
        class Consumer(WebsocketConsumer):
            def connect(self):
                self.accept()
                self.send(append())

        async def connect_with(headers):
            scope = {"type": "websocket", "path": "/socket", "headers": headers}
            socket = ApplicationCommunicator(Consumer.as_asgi(), scope)
            await socket.send_input({"type": "websocket.connect"})
            await socket.send_input({"type": "websocket.disconnect", "code": 1000})
            await socket.wait(30)

        with self.assertRaisesMessage(DatabaseError, "outside a guarded write"):
            await connect_with([(b"authorization", b"bot")])
        await connect_with([])
        assert (await Note.objects.aget()).text == "old!"


@override_settings(ROOT_URLCONF=__name__, MIDDLEWARE=MIDDLEWARE)
class CommitsInATestsTransaction(Agent, TestCase):
    def test_a_durable_block_is_a_savepoint(self):
        assert self.put_twice("durable") == (200, 200, "old!")
