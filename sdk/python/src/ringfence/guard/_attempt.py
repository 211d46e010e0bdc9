"""A verified request, ready for the SQL functions."""

from ..fingerprint import InexactNumberError, fingerprint
from . import _headers
from ._keys import APPROVAL, GRANT, Keys
from ._messages import Request
from ._rejection import Json, Rejection
from ._route import Route, business_key_of, command_of, resource_of, with_headers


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
        route, tenant = self.route, self.grant["tenant"]
        self.command = command_of(route, self.request)
        self.resource = resource_of(route, self.request, self.command)
        self.full_command = with_headers(route, self.request, self.command)
        try:
            self.fingerprint = fingerprint(tenant, self.resource, route.action, self.full_command)
        except InexactNumberError as error:
            raise Rejection("inexact_number", str(error)) from error
        except (ValueError, RecursionError) as error:
            raise Rejection("malformed_json", f"the command is not valid JSON: {error}") from error
        self.business_key = business_key_of(route, self.command)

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
