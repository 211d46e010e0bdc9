"""The views of test_django.py. Django REST framework cannot be imported before the settings exist."""

from collections.abc import Callable
from typing import Any

from asgiref.sync import sync_to_async
from django.db import connection, models, transaction
from django.http import Http404, JsonResponse
from django.urls import include, path, re_path
from rest_framework import authentication, exceptions, permissions, renderers, serializers
from rest_framework.decorators import api_view
from rest_framework.response import Response
from rest_framework.views import APIView
from rest_framework.viewsets import ModelViewSet
from ringfence.guard import ExternalEffect, Guard, Write
from ringfence.guard.django import connect, discovery, guarded

from .support import JWKS, create

GUARD = Guard(connect, jwks=JWKS)
UNVERSIONED = guarded(GUARD, "item/{id}", "put", versioned=False)
committed: list[str] = []


def insert(id: str, version: int = 1) -> None:
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO items VALUES (%s, %s)", [id, version])


@guarded(GUARD, "item/{id}", "put", methods=["PUT"], previews=True)
def view(request: Any, write: Write, id: str) -> Any:
    insert(id, create(write))
    transaction.on_commit(lambda: committed.append(id))
    if write.command == "rollback":
        connection.cursor().execute("ROLLBACK; INSERT INTO items VALUES (%s, 1)", [id])
    if write.command == "tuple":
        return {"error": "no"}, 409
    if write.command:
        raise Http404
    return {"id": id}


@guarded(GUARD, "item/{id}", "put", methods=["PUT"], versioned=False, form=True)
def upload(request: Any, write: Write, id: str) -> Any:
    return JsonResponse({request.POST["text"]: request.FILES["file"].read().decode()})


@guarded(GUARD, "item/{id}/account", "put", methods=["PUT", "PATCH"], versioned=False)
def account(request: Any, write: Write, id: str) -> Any:
    return [request.headers.get("X-Account"), request.META.get("HTTP_X_REGION")]


async def pause(request: Any, write: Write, id: str) -> Any:
    await sync_to_async(insert)(id)
    claim = "pay" in request.path and write.claim()
    request.paused.set()
    await request.resume.wait()
    return {"paid": bool(claim)}


ASYNC_VIEWS = {
    "edit": UNVERSIONED(pause),
    "pay": guarded(GUARD, "item/{id}", "pay", versioned=False, effect=ExternalEffect(60))(pause),
}


@api_view(["POST"])
@UNVERSIONED
def function(request: Any, write: Write, id: str) -> Response:
    return Response(request.data["file"].read().decode())


class Amount(serializers.Serializer[Any]):
    amount = serializers.IntegerField()


class Token(authentication.BaseAuthentication):
    def authenticate(self, request: Any) -> Any:
        if "Authorization" not in request.headers:
            raise exceptions.NotAuthenticated
        return request.headers["Authorization"], None

    def authenticate_header(self, request: Any) -> str:
        return "Token"


class IsAdmin(permissions.BasePermission):
    def has_permission(self, request: Any, view: Any) -> bool:
        return bool(request.user == "admin")


class Text(renderers.BaseRenderer):
    media_type, format = "text/plain", "txt"

    def render(self, data: Any, accepted_media_type: Any = None, renderer_context: Any = None) -> str:
        return str(data)


def api(decorator: Callable[[Any], Any]) -> Any:
    class Api(APIView):
        authentication_classes = (Token,)
        permission_classes = (IsAdmin,)
        renderer_classes = (renderers.JSONRenderer, Text)

        @decorator
        def post(self, request: Any, write: Write | None = None, *, id: str) -> Response:
            if write:
                insert(id)
            amount = Amount(data=request.data)
            amount.is_valid(raise_exception=True)
            return Response(amount.data, 201 if amount.data["amount"] else 409, headers={"Location": "/a"})

        def finalize_response(self, request: Any, response: Any, *args: Any, **kwargs: Any) -> Any:
            if isinstance(response, Response):
                response.data = {"envelope": response.data}
            return super().finalize_response(request, response, *args, **kwargs)

    return Api.as_view()


class Invoice(models.Model):
    id = models.IntegerField(primary_key=True)

    class Meta:
        app_label = "invoices"


class Invoices(ModelViewSet[Invoice]):
    queryset = Invoice.objects.all()

    @guarded(GUARD, "item/{pk}", "put", versioned=False)
    def update(self, request: Any, write: Write, **kwargs: Any) -> Response:
        return Response(write.resource)


urlpatterns = [
    path("v1/", include([path("items/<path:id>", view), re_path(r"^old-items/(?P<id>\w+)$", view)])),
    path("upload/<id>", upload),
    path("account/<id>", account),
    path("function/<id>", function),
    path("guarded/<id>", api(UNVERSIONED)),
    path("plain/<id>", api(lambda method: method)),
    path("invoices/<pk>", Invoices.as_view({"put": "update", "delete": "destroy"})),
    discovery,
]
