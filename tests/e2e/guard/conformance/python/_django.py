"""The settings, model and middleware that the Django services share."""

from contextlib import suppress
from typing import Any

import _notes
import django
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.db import OperationalError, connection, models, transaction
from django.http import HttpRequest, HttpResponse, JsonResponse, StreamingHttpResponse
from django.utils.deprecation import MiddlewareMixin
from psycopg.conninfo import conninfo_to_dict
from ringfence.guard import Guard, Write
from ringfence.guard.django import connect, start

_options = conninfo_to_dict(_notes.DATABASE_URL)
settings.configure(
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": _options.pop("dbname"),
            "OPTIONS": _options,
        }
    },
    ALLOWED_HOSTS=["127.0.0.1"],
    MIDDLEWARE=["_django.LoadNote", "ringfence.guard.django.LookupMiddleware"],
    REST_FRAMEWORK={"UNAUTHENTICATED_USER": None, "DEFAULT_AUTHENTICATION_CLASSES": []},
    ROOT_URLCONF="__main__",
    SECRET_KEY="test",
)
django.setup()
guard = Guard(connect, jwks=_notes.JWKS)


class Note(models.Model):
    id = models.TextField(primary_key=True)
    version = models.BigIntegerField()
    text = models.TextField()

    class Meta:
        app_label = "notes"
        db_table = "notes"


class LoadNote(MiddlewareMixin):
    def process_view(self, request: Any, view: object, args: object, params: dict[str, str]) -> None:
        if "id" not in params:
            return
        # The guard cannot catch an error in middleware, so let it meet the outage itself.
        with suppress(OperationalError):
            request.note = Note.objects.filter(id=params["id"]).first() or Note(id=params["id"])


def act(id: str, fault: str | None) -> None:
    handle = _notes.Handle(
        lambda sql: connection.cursor().execute(sql),
        transaction.rollback,
        transaction.atomic,
    )
    _notes.edit(handle, id, fault)


def change(request: Any, write: Write) -> Note:
    note: Note = request.note
    note.version, note.text = write.next_version(note.version), write.command["text"]
    return note


def respond(id: str, write: Write, kind: Any = JsonResponse) -> Any:
    fault = write.command.get("fault")
    if fault == "stream":
        return StreamingHttpResponse(_notes.chunks(), content_type="application/json")
    status = 409 if fault == "status" else _notes.status_for(write)
    return kind({"text": write.command["text"]}, status=status, headers=_notes.location(id))


def show(request: HttpRequest, id: str) -> HttpResponse:
    body, status, headers = _notes.show(id)
    return JsonResponse(body, status=status, headers=headers)


def serve(atomic_requests: bool = False) -> None:
    settings.DATABASES["default"]["ATOMIC_REQUESTS"] = atomic_requests
    application = get_asgi_application()
    start()
    _notes.serve(application)
