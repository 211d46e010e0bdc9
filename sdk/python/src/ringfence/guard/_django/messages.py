"""Converts the requests and responses of Django and Django REST framework."""

import functools
import json
import time
from collections.abc import Iterator
from typing import Any

from django.core.exceptions import (
    BadRequest,
    FieldDoesNotExist,
    PermissionDenied,
    SuspiciousOperation,
    ValidationError,
)
from django.core.files.uploadedfile import UploadedFile
from django.core.handlers.exception import response_for_exception
from django.core.signals import request_started
from django.dispatch import receiver
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseBase, JsonResponse, QueryDict
from django.http.request import RawPostDataException
from django.utils.datastructures import MultiValueDict

from ...errors import ConfigurationError
from .._common.headers import move_if_match
from .._common.messages import (
    RECEIVED_AT,
    Request,
    Response,
    describe_upload,
    form_of,
    is_form,
    is_json,
    require_complete,
    split_status,
)
from .._common.rejection import Json
from .._route.headers import watching
from .._web.startup import Endpoint

_IMPORTED_AT = time.monotonic()


@receiver(request_started)
def _note_arrival(environ: Json | None = None, scope: Json | None = None, **_: object) -> None:
    (environ or scope or {})[RECEIVED_AT] = time.monotonic()


def header_names(environ: Json | None, scope: Json | None) -> list[str]:
    """Return the lowercase names of the headers, given the arguments of `request_started`."""
    if scope:
        return [name.decode("latin-1").lower() for name, _ in scope.get("headers", ())]
    return [name[5:].lower().replace("_", "-") for name in environ or () if name.startswith("HTTP_")]


def _is_rest_framework(request: object) -> bool:
    return isinstance(getattr(request, "_request", None), HttpRequest)


def request_among(arguments: tuple[Any, ...]) -> Any:
    """Return the request among a view's arguments. A method has `self` before it."""
    if not arguments or not (isinstance(arguments[-1], HttpRequest) or _is_rest_framework(arguments[-1])):
        raise ConfigurationError(
            "a guarded view takes the request and named URL parameters; name those of its URL"
        )
    return arguments[-1]


def hide_version(native: Any, endpoint: Endpoint | None) -> None:
    """Move the guard's version out of `If-Match`, if the endpoint's application must not see it there."""
    request = native._request if _is_rest_framework(native) else native
    if endpoint and endpoint.hides_if_match(request.method, request.headers):
        move_if_match(request.META)
        vars(request).pop("headers", None)  # This property is cached.


def read_request(native: Any, params: Json, form: bool) -> Request:
    request = Request(native.method or "", native.path, native.headers, params, b"", native.GET)
    request.native = native
    plain = native._request if _is_rest_framework(native) else native
    request.declared.watch_headers = functools.partial(watching, plain, "META")
    # Django imports the views, and so this module, only after its first requests have arrived.
    earliest = _IMPORTED_AT if native.resolver_match else request.received_at
    request.received_at = getattr(native, "scope", native.META).get(RECEIVED_AT, earliest)
    if _is_rest_framework(native):
        request.params = params | _canonical_key(native.parser_context["view"], params)
        _read_parsed_body(native, request)
    elif form and is_form(request.headers):
        request.form = form_of(_pairs(*_parse_form(native)))
    elif type(native) is not HttpRequest:  # A view may make a bare request, without a body, for another view.
        try:
            request.body = native.body
        except RawPostDataException:
            if not is_form(request.headers):
                raise
            # Middleware, such as the CSRF check, has parsed the body.
            request.form = form_of(_pairs(native.POST, native.FILES))
    return request


def _canonical_key(view: Any, params: Json) -> Json:
    """Spell a generic view's key as its model does, so that `7` and `07` are one resource."""
    field = getattr(view, "lookup_field", None)
    name = getattr(view, "lookup_url_kwarg", None) or field
    if name not in params:
        return {}
    try:
        options = view.get_queryset().model._meta
        return {
            name: str((options.pk if field == "pk" else options.get_field(field)).to_python(params[name]))
        }
    except (AssertionError, AttributeError, FieldDoesNotExist, ValidationError):
        # The view has no model, looks up an expression, or will find no row.
        return {}


def _parse_form(native: HttpRequest) -> tuple[Any, ...]:
    if native.method != "POST":
        # Django parses only the forms of POST requests. The view gets what the guard has fingerprinted.
        if native.content_type == "multipart/form-data":
            fields, files = native.parse_file_upload(native.META, native)
        else:
            fields, files = QueryDict(native.body), MultiValueDict()
        vars(native).update(_post=fields, _files=files)
    return native.POST, native.FILES


def _read_parsed_body(native: Any, request: Request) -> None:
    """Let the view's parsers decide which bodies it accepts."""
    view = native.parser_context["view"]
    request.declared.ignored = {view.settings.URL_FORMAT_OVERRIDE, view.settings.FORMAT_SUFFIX_KWARG} - {None}
    if is_json(request.headers):
        try:
            request.body = native._request.body
        except RawPostDataException:  # An authentication or permission class has had the body parsed.
            request.validated = native.data
        native.data  # noqa: B018  # This raises the framework's own error for a body that it rejects.
    elif isinstance(native.data, MultiValueDict):
        # A request without a body has an empty form.
        request.form, request.declared.form = form_of(_pairs(native.data)) or None, True
    elif native.data:
        request.validated = json.loads(json.dumps(native.data, default=_describe))


def _pairs(*forms: Any) -> Iterator[tuple[str, Any]]:
    for form in forms:
        for name, values in form.lists():
            yield from ((name, value if isinstance(value, str) else _describe(value)) for value in values)


def _describe(value: Any) -> Json:
    if not isinstance(value, UploadedFile) or not value.file:
        raise ConfigurationError(
            f"the view's parser returned a {type(value).__name__}; use one that returns JSON or files"
        )
    return describe_upload(value.name, value.content_type, value.file)


def from_native(request: Any, response: Any) -> Response:
    if isinstance(response, Response):
        return response
    if not isinstance(response, HttpResponseBase):
        body, status, headers = split_status(response)
        response = JsonResponse(body, safe=False, status=status, headers=headers)
    if _is_rest_framework(request):
        response = _finalize(request, response)
    if hasattr(response, "render"):
        response = response.render()
    if response.streaming:
        require_complete(response.status_code)
    return Response(response.status_code, dict(response.headers), getattr(response, "content", b""), response)


def render_error(request: Any, error: Exception) -> Response | None:
    """Return the response to a view's exception. Django REST framework raises one that it does not handle."""
    if _is_rest_framework(request):
        return from_native(request, request.parser_context["view"].handle_exception(error))
    if isinstance(error, BadRequest | Http404 | PermissionDenied | SuspiciousOperation):
        return from_native(request, response_for_exception(request, error))
    return None


def _finalize(request: Any, response: Any) -> Any:
    """Choose the renderer before the commit, instead of after the view has returned."""
    view = request.parser_context["view"]
    headers, finalize = dict(view.headers), view.finalize_response
    final = finalize(request, response, *view.args, **view.kwargs)
    # If the commit fails, the view finalizes another response.
    view.headers = headers
    view.finalize_response = lambda request, other, *args, **kwargs: (
        other if other is final else finalize(request, other, *args, **kwargs)
    )
    return final


def to_native(response: Response) -> HttpResponse:
    native: HttpResponse = response.native or HttpResponse(response.body, status=response.status)
    if not response.native:
        del native["content-type"]
    for name, value in response.headers.items():
        native[name] = value
    return native
