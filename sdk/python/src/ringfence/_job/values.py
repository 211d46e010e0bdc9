"""The digest of a step's arguments, and the stored form of its result."""

import hashlib
import json
from collections.abc import Callable
from typing import Any

import rfc8785

from .._common.types import Json
from .._lease.view import LeaseView
from .._values.encoding import Unencodable
from .._values.results import Unreadable, result_of, value_of
from .._values.signature import Signature, signature_of
from ..errors import InvalidRequest, StepError


def digest_of(arguments: str) -> str:
    return "sha256:" + hashlib.sha256(arguments.encode()).hexdigest()


class StepValues:
    def __init__(self, name: str, function: Callable[..., Any], args: tuple[Any, ...], kwargs: Json) -> None:
        self._name = name
        try:
            signature = Signature(function, {})
            passed = signature.passed(args, kwargs, omitted=LeaseView)
        except InvalidRequest as error:
            raise StepError(f"the step {name!r} cannot run: {error}") from None
        except Unencodable as error:
            raise StepError(
                f"the step {name!r} cannot run: {error}; pass only the values that identify its effect, and "
                "bind the others with a closure or functools.partial"
            ) from None
        self.arguments_text = rfc8785.dumps(passed).decode()
        self.arguments = digest_of(self.arguments_text)
        self._hint = signature.initial_result_hint

    def encode(self, value: Any, problem_of: Callable[[str], str | None]) -> str:
        result, _ = result_of(value, self._hint)
        text = json.dumps(result["body"], ensure_ascii=False, separators=(",", ":"))
        problem = problem_of(text)
        if "reference" in result:
            problem = f"is a {type(value).__qualname__} that cannot be rebuilt from the return annotation"
        if not problem:
            return text
        raise StepError(
            f"the result of the step {self._name!r} {problem}; return only what the job needs, such as an ID"
        )

    def decode(self, text: str) -> Any:
        try:
            return value_of({"body": json.loads(text)}, self._hint)
        except Unreadable as error:
            message = f"the stored result of the step {self._name!r} {error}; restore the earlier annotation"
            raise StepError(message) from None


def takes_keyword(function: Callable[..., Any], name: str) -> bool:
    try:
        signature_of(function).bind_partial(**{name: None})
    except (TypeError, ValueError):
        return False
    return True
