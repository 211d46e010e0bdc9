"""The forms that a command has in the records and approvals of earlier guards.

Rejecting the retry of such a write would make its caller repeat the write with a new key.
"""

import re
from dataclasses import dataclass
from typing import Any

from .._common.credentials import fold
from .._common.messages import Request
from .._common.rejection import Json
from .._route.command import Command, Secret, combine, digest, map_text, reveal
from .._route.route import Route
from .replays import PAIRED_HEADER, READS_HEADER, ROUTE_HEADER

# Before 0.2.0, FastAPI's declared headers with these names were secrets.
_DIGESTED_HEADERS = re.compile(r"auth|cookie|key|password|secret|signature|token")
_EARLIER_CREDENTIALS = re.compile(
    "^token$|(password([12]|again|confirm|confirmation|repeat)?|passwd|passphrase|secret"
    "|(access|api|private|secret|session)key|(access|api|auth|bearer|invite|refresh|reset|session)token)$"
)


def was_credential_name(name: str) -> bool:
    """Whether 0.2.0 has concealed a name. It has left others, such as `github_token`, as they are."""
    return bool(_EARLIER_CREDENTIALS.search(fold(name)))


def _forms_of(command: Any) -> list[Any]:
    """Return a command with each way in which its secrets were written before 0.2.0."""
    return [map_text(command, _digested), reveal(command), command]


def _digested(text: str) -> Any:
    if not isinstance(text, Secret):
        return text
    return text.plain if text.is_digest else digest(text.encode())


@dataclass(frozen=True)
class EarlierForms:
    route: Route
    request: Request
    command: Command

    def in_record(self, headers: Any, has_route_digest: bool) -> list[Any]:
        """Return the forms that a record with these response headers can have."""
        forms = self._with_credentials_or_token()
        if (names := self.request.declared.read_headers) and READS_HEADER not in dict(headers or ()):
            # Before 0.2.0, a command lacked the headers that a dependency reads without declaring them.
            headers_then = {k: v for k, v in self.command.inputs["headers"].items() if k not in names}
            forms += self._all_with(self.command.inputs | {"headers": headers_then})
        # A response without a route may be from 0.1.1, which had no external effects and added no inputs.
        lacks_route = has_route_digest and headers is not None and ROUTE_HEADER not in dict(headers)
        if lacks_route and not self.route.effect:
            forms.append(self._without_added_inputs())
        if PAIRED_HEADER not in dict(headers or ()):
            forms += self._unpaired()
        return forms

    def approvable(self) -> list[Any]:
        """Return the forms in which an approver has seen every input."""
        return self._with_credentials_or_token() + self._all_with(self.command.inputs | {"nulls": []})

    def incomplete(self) -> list[Any]:
        """Return the forms that lack some of the `added_inputs`, and so approve nothing."""
        return [self._without_added_inputs(), *self._unpaired()]

    def added_inputs(self) -> list[str]:
        inputs: Json = self.command.inputs | {"nulls": [], "content": []}
        names = {name for section in inputs.values() for name in section}
        return sorted(names - {*self.command.command_headers()})

    def _with_credentials_or_token(self) -> list[Any]:
        """The form of 0.1.2 includes the caller's credentials."""
        return self._all_with(self.command.inputs) + self._all_with(self.command.all_inputs)

    def _with_csrf_token(self, inputs: Json) -> list[Any]:
        """Records and approvals from before 0.1.6 have the CSRF token."""
        return [] if self.request.form is None else _forms_of(combine(self.command.kept, inputs))

    def _unpaired(self) -> list[Any]:
        """Return the forms of guards that left out a parameter if its name and values occurred anywhere."""
        command, sections = self.command, self.command.sections(needs_pairs=False)
        earlier = {name: sections[name] for name in ("params", "query")}
        return self._all_with(command.inputs | earlier) + self._all_with(command.all_inputs | earlier)

    def _without_added_inputs(self) -> Any:
        """Return the form of 0.1.1, which without a `command` function took no further parameters."""
        command = self.command
        kept = {} if self.route.command else {name: command.all_inputs[name] for name in ("params", "query")}
        return reveal(combine(command.kept, kept | {"headers": command.command_headers()}))

    def _all_with(self, inputs: Json) -> list[Any]:
        listed = self.command.command_headers()
        headers = {
            name: Secret(value) if name not in listed and _DIGESTED_HEADERS.search(name) else value
            for name, value in inputs["headers"].items()
        }
        inputs = inputs | {"headers": headers}
        return _forms_of(self.command.with_inputs(inputs)) + self._with_csrf_token(inputs)
