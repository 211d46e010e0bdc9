"""A verified request, ready for the SQL functions."""

import hmac
import secrets
from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import Any

from ..._common.log import guard_log as log
from ...fingerprint import InexactNumberError, fingerprint
from .._cluster.keys import APPROVAL, GRANT, Keys
from .._common import headers as _headers
from .._common.credentials import is_credential_header
from .._common.messages import POSITION_HEADER, Request
from .._common.rejection import Json, MissingVersion, Rejection
from .._common.spellings import fold
from .._database.database import Database
from .._route.command import (
    Command,
    business_key_of,
    check_spelling,
    disregards_independent,
    resource_of,
    reveal,
)
from .._route.further import Further, further_of
from .._route.route import Route, placeholders, position_check
from .._route.undeclared_headers import UndeclaredHeaders
from .replays import route_digest, route_name
from .upgrade import EarlierForms, was_credential_name


class Attempt:
    """Checks everything that needs no database, or raises `Rejection`."""

    further = Further()
    disregards_independent = False
    failure: Rejection | None = None
    """The reason why those two are not known, or why the key is not accepted.

    It must not keep a finished write from being replayed.
    """
    other_fingerprints: tuple[str, ...] = ()
    """The fingerprint in the key's record, if that form of the command must not be used for an approval."""
    _command_key: bytes | None = None
    _lacks_key = False

    def __init__(
        self, keys: Keys, route: Route, request: Request, known_headers: set[str], needs_account: bool = False
    ) -> None:
        self.route = route
        self.request = request
        self._authenticate(keys)
        if needs_account and request.account is None:
            # Two callers without an account could not be told apart, and would get each other's replays.
            raise Rejection("forbidden", "this account is not an agent's; authenticate as an agent")
        self._read_headers()
        self._read_command(known_headers)

    def _authenticate(self, keys: Keys) -> None:
        grant, statement = map(self.request.headers.get, ("ringfence-grant", "ringfence-approval"))
        if grant is None:
            detail = (
                "the grant is missing; acquire a lease and send its grant in `Ringfence-Grant`, "
                "or call this service through the gateway"
            )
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
        self.positions = headers.get(POSITION_HEADER, "")
        if self.route.positions:
            if self.expected is None:
                _headers.reject_preconditions(headers, "the precondition names no version to replace")
            return
        if not self.route.versioned:
            _headers.reject_preconditions(headers, "this route does not check versions")
            return

        # A tool call learns the resource in this way, before its own ETag can hide an edit.
        wants_resource = headers.get("want-ringfence-resource") == "true"
        if wants_resource and (named := headers.get("ringfence-resource")):
            wants_resource = named != self._resource_if_valid()
        if (self.expected is None or wants_resource) and not self.preview:
            raise MissingVersion(self._resource_if_valid())

    def _resource_if_valid(self) -> str | None:
        route, request = self.route, self.request
        try:
            command = Command(route, request).value if "command" in placeholders(route) else None
            return resource_of(route, request, command)
        except Rejection:
            return None

    def _read_command(self, known_headers: set[str]) -> None:
        route, command = self.route, Command(self.route, self.request)
        self.command, self._command = command.value, command
        self._earlier = EarlierForms(route, self.request, command)
        self.resource = resource_of(route, self.request, self.command)
        # The approvals of another route with the same resource and action must not fit this one.
        self._may_need_approval = bool(self.approval) or _has_rules(self.grant)
        names_route = self.request.declared.is_shared is not False and _has_rules(self.grant)
        name = route_name(self.request) if names_route else None
        self._inputs: Json = command.inputs | {"route": name}
        self.undeclared = UndeclaredHeaders(self.request, command.accounted_headers(), known_headers)
        try:
            self._identify()
        except InexactNumberError as error:
            raise Rejection("inexact_number", str(error)) from error
        except (ValueError, RecursionError) as error:
            raise Rejection("malformed_json", f"the command is not valid JSON: {error}") from error
        self.business_key = business_key_of(route, self.command)
        # Any route may reuse the record of a business key, and must then replay it.
        self.route_digest = None if self.business_key else route_digest(self.request)
        try:
            check_spelling(route, self.request, self.command)
            if route.add_actions or route.covers or route.disregards_independent:
                self.further = further_of(route, self.request.params, self.command)
                self.disregards_independent = disregards_independent(route, self.command)
        except Rejection as rejection:
            self.failure = rejection

    def _identify(self) -> None:
        self._add_headers(self.undeclared.known() if self._may_need_approval else ())
        # The handler may read such a header, and its transaction is then no place to fetch the key.
        if (self._may_need_approval or self.preview) and any(map(is_credential_header, self.undeclared.sent)):
            self._lacks_key = self._command_key is None
        if self.approval and self.approval["fingerprint"] != self.fingerprint and not self._lacks_key:
            self._add_headers(self._headers_behind(self.approval["fingerprint"]))
            self._match_approval(self.approval["fingerprint"])

    def _add_headers(self, names: Collection[str]) -> None:
        """Make these the undeclared headers of the command."""
        self._added_headers = {*names}
        self.full_command = self._command.concealed(self._inputs_with(names), self._hide)
        self.fingerprint = self._fingerprint(self.full_command)

    def _inputs_with(self, names: Collection[str]) -> Json:
        added = {name: self.undeclared.sent[name] for name in names}
        return self._inputs | {"headers": self._inputs["headers"] | added}

    def _headers_behind(self, wanted: str) -> Collection[str]:
        """Return the undeclared headers with which the command has that fingerprint, if there are any."""
        routes = {None, route_name(self.request)}
        for names in self.undeclared.subsets():
            forms = (self._inputs_with(names) | {"route": route} for route in routes)
            if self._is_among(wanted, (self._command.concealed(form, self._hide) for form in forms)):
                return names
        return ()

    def add_read_headers(self) -> None:
        """Complete the command that a preview or a rejection shows, once the handler has run."""
        if not self._added_headers.issuperset(known := self.undeclared.known()):
            self._add_headers({*self._added_headers, *known})

    def is_unapproved(self, header: str) -> bool:
        return bool(self.approval) and header not in self._added_headers

    def _hide(self, value: Any) -> Json:
        # The database's key is read only for a command with a secret. Until then, a random one stands in.
        self._lacks_key = self._command_key is None
        # With the principal, no other caller can use the guard to test guesses.
        message = self._fingerprint([self.grant["principal"], value]).encode()
        return {"hmac": hmac.digest(self._command_key or secrets.token_bytes(32), message, "sha256").hex()}

    async def conceal_secrets(self, db: Database) -> None:
        """Give a command with secrets its final form and fingerprint."""
        if self._lacks_key:
            key = await db.call(
                "describe_database", select="to_json(command_key)::text", with_command_key=True
            )
            self._command_key = bytes.fromhex(key)
            self._identify()

    def _fingerprint(self, command: object) -> str:
        return fingerprint(self.grant["tenant"], self.resource, self.route.action, command)

    def _is_among(self, wanted: str, commands: Iterable[object]) -> bool:
        for command in commands:
            with suppress(InexactNumberError):  # A secret number can be too large to have a plain form.
                if self._fingerprint(command) == wanted:
                    return True
        return False

    def _forms(self, route: str | None, headers: Collection[str]) -> list[Any]:
        """A client that computes the command has its secrets in plain text.

        An approver who saw `null` in the body has also approved sending it, so the last four lack `nulls`.
        """
        command, forms = self._command, []
        with_route: Json = self._inputs_with(headers) | {"route": route}
        without_nulls: Json = with_route | {"nulls": []}
        for inputs in (with_route, without_nulls):
            full = command.with_inputs(inputs)
            earlier = command.concealed(inputs, self._hide, was_credential_name)
            forms += [command.concealed(inputs, self._hide), earlier, reveal(full), full]
        return forms

    def _accepts_unnamed_route(self) -> bool:
        """Whether an approval may lack the route, as that of a client which computes the command does."""
        full = self._command.full
        imitates_route = isinstance(full, dict) and {"body", "route"} <= full.keys()
        return not self._inputs["route"] or not (self.request.declared.is_shared or imitates_route)

    def _match_approval(self, approved: str) -> None:
        unnamed = self._forms(None, self._added_headers) + self._earlier.approvable()
        is_unnamed = self._is_among(approved, unnamed)
        if (
            self._accepts_unnamed_route()
            if is_unnamed
            else self._is_among(approved, self._forms(self._inputs["route"], self._added_headers))
        ):
            self.fingerprint = approved
        elif is_unnamed:
            detail = (
                "another route has the same resource and action, so the approved command must have `route`; "
                "request approval for the `command` of `approval_required`, or give each route its own action"
            )
            self.failure = Rejection("approval_mismatch", detail)
        elif self._is_among(approved, self._earlier.incomplete()):
            log.warning(
                "the approval of a write to %s lacks the inputs %s; list those without an effect in `ignore`",
                self.resource,
                self._earlier.added_inputs(),
            )

    async def match_record(self, db: Database) -> bool:
        """Accept the fingerprint in the key's record, if it is that of another form of this command."""
        grant = self.grant
        records = await db.call(
            "find_operations",
            cluster=grant["iss"],
            tenant=grant["tenant"],
            principal=grant["principal"],
            key=self.key,
        )
        if not records:
            return False
        stored, headers = records[0]["fingerprint"], records[0]["headers"]
        if stored == self.fingerprint or stored in self.other_fingerprints:
            return False

        # A route may have been added or removed since. The stored response names its own route.
        added = self._headers_behind(stored)
        forms = self._forms(None, added)[:4] + self._forms(route_name(self.request), added)[:4]
        if not self._is_among(stored, forms + self._earlier.in_record(headers, bool(self.route_digest))):
            return False
        if self.request.declared.is_shared or {*added} != self._added_headers:
            self.other_fingerprints = (stored,)
        else:
            self.fingerprint = stored
        return True

    def claim_members(self) -> Json:
        """Return the members that a client copies from a preview or a rejection to request an approval."""
        if not (position_check(self.route) and self.positions):
            return self.further.members()
        # Without this item, the receipt of any change would supersede the approval.
        suffix = ",disregards=independent" if self.disregards_independent else ""
        return self.further.members() | {"read_positions": self.positions + suffix}

    def arguments(self, uses_positions: bool) -> Json:
        """Return the arguments of `begin_write` that describe the request. `None` stands for a default."""
        route, check = self.route, position_check(self.route)
        expected = self.expected and tuple(map(str, self.expected.versions))
        if route.protected and self.expected and self.expected.etag and not expected:
            expected = (
                "0",
            )  # No version matches a weak ETag, but an empty list would match a missing resource.
        further = self.further.members() if self.further.actions or self.further.covers else {}
        return {
            "claims": self.grant,
            "key": self.key,
            "fingerprint": self.fingerprint,
            "resource": self.resource,
            "action": route.action,
            "spelling": fold(self.resource),
            "account": self.request.account,
            "route": self.route_digest,
            "is_protected": route.protected or None,
            "check_statements": True,
            # Every route records its writer, or the caller's next write would conflict with this one. Without
            # an adapter, only the header may show that the service has another route with positions.
            "positions": self.positions if uses_positions or route.positions or self.positions else None,
            "check_positions": "rows" if check is True else check or None,
            "expected_versions": expected,
            "approval": self.approval,
            "business_key": self.business_key,
            "other_fingerprints": self.other_fingerprints or None,
            **{name: tuple(values) for name, values in further.items()},
            "disregards_independent": self.disregards_independent or None,
            "atomic": route.atomic or None,
            "summary": route.summary or None,
            "denied": self.request.headers.get("ringfence-denied") if route.summary else None,
            "preview": self.preview or None,
            "alone": route.alone or None,
        }


def _has_rules(grant: Json) -> bool:
    """Whether any write under a grant can need approval."""
    return any(entry.get("apr") for entry in (*grant["scopes"], *grant.get("groups", ())))
