"""Follows one request through httpx or requests, to report to `WriteKeys` whether its response arrived."""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from urllib.parse import urlsplit

from .._common.dual import block
from .._keys.route import RoutingNames, header_text, headers_of
from .._keys.write_keys import Identity, KeyState, Write, WriteKeys
from .._lease.evidence import Writes, count_write
from .._lease.lease import LeaseState
from .._transport.session import key_header, new_key
from ..errors import AlreadyWritten
from .attempt import CURRENT
from .bodies import body_digest
from .evidence import earlier_send_of, evidence_in
from .grants import GrantRenewals
from .invocation import InvokedWrite
from .reads import WriteReads
from .redirects import trace_of
from .responses import (
    READ_POSITION,
    code_of,
    created_in,
    deciding_response,
    is_gateway_read,
    is_success,
)
from .session_calls import is_in_session, watch_send, watch_sessions
from .verdict import verdict_of

KEY = "Idempotency-Key"
READS = ("GET", "HEAD", "OPTIONS")
# A retry has the same conditions and tenant. Other headers, such as a trace ID or a token, can differ.
CONDITIONS = ("If-Match", "If-None-Match", "Ringfence-If-Version")
CODED = (409, 410, 422)
RESENT = (307, 308)


def is_write(request: Any) -> bool:
    return request.method not in READS and request.headers.get("Ringfence-Preview") != "true"


def needs_key(request: Any) -> bool:
    return is_write(request) and KEY not in request.headers


def is_inspected(response: Any) -> bool:
    """Return whether an exchange needs the body of a guard's response."""
    is_problem = "problem+json" in response.headers.get("Content-Type", "")
    return response.status_code in CODED or (is_problem and response.status_code in (412, 428, 503))


def key_of(request: Any) -> str:
    key = header_text(request.headers[KEY])
    return re.sub(r"\\(.)", r"\1", key[1:-1]) if key.startswith('"') else key


