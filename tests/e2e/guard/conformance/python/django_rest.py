"""Django REST framework, with a view set and a function view. Middleware loads the note."""

from typing import Any

import _notes
from _django import act, change, guard, respond, serve
from django.urls import path
from rest_framework.decorators import action, api_view
from rest_framework.request import Request
from rest_framework.response import Response
from rest_framework.routers import SimpleRouter
from rest_framework.viewsets import ViewSet
from ringfence.guard import Write
from ringfence.guard.django import discovery, guarded


def save(request: Request, write: Write, id: str) -> Any:
    change(request, write).save()
    act(id, write.command.get("fault"))
    return respond(id, write, Response)


class Notes(ViewSet):
    lookup_field = "id"

    def retrieve(self, request: Request, id: str) -> Response:
        body, status, headers = _notes.show(id)
        return Response(body, status, headers=headers)

    @guarded(guard, "note/{id}", "edit", previews=True, command_headers=["X-Mode"])
    def update(self, request: Request, write: Write, id: str) -> Any:
        return save(request, write, id)

    @action(detail=True, methods=["POST"], url_path="charges")
    @guarded(guard, "note/{id}", "charge", versioned=False, effect=_notes.CHARGE)
    def charge(self, request: Request, write: Write, id: str) -> Response:
        return Response(_notes.charge(write.claim(), id, write.command["reference"]), 201)

    @charge.mapping.get
    def charges(self, request: Request, id: str) -> Response:
        return Response(_notes.charges(id))


@api_view(["POST"])
@guarded(guard, "note/{id}", "edit")
def submit(request: Request, write: Write, id: str) -> Any:
    return save(request, write, id)


router = SimpleRouter(trailing_slash=False)
router.register("v1/notes", Notes, "note")
urlpatterns = [discovery, *router.urls, path("v1/notes/<id>/form", submit)]
serve()
