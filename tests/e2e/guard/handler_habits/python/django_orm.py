"""Django in autocommit."""

from typing import Any

import _orders
import django
from _orders import IS_GUARDED, RESOURCE, if_guarded
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.db import IntegrityError, connection, transaction
from django.http import HttpRequest, JsonResponse
from django.urls import path
from psycopg.conninfo import conninfo_to_dict
from ringfence.guard import Guard
from ringfence.guard.django import connect, etag, guarded, start

options = conninfo_to_dict(_orders.DATABASE_URL)
database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname")}
settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    DATABASES={"default": {**database, "OPTIONS": options}},
    MIDDLEWARE=["ringfence.guard.django.LookupMiddleware"] if IS_GUARDED else [],
    ROOT_URLCONF="__main__",
    SECRET_KEY="test",
)
django.setup()
guard = Guard(connect, jwks=_orders.JWKS, agent=_orders.agent)
shared = if_guarded(guarded(guard, RESOURCE, "edit", protected=True, positions=False))


def sql(query: str) -> Any:
    with connection.cursor() as cursor:
        cursor.execute(query)
        return _orders.first_value(cursor)


def respond(request: HttpRequest, id: int, habit: str) -> JsonResponse:
    db = _orders.Stack(sql, transaction.atomic, IntegrityError, lambda: transaction.atomic(durable=True))
    handlers = _orders.Handlers(db, id, request.headers.get("If-Match"), lambda: edit(request, id=id))
    return JsonResponse({}, status=handlers.run(habit))


@shared
def edit(request: HttpRequest, id: int) -> JsonResponse:
    return respond(request, id, "edit")


@if_guarded(etag(guard, RESOURCE, direct=True))
def read(request: HttpRequest, id: int) -> JsonResponse:
    return JsonResponse({})


@if_guarded(etag(guard, None, direct=True))
def read_by_slug(request: HttpRequest, slug: str) -> JsonResponse:
    return JsonResponse({}, headers=_orders.naming_headers(slug))


@if_guarded(guarded(guard, RESOURCE, "edit", protected=True, positions=True))
def take_fee(request: HttpRequest, id: int) -> JsonResponse:
    sql(f"SELECT take_fee({id})")
    return JsonResponse({})


def copying(is_stored: bool) -> Any:
    @if_guarded(guarded(guard, "copy/{id}", "copy", protected=True, store_response=is_stored))
    def copy(request: HttpRequest, id: int) -> JsonResponse:
        return JsonResponse({}, headers=_orders.copy(sql, id, request))

    return copy


def seen(request: HttpRequest, id: int) -> JsonResponse:
    return JsonResponse({"text": _orders.seen.get(id)}, status=200 if id in _orders.seen else 404)


urlpatterns = [
    path("slugs/<slug>", read_by_slug),
    path("checked/<int:id>", take_fee),
    path("copies/<int:id>", copying(is_stored=False)),
    path("stored-copies/<int:id>", copying(is_stored=True)),
    path("orders/<int:id>", read),
    path("orders/<int:id>/seen", seen),
    path("orders/<int:id>/edit", edit),
    path("orders/<int:id>/<habit>", shared(respond)),
]
application = get_asgi_application()
if IS_GUARDED:
    start()
_orders.serve(application)