class Exchange:
    """Gives a request its key. In a `with` block, the response is lost unless `settle` receives it."""

    def __init__(
        self,
        keys: WriteKeys,
        request: Any,
        lease: str = "",
        *,
        adds_key: bool = True,
        is_gateway: bool = False,
    ) -> None:
        self._keys, self._context, self._adds_key, self._is_gateway = keys, lease, adds_key, is_gateway
        self._method = request.method
        self._routing_names: RoutingNames | None = None
        """Set in a job, whose worker can declare further names."""
        self._write: Write | None = None
        self._key_state: KeyState | None = None
        self._trace = trace_of(request)
        self._overtakes = False
        self._overtaken: list[Write] = []
        self._counters: tuple[Writes | None, ...] | None = None
        self._discount: Callable[[], None] = lambda: None
        self._was_sent = False
        self.reads: WriteReads | None = None
        self.lease: LeaseState | None = None
        """The lease whose grant the request has."""
        self.rejections: list[Any] | None = None
        """For a run-once function, collects the response if the write had no effect."""
        self.invoked: InvokedWrite | None = None
        """Set if the request is the write of a function of `retry_on_conflict`."""
        self.waits_itself = False
        """Whether the `auth=` resends the request while its operation is in progress."""

    def count_in(self, *counters: Writes | None) -> None:
        """Count the request as a possible effect of the running run-once function, until it is rejected."""
        self._counters, self._discount = counters, count_write(*counters)

    def use_async(self) -> None:
        """Let `start` and `receive` suspend. Otherwise they block."""

    async def start(self, request: Any) -> None:
        """Prepare the first send. A request that needs a key must have a repeatable body."""
        self.add_key(request)

    async def receive(self, request: Any, response: Any) -> bool:
        """Record a response for a job. Return whether the request must be resent."""
        if self._add_positions(request, response):
            return True
        self._note_first_creation(request, deciding_response(request, response))
        self._raise_if_written(request, response)
        return False

    def _note_first_creation(self, request: Any, response: Any) -> None:
        """The lost send of a write without positions has got a writer ID that no other task has."""
        is_resend = (self._write and self._write.is_retry) or (self.invoked and self.invoked.is_lost)
        if (
            self.reads
            and is_resend
            and READ_POSITION not in request.headers
            and evidence_in(response) == "done"
        ):
            self.reads.note_own_write(response)

    def _raise_if_written(self, request: Any, response: Any) -> None:
        """A function of `retry_on_conflict` would take the error about its own lost send for a failure."""
        write = self.invoked
        if not write or is_success(response) or evidence_in(response) != "done":
            return
        if write.is_lost or write.invocation.lost or code_of(response) == "answer_too_large":
            self.settle(response)
            error = AlreadyWritten(
                f"an earlier request has taken effect in place of {write}, and its response is not "
                "available; catch AlreadyWritten, and read the resources that it has `created` or changed"
            )
            error.key, error.created = key_of(request), created_in(response)
            if self.reads:
                self.reads.note_changes(response)
            raise error

    def _add_positions(self, request: Any, response: Any) -> bool:
        """Return whether the guard has asked for a direct read, which the request now has."""
        if not (self.reads and request.method == self._method):
            return False
        if not self.reads.receive(request, deciding_response(request, response)):
            return False
        self.expect_resend()
        return True

    def expect_resend(self) -> None:
        """Note that a rejected send has had no effect, so that the next one takes its place."""
        self._was_sent = False

    def add_key(self, request: Any) -> None:
        is_immediate_retry = False
        if KEY in request.headers:
            self._write = self._keys.resume(key_of(request))
        elif self._adds_key:
            if is_write(request):
                identity = identity_of(request, self._routing_names)
                self._write, is_immediate_retry = self._keys.begin(identity, self._context)
            request.headers.update(key_header(self._write.key if self._write else new_key()))

        if self.invoked and KEY in request.headers:
            self.invoked.key = key_of(request)
            self.invoked.is_lost |= bool(self._write and self._write.earlier == "lost")
        self._overtakes = is_write(request) and not is_immediate_retry
        self._overtake()

    def _overtake(self) -> None:
        if self._overtakes:
            self._overtaken += self._keys.overtake(self._write)

    def replace_key(self, request: Any, key: str) -> None:
        """Resend the same write under another key."""
        is_prepared = exchange_of(request) is self
        request.headers.update(key_header(key))
        if is_prepared:
            self._observe(request)

    def _note_flight(self, is_in_progress: Callable[[], bool]) -> None:
        if self.reads:
            self.reads.flight.is_in_progress = is_in_progress
        if self.invoked:
            self.invoked.is_in_progress = is_in_progress

    def __enter__(self) -> None:
        self._note_flight(lambda: True)

    def __exit__(self, *_: object) -> None:
        self._note_flight(lambda: False)
        if self._key_state:
            return
        is_unsent = self._trace and self._trace.is_unsent
        if is_unsent:
            self._keys.retract(self._overtaken)
        has_lost_send = self._write and self._write.earlier == "lost"
        self._report("pending" if is_unsent and not has_lost_send else "open")

    def settle(self, response: Any) -> None:
        self._note_flight(lambda: False)
        # The response to a GET that follows a redirect says nothing about the write.
        if response.request.method == self._method:
            self._settle_invoked(response)
            is_rejected = response.status_code >= 400 and evidence_in(response) == "rejected"
            if self.rejections is not None and (is_rejected or evidence_in(response) == "spent"):
                self.rejections.append(response)
                self._discount()
            elif is_rejected:
                self._discount()
            if is_rejected or (self._is_gateway and is_gateway_read(response)):
                self._keys.retract(self._overtaken)

        if self._write:
            self._settle_key(self._write, response)

    def _settle_key(self, write: Write, response: Any) -> None:
        earlier = earlier_send_of(response)
        verdict = verdict_of(response, write.earlier if earlier == "unseen" else earlier)
        # The next call of the function decides again, so an equal write is not a retry.
        is_withdrawn = self.invoked and verdict.is_conflict
        self._report("free" if is_withdrawn else verdict.key, is_done=verdict.evidence == "done")

        may_have_effect = verdict.key == "free" and verdict.evidence != "rejected"
        if may_have_effect and hasattr(response, "iter_raw") and not response.is_closed:
            _on_truncation(response, lambda: self._report("open"))

    def _settle_invoked(self, response: Any) -> None:
        if write := self.invoked:
            write.is_sent, write.response = True, response
            if self._is_gateway and is_gateway_read(response):
                write.invocation.note_read_by_post(write)

    def _report(self, state: KeyState, is_done: bool = False) -> None:
        self._key_state = state
        if self._write:
            self._keys.settle(self._write, state, is_done)

    def follow_prepared(self, request: Any) -> None:
        """Add the key to a request of requests. `settle_prepared` must be its last response hook."""
        watch_sessions()
        try:
            block(self.start(request))
        except BaseException:
            self._note_flight(lambda: False)
            raise
        finally:
            # A retry that fails before it is sent, as in a TLS handshake, must leave its key to the next one.
            if self._write and self._write.is_retry and is_in_session():
                self._write.is_lost = watch_send()
        self._observe(request)

    def _observe(self, request: Any) -> None:
        name = _observed_header(request)
        value = request.headers[name] = _ObservedHeader(header_text(request.headers[name]))
        value.exchange = self

    def on_send(self) -> str | None:
        """Note that requests is sending the request. Return its key header if that may have changed."""
        if self._was_sent and self._counters:
            # A rejection of this send will say nothing about the earlier one.
            self.count_in(*self._counters)
            self._overtaken = []
        self._was_sent = True
        if write := self.invoked:
            write.is_sent = True
            if write.response is not None and write.response.status_code in RESENT:
                write.response = None

        self._overtake()
        has_ended = watch_send()
        self._note_flight(lambda: not has_ended())
        if self._write:
            self._write.is_lost, self._write.is_pending = has_ended, False
        return None


