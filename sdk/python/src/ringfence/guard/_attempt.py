"""A verified request, ready for the SQL functions."""

from ..fingerprint import InexactNumberError, fingerprint
from . import _headers
from ._command import Command, business_key_of, conceal, resource_of
from ._keys import APPROVAL, GRANT, Keys
from ._messages import Request
from ._rejection import Json, Rejection
from ._route import Route


class Attempt:
    """Checks everything that needs no database, or raises `Rejection`."""

    def __init__(self, keys: Keys, route: Route, request: Request) -> None:
        self.route = route
        self.request = request
        self._authenticate(keys)
        self._read_headers()
        self._read_command()

    def _authenticate(self, keys: Keys) -> None:
        grant, statement = map(self.request.headers.get, ("ringfence-grant", "ringfence-approval"))
        if grant is None:
            detail = "the grant is missing; acquire a lease and send its grant in `Ringfence-Grant`"
            raise Rejection("precondition_required", detail)
        self.grant = keys.verify(GRANT, grant)
        self.approval = None if statement is None else keys.verify(APPROVAL, statement)

    def _read_headers(self) -> None:
        headers = self.request.headers
        self.preview = _headers.is_preview(headers)
        if self.preview and not self.route.previews:
            detail = "this route does not support `Ringfence-Preview`; the request was not executed"
            raise Rejection("invalid_precondition", detail)
        self.key = _headers.idempotency_key(headers, self.preview)
        self.expected = _headers.expected_version(headers)
        if not self.route.versioned:
            _headers.reject_preconditions(headers)
        elif self.expected is None and not self.preview:
            raise _headers.missing_version()

    def _read_command(self) -> None:
        route, command = self.route, Command(self.route, self.request)
        self.command, self._revealed = command.value, command.full
        self.resource = resource_of(route, self.request, self.command)
        try:
            self.full_command = conceal(command.full)
            self.fingerprint = self._fingerprint(self.full_command)
        except InexactNumberError as error:
            raise Rejection("inexact_number", str(error)) from error
        except (ValueError, RecursionError) as error:
            raise Rejection("malformed_json", f"the command is not valid JSON: {error}") from error
        self.business_key = business_key_of(route, self.command)
        if self.approval and self.approval["fingerprint"] != self.fingerprint:
            self.reveal_secrets()

    def _fingerprint(self, command: object) -> str:
        return fingerprint(self.grant["tenant"], self.resource, self.route.action, command)

    def reveal_secrets(self) -> bool:
        """Switch to the fingerprint with secrets in plain text, and return whether that is another one.

        It identifies the same command. Records of release 0.1.1 have it, as do approvals of a plain body.
        """
        before, self.fingerprint = self.fingerprint, self._fingerprint(self._revealed)
        return self.fingerprint != before

    def document(self) -> Json:
        """Return the `attempt` argument of the SQL functions."""
        return {
            "grant": self.grant,
            "approval": self.approval,
            "key": self.key,
            "fingerprint": self.fingerprint,
            "resource": self.resource,
            "action": self.route.action,
            "business_key": self.business_key,
            "expected_versions": self.expected and [str(version) for version in self.expected.versions],
            "preview": self.preview,
            "alone": self.route.alone,
        }
