"""Follows the requests of a tool call: notes what its reads have seen, and makes its writes require that."""

import re
from dataclasses import replace
from typing import Any, Literal, NamedTuple
from urllib.parse import urlsplit

from ..._common.log import log
from ..._job.lookup import origin_of
from ..._job.observer import Observer, Resend
from ..._lease.step_context import current_step
from ..._request.changes import describe_changes
from ..._request.position_header import FOREIGN, PositionHeader
from ..._request.redirects import is_redirect
from ..._request.responses import READ_POSITION, changes_in, field_of, is_success, resources_to_read
from ...errors import Stale
from .._checks.conflicts import PositionConflict, reads_before_asking
from .._checks.write_positions import WritePositions
from .._common import receipts as _receipts
from .._common.failures import FORBIDDEN, STALE, UNREAD, Failure, is_outage, kind_of
from .._common.receipts import receipt_of
from .._conversation.positions import NO_SERVICE, general_receipts, read_receipts, service_of
from .._conversation.versions import Versions, oldest, subjects_at, tag
from . import texts
from .routes import ROUTES

RESOURCE = "Ringfence-Resource"
WANT_RESOURCE = "Want-Ringfence-Resource"
VERSION_REQUIRED = "Ringfence-Version-Required"
# No resource has this version. Unlike a local rejection, it lets the target replay a write that is done.
NO_VERSION = "0"


def _path_of(request: Any) -> str:
    """A query can select other content, but can also hold a credential."""
    url = urlsplit(str(request.url))
    return (url.path or "/") + (f"?{tag(url.query)}" if url.query else "")


def _url_of(request: Any) -> str:
    url = str(request.url)
    return origin_of(url) + urlsplit(url).path


def _service_of(request: Any, is_gateway: bool) -> str:
    return service_of(_url_of(request), is_gateway, request.headers.get("Host"))


def _positions_in(message: Any) -> PositionHeader:
    return PositionHeader.parse(str(message.headers.get(READ_POSITION, "")))


def is_replay(response: Any) -> bool:
    return bool(response.headers.get("Idempotency-Replayed") == "true")


def _remove_expectation(request: Any) -> None:
    for name in (RESOURCE, WANT_RESOURCE, "If-Match"):
        request.headers.pop(name, None)


def _number_in(text: str) -> str | None:
    match = re.fullmatch(r'"?([0-9]{1,19})"?', text)
    return match[1] if match else None


def _version_in(response: Any) -> str | None:
    etag = response.headers.get("ETag", "")
    if RESOURCE in response.headers:
        return _number_in(response.headers.get("Ringfence-Version", etag))
    return etag[1:-1] if re.fullmatch(r'"[!#-~]{1,256}"', etag) else None


class Reading(Observer):
    """The requests of a reading call."""

    def __init__(self, tool: str) -> None:
        self._tool = tool
        self.receipts: list[str] = []
        self.subjects: set[str] = set()
        """Digests of what the call has read, or has found to be gone."""
        self.missing: list[str] = []
        self._responses = self._versioned = 0

    @property
    def is_versioned(self) -> bool:
        """Whether a later job's write is checked against everything that the call has read."""
        return 0 < self._versioned == self._responses

    @property
    def has_found_nothing(self) -> bool:
        return 0 < len(self.missing) == self._responses

    def on_read(self, request: Any, response: Any, is_gateway: bool) -> None:
        status, path, headers = response.status_code, _path_of(request), response.headers
        is_get, is_found = request.method == "GET", status < 300 or status == 304
        is_gone = is_get and status in (404, 410) and "Ringfence-Error" not in headers
        positions = read_receipts(_service_of(request, is_gateway), _positions_in(response))
        self.receipts += positions
        # A redirect has no content. The response at its end counts for the whole read.
        self._responses += not is_redirect(response)
        if not (is_found or is_gone):
            return

        resource, version = headers.get(RESOURCE, ""), _version_in(response)
        has_version = is_get and is_found and version and (resource or is_gateway)
        # The gateway rejects a later job's write until that job has read the resource itself.
        is_required = is_gateway and headers.get(VERSION_REQUIRED) == "true"
        self._versioned += bool(positions or is_required or (has_version and resource))
        if is_get:
            self.subjects |= {tag(resource or path), *subjects_at(_url_of(request))}

        if is_gone:
            self.missing.append(path)
            self.receipts.append(receipt_of(_receipts.GONE, path))
        elif has_version and version:
            self.receipts.append(receipt_of(_receipts.READ, resource, path, version))
        if is_found and (has_version or is_required):
            self.receipts.append(receipt_of(_receipts.TOOL, tag(path), self._tool))


