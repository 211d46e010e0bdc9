"""Django views with `ATOMIC_REQUESTS`. Middleware loads the note."""

from typing import Any

import _notes
from _django import act, change, guard, respond, serve, show
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.urls import path
from django.views import View
from ringfence.guard import Write
from ringfence.guard.django import discovery, guarded


def save(request: HttpRequest, write: Write, id: str) -> Any:
    change(request, write).save()
    act(id, write.command.get("fault"))
    return respond(id, write)


class NoteView(View):
    def get(self, request: HttpRequest, id: str) -> HttpResponse:
        return show(request, id)

    @guarded(guard, "note/{id}", "edit", previews=True, command_headers=["X-Mode"])
    def put(self, request: HttpRequest, write: Write, id: str) -> Any:
        return save(request, write, id)


class ChargesView(View):
    def get(self, request: HttpRequest, id: str) -> HttpResponse:
        return JsonResponse(_notes.charges(id))

    @guarded(guard, "note/{id}", "charge", versioned=False, effect=_notes.CHARGE)
    def post(self, request: HttpRequest, write: Write, id: str) -> HttpResponse:
        return JsonResponse(_notes.charge(write.claim(), id, write.command["reference"]), status=201)


urlpatterns = [
    discovery,
    path("v1/notes/<id>", NoteView.as_view()),
    path("v1/notes/<id>/form", guarded(guard, "note/{id}", "edit", methods=["POST"], form=True)(save)),
    path("v1/notes/<id>/charges", ChargesView.as_view()),
]
serve(atomic_requests=True)
