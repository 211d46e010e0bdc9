"""A view stops at its own commit if the guard is going to reject its changes."""

import uuid
from contextlib import suppress

from django.db import DatabaseError, connection, transaction
from django.http import HttpRequest, HttpResponse
from django.test import TransactionTestCase, override_settings
from django.urls import path
from notes.models import Note
from ringfence.guard import Guard
from ringfence.guard.django import connect, guarded
from ringfence.testing import local_grants

shared_guard = Guard(connect, agent=lambda request: request.headers.get("Authorization"))
agents_guard = Guard(connect)
removed = []
reached = []


def edit():
    Note.objects.update(text="agent")


def manual():
    transaction.set_autocommit(False)
    edit()
    transaction.commit()


def redundant():
    edit()
    transaction.commit()


def caught():
    with suppress(DatabaseError):
        transaction.atomic(edit)()
    with transaction.atomic():
        Note.objects.create(text="other")


def caught_route():
    request = HttpRequest()
    request.method = "PUT"
    with suppress(Exception):
        checked(shared_guard, alone=True)(request)
    transaction.atomic(edit)()


def undone():
    transaction.set_autocommit(False)
    transaction.atomic(edit)()
    transaction.rollback()
    transaction.set_autocommit(True)
    with transaction.atomic():
        transaction.atomic(edit)()
        transaction.set_rollback(True)
    transaction.atomic(Note.objects.create)(text="other")


def caught_statement():
    with suppress(DatabaseError):
        edit()
    # The view can still read, and release its locks.
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_advisory_unlock_all()")
    reached.append("unlock")
    Note.objects.create(text="other")


def raw():
    with connection.cursor() as cursor:
        cursor.execute("/* app */ WITH gone AS (DELETE FROM notes_note RETURNING id) SELECT FROM gone")


STEPS = {
    "save": lambda: Note.objects.get().save(),
    "update": edit,
    "raw": raw,
    "caught_statement": caught_statement,
    "atomic": transaction.atomic(edit),
    "durable": transaction.atomic(durable=True)(edit),
    "delete": lambda: Note.objects.get().delete(),
    "manual": manual,
    "redundant": redundant,
    "caught": caught,
    "route": caught_route,
    "undone": undone,
}


def view(request):
    STEPS[request.GET["step"]]()
    removed.append("file")
    return HttpResponse()


def read(request):
    return HttpResponse()


def checked(guard, **options):
    return guarded(guard, "note", "edit", protected=True, positions=True, **options)(view)


urlpatterns = [
    path("", read),
    path("shared", checked(shared_guard)),
    path("atomic", checked(shared_guard, atomic=True)),
    path("agents", checked(agents_guard)),
]


@override_settings(ROOT_URLCONF=__name__)
class CommitChecks(TransactionTestCase):
    def put(self, route, step, is_stale):
        Note.objects.all().delete()
        Note.objects.create(text="old")
        position = self.client.get("/", headers={"Ringfence-Read": "true"})["Ringfence-Read-Position"]
        if is_stale:
            Note.objects.update(text="person")

        removed.clear()
        with local_grants(agents_guard if route == "agents" else shared_guard) as grants:
            headers = {
                "Authorization": "bot",
                "Idempotency-Key": str(uuid.uuid4()),
                "Ringfence-Grant": grants.issue("note/**"),
                "Ringfence-Read-Position": position,
            }
            response = self.client.put(f"/{route}?step={step}", headers=headers)
        return response.get("Ringfence-Outcome") or response.json()["error"], removed

    def test_a_stale_view_stops_at_its_commit(self):
        for route in ("shared", "agents", "atomic"):
            for step in ("atomic", "durable", "delete", "caught", "manual", "redundant"):
                with self.subTest(route=route, step=step):
                    assert self.put(route, step, is_stale=True) == ("stale_version", [])
                    assert self.put(route, step, is_stale=False) == ("created", ["file"])

    def test_a_stale_view_stops_at_a_statement_that_would_commit(self):
        for route in ("shared", "agents", "atomic"):
            for step in ("save", "update", "raw", "caught_statement"):
                with self.subTest(route=route, step=step):
                    reached.clear()
                    assert self.put(route, step, is_stale=True) == ("stale_version", [])
                    assert reached == (["unlock"] if step == "caught_statement" else [])
                    assert self.put(route, step, is_stale=False) == ("created", ["file"])

    def test_a_view_that_catches_the_rejection_of_an_inner_view_cannot_commit(self):
        assert self.put("shared", "route", is_stale=False) == ("forbidden", [])

    def test_a_block_that_the_view_can_still_undo_is_not_checked(self):
        for route in ("shared", "agents"):
            assert self.put(route, "undone", is_stale=True) == ("created", ["file"]), route