def _on_truncation(response: Any, report: Callable[[], None]) -> None:
    """Observe the read of an httpx response's body, which comes after the flow has ended."""

    @contextmanager
    def observed() -> Iterator[None]:
        # Restore the class's methods, so that the response can be pickled.
        del response.read, response.aread
        try:
            yield
        except BaseException:
            report()
            raise

    def read() -> Any:
        with observed():
            return response.read()

    async def aread() -> Any:
        with observed():
            return await response.aread()

    response.read, response.aread = read, aread


class _ObservedHeader(str):
    """requests has no hook for a send or its failure, but `http.client` encodes each header to send it."""

    exchange: Exchange

    def encode(self, encoding: str = "utf-8", errors: str = "strict") -> bytes:
        return str.encode(self.exchange.on_send() or self, encoding, errors)

    def __reduce__(self) -> tuple[Any, ...]:
        return str, (str(self),)


def _observed_header(prepared: Any) -> str:
    # Only a gateway request can be without a key.
    return KEY if KEY in prepared.headers else "Authorization"


def exchange_of(prepared: Any) -> Exchange | None:
    value = prepared.headers.get(_observed_header(prepared))
    return value.exchange if isinstance(value, _ObservedHeader) else None


def resend_prepared(response: Any, **options: Any) -> Any:
    request, exchange = response.request, exchange_of(response.request)
    renewals = GrantRenewals()
    while exchange:
        lease = exchange.lease if renewals.may_renew(request, response) else None
        if lease and block(renewals.renew(lease, response.request, response)):
            exchange.expect_resend()
        elif not block(exchange.receive(request, response)):
            break
        response.close()
        response = response.connection.send(response.request, **options)
    return response


def settle_prepared(response: Any, stream: bool = False, **_: Any) -> None:
    if (exchange := exchange_of(response.request)) and response.status_code not in RESENT:
        if not stream:
            response.content  # noqa: B018 (raises if the body is truncated)
        exchange.settle(response)


def identity_of(request: Any, names: RoutingNames | None) -> Identity:
    """`names` is missing outside a job."""
    url, attempt = urlsplit(str(request.url)), CURRENT.get(None)
    content = repr([url.netloc, *map(request.headers.get, CONDITIONS), body_digest(request)])
    target = (url.path or "/") + (f"?{url.query}" if url.query else "")
    parts = tuple(
        filter((names or RoutingNames()).counts, headers_of(request, url.netloc.rpartition("@")[2]))
    )
    tenant = tuple(part for part in parts if part.is_tenant)
    return Identity(request.method, target, content, attempt.key if attempt else "", tenant, route=parts)