class Writing(Observer):
    """The requests of a writing call."""

    def __init__(
        self, tool: str, versions: Versions, pin: tuple[str, ...], positions: WritePositions
    ) -> None:
        self.positions = positions
        self.tool, self.versions, self.pin = tool, versions, pin
        self.outdated = versions.changed_since(pin)
        """The resources that were at another version when the call's arguments were first chosen."""
        self.advances: list[str] = []
        self.fetched: dict[str, str | None] = {}
        """The ETags that the tool has read for itself from a plain upstream, by path."""
        self._writes: dict[str, Write] = {}

    @property
    def failed(self) -> "Write | None":
        """The write that explains the call's failure. A refusal does not hide one that may yet succeed."""
        failed = [each for each in reversed(self._writes.values()) if not each.has_succeeded]
        return min(
            failed, key=lambda each: (each.failure.is_final, each.failure.kind == FORBIDDEN), default=None
        )

    @property
    def latest(self) -> "Write | None":
        return next(reversed(self._writes.values()), None)

    @property
    def is_rejected_by_guard(self) -> bool:
        write = self.latest
        status = write and not (write.is_gateway or write.has_succeeded) and write.failure.status
        return bool(status and not is_outage(status))

    @property
    def written(self) -> list[str]:
        """Digests of what the call has written, unless its last write has failed."""
        writes = (each for each in self._writes.values() if each.has_succeeded or each is self.latest)
        return list(dict.fromkeys(subject for each in writes for subject in each.subjects))

    def advance(self, receipts: list[str]) -> None:
        self.advances += receipts
        self.versions.apply(receipts)
        self.positions.seen.apply(receipts)

    def on_read(self, request: Any, response: Any, is_gateway: bool) -> None:
        self.has_met_outage = is_outage(response.status_code)
        # The result can show the model what the tool has read, which may be its first sight of a database.
        if positions := self.positions.seen.of_new_epochs(_positions_in(response).positions):
            self.advance(general_receipts(NO_SERVICE, positions))
        if is_gateway and RESOURCE not in response.headers:
            self.fetched[_path_of(request)] = _version_in(response)

    def on_write(self, request: Any, is_gateway: bool) -> Resend:
        write = Write(self, request, is_gateway)
        # A tool that fetches a new ETag after each 412 would otherwise never stop.
        if (earlier := self._writes.get(write.target)) and earlier.is_overruled and earlier.advice:
            raise Stale(earlier.advice, code="stale_version")

        write.resource = earlier.resource if earlier else None
        self._writes.pop(write.target, None)
        self._writes[write.target] = write
        write.prepare(request)
        return write.receive


class _Precondition(NamedTuple):
    """The version that a write requires.

    A write starts `unnamed`, or `expected` if its route has needed a version before. A 428 names the
    resource, which is then `required`, or `unread` if the conversation has no version of it.
    """

    state: Literal["unnamed", "expected", "required", "unread"] = "unnamed"
    resource: str = ""
    version: str = ""


