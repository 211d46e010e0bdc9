"""Django in autocommit, with views under `/sync` and `/async`, and Django REST framework under `/api`."""

import asyncio
import json
from collections.abc import Callable
from typing import Any

import django
from _shared import DATABASE_URL, IS_GUARDED, RESOURCE, ask_cache, guard, if_guarded, serve, tenant_of
from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.db import IntegrityError, connection, models
from django.http import HttpRequest, HttpResponse
from django.urls import path
from psycopg.conninfo import conninfo_to_dict
from ringfence.guard.django import etag, guarded, start

Handler = Callable[[HttpRequest], HttpResponse]

options = conninfo_to_dict(DATABASE_URL)
database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname")}
settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    DATABASES={"default": {**database, "OPTIONS": {**options, "pool": True}}},
    MIDDLEWARE=["__main__.set_tenant", *(["ringfence.guard.django.LookupMiddleware"] if IS_GUARDED else [])],
    REST_FRAMEWORK={"UNAUTHENTICATED_USER": None, "DEFAULT_AUTHENTICATION_CLASSES": []},
    ROOT_URLCONF="__main__",
)
django.setup()

from rest_framework.decorators import api_view  # noqa: E402  # The import reads the settings.


class Item(models.Model):
    count: Any = models.IntegerField()

    class Meta:
        app_label, db_table = "items", "items"


class Edit(models.Model):
    item: Any = models.IntegerField()
    token: Any = models.TextField()

    class Meta:
        app_label, db_table = "items", "edits"


def set_tenant(get_response: Handler) -> Handler:
    def middleware(request: HttpRequest) -> HttpResponse:
        with connection.cursor() as cursor:
            cursor.execute("SELECT set_config('app.tenant', %s, false)", [tenant_of(request)])
        return get_response(request)

    return middleware


def item(request: HttpRequest, id: int) -> HttpResponse:
    if not Item._default_manager.filter(id=id).exists():
        return HttpResponse(status=404)
    if request.method == "GET":
        return HttpResponse()

    body = json.loads(request.body)
    try:
        Edit(item=id, token=body["draft"]).save()
    except IntegrityError:
        Edit(item=id, token=body["token"]).save()

    ask_cache().result()
    Item._default_manager.filter(id__in=[id, *body["also"]]).update(count=models.F("count") + 1)
    return HttpResponse()


async def async_item(request: HttpRequest, id: int) -> HttpResponse:
    await asyncio.wrap_future(ask_cache())
    return await sync_to_async(item)(request, id)


shared = if_guarded(
    lambda view: etag(guard, RESOURCE)(guarded(guard, RESOURCE, "edit", protected=True)(view))
)
urlpatterns = [
    path("sync/<int:id>", shared(item)),
    path("async/<int:id>", shared(async_item)),
    path("api/<int:id>", api_view(["GET", "PUT"])(shared(item))),
]
application = get_asgi_application()
if IS_GUARDED:
    start()
serve(application)
