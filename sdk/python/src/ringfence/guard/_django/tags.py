"""Tags the statements of an agent's request to a Django project, also in a consumer of Channels."""

import functools
import importlib.util
import io
import sys
from collections.abc import Callable
from typing import Any

from asgiref.sync import sync_to_async
from django.core.handlers.asgi import ASGIRequest
from django.db import close_old_connections
from django.http import HttpRequest, HttpResponse
from django.urls import get_resolver

from ..._common.log import guard_log as log
from .._database.tags import RequestTag, in_request
from .._web.screening import Screening, explain_failed_read, tag_on_arrival
from .._web.startup import Endpoint
from .._web.streams import tagged_async_chunks, tagged_chunks
from .patches import around_consumers, around_requests
from .screening import screeners_of

Method = Callable[..., Any]


def tag_requests() -> None:
    around_requests(_tagging, _tagging_async)
    if _has_channels():
        around_consumers(_tagging_consumer)


@functools.cache
def _has_channels() -> bool:
    return bool(importlib.util.find_spec("channels") and importlib.util.find_spec("channels.consumer"))


def _screeners() -> list[Endpoint]:
    try:
        return screeners_of(get_resolver())
    except Exception as error:
        # Django reports a broken URL configuration itself, when it routes the request.
        log.debug("failed to list the guarded views: %r", error)
        return []


def _tag_of(request: HttpRequest) -> RequestTag:
    # `request.headers` would keep its copy, and miss the changes that middleware makes to `META`.
    names = [name[5:].replace("_", "-") for name in request.META if name.startswith("HTTP_")]
    return tag_on_arrival(_screeners, request.method or "", request.path_info, names)


def _explain_failure(request: HttpRequest, response: Any, tag: RequestTag) -> None:
    """The response is changed in place, because it also closes the request."""
    if not isinstance(response, HttpResponse) or response.status_code != 500:
        return
    if problem := explain_failed_read(tag, request.method or "", request.path_info):
        response.status_code, response.content = problem.status, problem.body
        del response["content-encoding"]
        for name, value in (problem.headers | {"content-length": str(len(problem.body))}).items():
            response[name] = value


def _end_with(request: HttpRequest, response: Any, tag: RequestTag) -> None:
    _explain_failure(request, response, tag)
    if tag.applies() and getattr(response, "streaming", False):
        wrap: Method = tagged_async_chunks if response.is_async else tagged_chunks
        response.streaming_content = wrap(tag, response.streaming_content)
    else:
        tag.has_ended = True


def _tagging(plain: Method) -> Method:
    @functools.wraps(plain)
    def get_response(handler: object, request: HttpRequest) -> object:
        tag, response = _tag_of(request), None
        try:
            with in_request(tag):
                return (response := plain(handler, request))
        finally:
            _end_with(request, response, tag)

    return get_response


def _tagging_async(plain: Method) -> Method:
    @functools.wraps(plain)
    async def get_response(handler: object, request: HttpRequest) -> object:
        tag, response = _tag_of(request), None
        try:
            with in_request(tag):
                return (response := await plain(handler, request))
        finally:
            _end_with(request, response, tag)

    return get_response


def _tagging_consumer(plain: Method) -> Method:
    @functools.wraps(plain)
    async def serve(consumer: object, scope: dict[str, Any], *args: object) -> object:
        tag = RequestTag()
        try:
            with in_request(tag):
                if scope.get("type") in ("http", "websocket"):
                    await sync_to_async(_screen_consumer)(scope)
                return await plain(consumer, scope, *args)
        finally:
            tag.has_ended = True

    return serve


def _screen_consumer(scope: dict[str, Any]) -> None:
    """`agent` takes a request, so it gets the GET that opens the connection."""
    request: Any = ASGIRequest({**scope, "type": "http", "method": "GET"}, io.BytesIO())
    vars(request).update({name: scope[name] for name in ("user", "session") if name in scope})
    screening = Screening(_screeners(), None, "GET", request.path_info, request.headers)
    try:
        screening.ask(request, lambda _: 500)
        if screening.account is None and (views := sys.modules.get("rest_framework.views")):
            screening.ask(views.APIView().initialize_request(request), lambda _: 500)
    finally:
        close_old_connections()
