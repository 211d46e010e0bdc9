"""Collects what a FastAPI path operation and its dependencies take from a request."""

import inspect
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import fastapi
from fastapi.dependencies import models
from fastapi.dependencies.utils import (
    get_typed_return_annotation,
    get_typed_signature,
    request_params_to_args,
)
from fastapi.security.base import SecurityBase
from pydantic import BaseModel, RootModel

from .._asgi import app as asgi
from .._common.messages import Declared, Request
from .._common.rejection import Json
from .._route.headers import may_vary
from .caller import describes_caller
from .pydantic import explicit_nulls, is_secret, models_in, names_of, secret_names, to_command

# These identify the caller or the send, or frame the message. A retry may change them.
_TRANSPORT_HEADERS = re.compile(
    r"(want-)?ringfence-.*|idempotency-key|if-match|if-none-match|(proxy-)?authorization|x-request-id"
    r"|trace(parent|state)|content-length|connection|accept-encoding"
)


def signature_of(handler: Callable[..., Any]) -> inspect.Signature:
    """Evaluate a handler's annotations, which FastAPI would otherwise look up in the wrapper's module."""
    with suppress(NameError):
        signature = inspect.signature(handler, eval_str=True)
        if not any(isinstance(each.annotation, str) for each in signature.parameters.values()):
            return signature

    # FastAPI also accepts a name that only a type checker imports, and a controller's own `__signature__`.
    return get_typed_signature(handler).replace(return_annotation=get_typed_return_annotation(handler))


def is_awaited(handler: Callable[..., Any]) -> bool:
    """Whether FastAPI awaits a function. Its newer versions also look through plain decorators."""
    if classify := getattr(models, "_is_coroutine_callable", None):
        return bool(classify(handler))
    dependant = models.Dependant(call=handler)
    return bool(getattr(dependant, "is_coroutine_callable", inspect.iscoroutinefunction(handler)))


def is_stream(handler: Callable[..., Any]) -> bool:
    return inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler)


def dependants(root: Any) -> Iterator[Any]:
    """Yield a path operation and all its dependencies, except for the guard's own."""
    yield root
    for each in root.dependencies:
        if not str(getattr(each.call, "__module__", "")).startswith("ringfence.guard."):
            yield from dependants(each)


class Inputs:
    """The parts of a path operation's declaration that are the same for every request."""

    def __init__(self, root: Any) -> None:
        self.tree = list(dependants(root))
        body = [field for each in self.tree for field in each.body_params]
        self.takes_form = any(isinstance(field.field_info, fastapi.params.Form) for field in body)
        self.has_named = any(
            each.query_params or each.header_params or each.cookie_params for each in self.tree
        )
        self.body_secrets: set[str] = set()
        for field in body:
            annotation = field.field_info.annotation
            self.body_secrets.update([field.alias] if is_secret(annotation) else secret_names(annotation))


async def read_request(native: fastapi.Request, inputs: Inputs, arguments: Json, form: bool) -> Request:
    request, tree, root = await asgi.read_request(native, form), inputs.tree, inputs.tree[0]
    if inputs.has_named:
        _declare(request.declared, native, tree)
    request.declared.secrets |= inputs.body_secrets
    request.params = _typed_params(native, tree, arguments)
    # If a dependency reads a part of the body, only the body as sent covers all of it.
    if root.body_params and not form and not any(each.body_params for each in tree[1:]):
        body, partial = body_among(root, arguments), request.method == "PATCH"
        request.validated = to_command(body, partial)
        request.declared.nulls = [] if partial else list(explicit_nulls(body))
        if any(each.request_param_name and not isinstance(each.call, SecurityBase) for each in tree):
            request.declared.members = _unknown_members(request, body)
    return request


def body_among(root: Any, arguments: Json) -> Any:
    """Return the body that FastAPI has split into a function's arguments."""
    values = {field.alias: arguments[field.name] for field in root.body_params}
    first = root.body_params[0]
    embedded = len(values) > 1 or getattr(first.field_info, "embed", False)
    return values if embedded else values[first.alias]


def _typed_params(native: fastapi.Request, tree: list[Any], arguments: Json) -> Json:
    """Validate the path parameters, so that `/items/07` and `/items/7` are one resource."""
    typed: Json = {}
    for each in reversed(tree):
        # FastAPI takes a parameter that only a router's prefix supplies for a query parameter at first.
        for field in (*each.path_params, *each.query_params):
            if field.alias in native.path_params:
                is_validated = each is tree[0] and any(field is own for own in each.path_params)
                values = arguments if is_validated else request_params_to_args([field], native.path_params)[0]
                if field.name in values and (
                    field.alias not in typed or values[field.name] != native.path_params[field.alias]
                ):
                    typed[field.alias] = to_command(values[field.name], partial=False)
    return native.path_params | typed


def _declare(declared: Declared, native: fastapi.Request, tree: list[Any]) -> None:
    for each in tree:
        declared.query |= _names(each.query_params, native.query_params, declared.secrets)
        declared.headers |= _names(each.header_params, native.headers, declared.secrets, is_header=True)
        cookies = _names(each.cookie_params, native.cookies, declared.secrets)
        declared.cookies |= {name: value for name, value in native.cookies.items() if name in cookies}
    declared.headers = {name for name in declared.headers if not _TRANSPORT_HEADERS.fullmatch(name)}
    declared.caller = {*declared.headers, *declared.cookies} - set(_effective_names(native, tree[0]))


def add_read_headers(declared: Declared, inputs: Inputs, names: set[str]) -> None:
    """Add the headers that dependencies have read from the request, as if they had declared them."""
    if undeclared := {name for name in names - declared.headers if not may_vary(name)}:
        schemes = (each.call.model for each in inputs.tree if isinstance(each.call, SecurityBase))
        credentials = {str(getattr(scheme, "name", "")).lower() for scheme in schemes}
        declared.read_headers = {
            name for name in undeclared - credentials if not describes_caller(name, False)
        }
        declared.headers |= declared.read_headers


def _effective_names(native: fastapi.Request, root: Any) -> Iterator[str]:
    """Yield the handler's headers and cookies, and those of its dependencies that may change the effect."""

    def names(dependant: Any) -> set[str]:
        headers = _names(dependant.header_params, native.headers, set(), is_header=True)
        return headers | _names(dependant.cookie_params, native.cookies, set())

    yield from names(root)
    for dependency in root.dependencies:
        only_checked = dependency.name is None
        for each in dependants(dependency):
            yield from (name for name in names(each) if not describes_caller(name, only_checked))


def _names(fields: list[Any], sent: Any, secrets: set[str], is_header: bool = False) -> set[str]:
    """Return the names that parameters and parameter models accept, and add the secret ones to `secrets`."""
    accepted: set[str] = set()
    for field in fields:
        members = {field.alias: field.field_info}
        for model in models_in(field.field_info.annotation):
            members |= model.model_fields
            if model.model_config.get("extra") == "allow":
                accepted.update(sent)
        for name, member in members.items():
            names = names_of(name, member)
            if is_header:
                names = {form.lower() for each in names for form in (each, each.replace("_", "-"))}
            accepted |= names
            if is_secret(member.annotation):
                secrets |= names
    return accepted


def _unknown_members(request: Request, body: Any) -> Json:
    sent = request.json()
    if isinstance(body, RootModel) or not isinstance(sent, dict) or not isinstance(request.validated, dict):
        return {}
    fields = type(body).model_fields if isinstance(body, BaseModel) else {}
    known = set(request.validated).union(*(names_of(name, field) for name, field in fields.items()))
    return {name: value for name, value in sent.items() if name not in known}
