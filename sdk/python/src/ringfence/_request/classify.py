"""Applies the function of `read`, which tells the queries of an endpoint from its mutations."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from .._common.log import warn_once
from .bodies import body_in_memory


@dataclass(frozen=True)
class OutgoingRequest:
    """A request that has not been sent, as the function of `read` gets it."""

    method: str
    """The method, in upper case."""
    url: str
    """The URL, with its query."""
    headers: Mapping[str, str] = field(repr=False)
    """The caller's headers, whose names are case-insensitive."""
    body: bytes = field(repr=False)
    """The body, which is empty if there is none."""


def is_read(test: Callable[[OutgoingRequest], bool], request: Any) -> bool:
    """If a failure left the request unsent, a step that catches it would finish without its write."""
    if (body := body_in_memory(request)) is None:
        return False
    try:
        result: object = test(OutgoingRequest(request.method, str(request.url), request.headers.copy(), body))
    except Exception as error:
        failure = f"raised {type(error).__name__}"
    else:
        if isinstance(result, bool):
            return result
        failure = f"returned a {type(result).__name__}"
    warn_once(f"the function of `read` has {failure}, so its request is a write; let it return True or False")
    return False