class Write:
    """One write. Only its target knows its resource and whether it needs a version, and says so in a 428."""

    def __init__(self, call: Writing, request: Any, is_gateway: bool) -> None:
        self.target = f"{request.method} {_url_of(request)}"
        self.resource: str | None = None
        """The resource to report to the model and in the history, which an error's body can also name."""
        self.request, self.is_gateway = request, is_gateway
        self.has_succeeded = self.is_overruled = False
        self.failure = Failure()
        self.advice: str | None = None
        """After a rejection of the conversation's version, the text that tells the model what to read."""
        self.reason = ""
        """Why the guard or the gateway has forbidden the write."""
        self.conflict: PositionConflict | None = None

        # A request that is sent again has the version of an expected resource, which is not the tool's own.
        if RESOURCE in request.headers and WANT_RESOURCE in request.headers:
            _remove_expectation(request)

        step = current_step()
        self.step = step.name if step else ""
        self._call, self._service = call, _service_of(request, is_gateway)
        self._own_positions, self._positions = _positions_in(request), PositionHeader()
        self._header = "Ringfence-If-Version" if "Ringfence-If-Version" in request.headers else "If-Match"
        self._own = str(request.headers.get(self._header, ""))
        self._precondition = _Precondition()
        self._path = urlsplit(str(request.url)).path
        self._is_new_writer = request.method == "PUT" and call.positions.seen.is_outdated(self._path)
        """Whether the write's read may be older than the conversation's own action, which it would undo."""
        self._outdated = call.positions.seen.outdated_resources(self._path) if request.method == "PUT" else []
        """The resources for which that is known."""

    @property
    def subjects(self) -> tuple[str, ...]:
        return tuple(tag(each) for each in (self.resource, self.target) if each)

    def prepare(self, request: Any) -> None:
        self._add_positions(request)
        if "If-None-Match" in request.headers:
            return

        call = self._call
        if source := self._source_of_own_etag(_path_of(request)):
            self._require(request, source, call.versions.version_of(source) or NO_VERSION)
        # Without this header, the tool's own ETag or the gateway's pin would get the write past the 428.
        elif self.is_gateway or self._own:
            request.headers[WANT_RESOURCE] = "true"
            # A route with positions ignores that header, and takes an ETag without a position for a read.
            if not (self.is_gateway or self._positions.general):
                request.headers[READ_POSITION] = FOREIGN
        elif resource := ROUTES.expected_resource(self.target, call.versions.recent_resources()):
            self._choose_version(request, resource)
            self._precondition = self._precondition._replace(state="expected")
            request.headers.update({RESOURCE: resource, WANT_RESOURCE: "true"})

    def _source_of_own_etag(self, path: str) -> str | None:
        """Return the path at which the tool has fetched its ETag from a plain upstream."""
        sources = [each for each, etag in self._call.fetched.items() if etag and self._own == f'"{etag}"']
        return path if path in sources else next(reversed(sources), None)

    def reads_before_asking(self, own: str) -> tuple[str, ...]:
        if not (self.conflict and self.failure.status):
            return ()
        seen = self._call.positions.seen
        return reads_before_asking(
            self.conflict, self.failure.status, own, self._service, self._positions, seen
        )

    def _add_positions(self, request: Any, is_whole_origin: bool = False) -> bool:
        """Return whether the write has any."""
        self._positions, receipts = self._call.positions.choose(
            self._service, self.step, self._own_positions, is_whole_origin
        )
        if self._positions.general:
            receipts.append(receipt_of(_receipts.WRITTEN, self._path))
            self._positions = replace(self._positions, outdated=self._outdated)
        if self._is_new_writer:
            self._positions = replace(self._positions, writer="")
        self._call.advance(receipts)

        request.headers.pop(READ_POSITION, None)
        if text := str(self._positions):
            request.headers[READ_POSITION] = text
        return bool(text)

    def _require(self, request: Any, resource: str, version: str) -> None:
        if resource in self._call.outdated:
            version = NO_VERSION
        log.debug("a write of %s requires %s to be at version %s", self._call.tool, resource, version)
        self._precondition = _Precondition("required", resource, version)
        self.is_overruled = bool(self._own) and self._own.strip('"') != version
        request.headers[self._header] = f'"{version}"'

    def _choose_version(self, request: Any, resource: str) -> bool:
        """Return whether the write has a version with which to resend it."""
        request.headers.pop(WANT_RESOURCE, None)
        if not self._positions.general:
            request.headers.pop(READ_POSITION, None)
        if read := self._call.versions.version_of(resource):
            self._require(request, resource, oldest([read, _number_in(self._own) or read]))
            return True

        # The model has not seen the version that its tool has fetched.
        self._precondition = _Precondition("unread", resource)
        self.is_overruled = bool(self._own)
        return False

    def _correct(self, request: Any, response: Any) -> bool:
        """Return whether a rejection has shown what the write must send, and the request now has that."""
        status, named = response.status_code, response.headers.get(RESOURCE)
        # A route with positions gets no `If-Match`, with which every sale would outdate an approved price.
        needs_positions = status == 428 and bool(resources_to_read(response))
        needs_version = status == 428 and not needs_positions and named
        is_unversioned = needs_positions or (
            status == 400 and field_of(response, "error") == "invalid_precondition"
        )

        if self._precondition.state == "expected":
            # After a 412 too, because the route may now check positions, and need no version.
            if needs_version or is_unversioned or status == 412:
                ROUTES.remove(self.target, self._precondition.resource)
            if needs_version or is_unversioned:
                _remove_expectation(request)
                self._precondition = _Precondition()
            if is_unversioned:
                return True

        self.resource = self._precondition.resource or named or self.resource
        if needs_version and self._precondition.state == "unnamed":
            if not self.is_gateway:
                ROUTES.add(self.target, named)
            return self._choose_version(request, named)

        # On an upstream's own listener, every path is the same service. A foreign position only conflicts.
        if needs_positions and self.is_gateway and not self._positions.general:
            return self._add_positions(request, is_whole_origin=True)
        return False

    def note_changes(self, response: Any) -> None:
        """Take note of the resources that the write has changed, from its response or a stored one."""
        subject, changed = changes_in(response)
        if changed is not None:
            self._call.advance([receipt_of(_receipts.CHANGED, self._path, subject, "=".join(changed))])

    def receive(self, request: Any, response: Any) -> bool:
        status, named, call = response.status_code, response.headers.get(RESOURCE), self._call
        call.has_met_outage = is_outage(status)
        if self._correct(request, response):
            return True

        received = _positions_in(response)
        call.advance(
            call.positions.receipts_of(self._service, self._positions, received, is_replay(response))
        )

        _, resource, version = self._precondition
        self.advice = self.conflict = None
        self.has_succeeded = is_success(response)
        if self.has_succeeded:
            self.note_changes(response)
            if self._is_new_writer or self._outdated:
                call.advance([receipt_of(_receipts.SAVED, self._path)])
            after = _version_in(response)
            if version and after and named in (None, resource):
                self._call.advance([receipt_of(_receipts.ADVANCE, resource, version, after)])
            return False

        kind = kind_of(response, self.is_gateway)
        if resources := resources_to_read(response):
            is_unread = request.headers.get(READ_POSITION) == FOREIGN
            self.resource, self.advice = resources[0], texts.conflict(428 if is_unread else status, resources)
            self.conflict = PositionConflict(resources, None if self._positions.general else self._service)
            self.is_overruled |= is_unread or bool(self._own_positions.positions)
        elif kind == UNREAD:
            self.resource = str(field_of(response, "resource") or self.resource or _path_of(request))
            self.advice = texts.unread(self.resource, call.versions.tools_of(_path_of(request)))
        elif kind == STALE and resource and (version or status == 428):
            paths = [each.path for each in call.versions.of(resource)]
            self.advice = texts.stale(resource, paths, call.versions.tools_of(resource))
        elif response.headers.get("Ringfence-Error") == "stale_version" and self.is_gateway:
            # The gateway also compares an object that has no version.
            self.advice = texts.conflict(status, [str(field_of(response, "resource") or _path_of(request))])
        if self.advice:
            self.advice += describe_changes(response)
        self.reason = str(field_of(response, "detail") or "") if kind == FORBIDDEN else ""
        self.failure = Failure(kind, status, self.subjects)
        return False
