"""Async Django views. Middleware loads the note."""

from typing import Any

import _notes
from _django import act, change, guard, respond, serve, show
from asgiref.sync import sync_to_async
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.urls import path
from django.views import View
from ringfence.guard import Write
from ringfence.guard.django import discovery, guarded


async def save(request: HttpRequest, write: Write, id: str) -> Any:
    await change(request, write).asave()
    await sync_to_async(act)(id, write.command.get("fault"))
    return respond(id, write)


class NoteView(View):
    async def get(self, request: HttpRequest, id: str) -> HttpResponse:
        return await sync_to_async(show)(request, id)

    @guarded(guard, "note/{id}", "edit", previews=True, command_headers=["X-Mode"])
    async def put(self, request: HttpRequest, write: Write, id: str) -> Any:
        return await save(request, write, id)


class ChargesView(View):
    async def get(self, request: HttpRequest, id: str) -> HttpResponse:
        return JsonResponse(await sync_to_async(_notes.charges)(id))

    @guarded(guard, "note/{id}", "charge", versioned=False, effect=_notes.CHARGE)
    async def post(self, request: HttpRequest, write: Write, id: str) -> HttpResponse:
        return JsonResponse(
            await _notes.charge_async(write.claim(), id, write.command["reference"]), status=201
        )


urlpatterns = [
    discovery,
    path("v1/notes/<id>", NoteView.as_view()),
    path("v1/notes/<id>/form", guarded(guard, "note/{id}", "edit", methods=["POST"], form=True)(save)),
    path("v1/notes/<id>/charges", ChargesView.as_view()),
]
serve()
