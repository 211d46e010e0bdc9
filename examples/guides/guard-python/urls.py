"""A guarded Django view. A `ValueError` from `validate` becomes `400 invalid_field`."""

from typing import Any

from django.http import HttpRequest, JsonResponse
from django.urls import path
from ringfence.guard import Write
from ringfence.guard.django import discovery, guarded

from notes import Note, guard


def validate(body: Any) -> dict[str, str]:
    if not isinstance(body, dict) or not isinstance(body.get("text"), str):
        raise ValueError("`text` must be a string")
    return {"text": body["text"]}


@guarded(guard, "note/{id}", "edit", methods=["PUT"], validate=validate)
def edit(request: HttpRequest, write: Write, id: str) -> JsonResponse:
    note = Note.objects.filter(id=id).first() or Note(id=id)
    note.version = write.next_version(note.version)
    note.text = write.command["text"]
    note.save()
    return JsonResponse({"text": note.text})


urlpatterns = [path("v1/notes/<id>", edit), discovery]
