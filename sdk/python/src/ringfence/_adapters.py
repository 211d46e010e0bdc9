"""`auth=` objects. httpx and httpx2 use their flow methods, and requests calls them."""

from collections.abc import AsyncGenerator, Callable, Generator, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING, Any

import httpx

from ._common.dual import block
from ._common.time import Duration, seconds
from ._handles import AsyncRun, BaseLease, Run
from ._job.exchanges import JobExchange, exchange_for
from ._job.observer import OBSERVER, note_read, note_request
from ._job.takeover import current_takeover
from ._lease.evidence import CURRENT_WRITES
from ._lease.freeze import wait_while_frozen
from ._lease.invocation_context import current_invocation
from ._lease.lease import LeaseState
from ._lease.run import RunState
from ._lease.step_context import RUNNING_STEPS, current_step, refuse, refuse_unnamed, step_of, unnamed
from ._lease.view import LeaseView
from ._request.attempt import CURRENT, Attempt, current_attempt
from ._request.bodies import keep_async_body, keep_body
from ._request.classify import OutgoingRequest, is_read
from ._request.exchange import (
    KEY,
    READS,
    Exchange,
    exchange_of,
    is_inspected,
    is_write,
    needs_key,
    resend_prepared,
    settle_prepared,
)
from ._request.gateway import Gateway
from ._request.grants import async_with_renewals, with_renewals
from ._request.hooks import ahead_of_hooks, async_ahead_of_hooks
from ._request.invocation import CALL, Invocation, InvokedWrite, reading_invocation, writing_invocation
from ._request.lost_responses import resend_if_lost
from ._request.mcp_client import failing_one_call, for_mcp_client, is_mcp
from ._request.reads import RunReads, WriteReads, has_own_condition, location_of, reads_of, rereader_of
from ._request.redirects import RedirectTrace, hops_of, strip_on_redirect
from ._request.relay import tick
from ._request.resends import Resends
from ._transport.session import key_header

# The request extension in which `auth_flow`, which cannot await, hands an exchange to `async_auth_flow`.
_DEFERRED = "ringfence_deferred"
# A guard gives a read position to any request with a header of this prefix.
_READ = "Ringfence-Read"


def _httpx2_auth() -> type:
    """Return the base class that httpx2 requires of an `auth=` with flow methods."""
    try:
        import httpx2
    except ImportError:
        return object
    # After `httpx2.alias_httpx()`, the two are one module.
    return object if httpx2 is httpx else httpx2.Auth


if TYPE_CHECKING:

    class _Httpx2Auth: ...

else:
    _Httpx2Auth = _httpx2_auth()


class GuardAuth(httpx.Auth, _Httpx2Auth):
    """An `auth=` for httpx, httpx2 and requests that authorizes writes to a guarded service.

    It adds the latest grant to each write, and an `Idempotency-Key` if the write has none. After a loss, a
    write raises `LeaseLost` and is not sent. GET, HEAD and OPTIONS requests get only `Ringfence-Read: true`,
    which asks for a read position. If a guard finds the grant outdated, as after a change of policy, the
    lease is renewed, after any delay that the guard asks for, and the write is resent.

    The run remembers those positions, so a write gets 412 if another writer has changed one of its rows since
    the run first read from that service. `Lease.retry_on_conflict` resolves such conflicts. Without it, read
    each resource from `resources_to_read(response)` at its own URL, and decide again. Those reads count only
    for the retry, which has the same method and URL. A PUT or PATCH with the rejected body then passes unless
    it changes a column that the other writer has changed. To overwrite that, set `If-Match` to the new read's
    ETag. A write with its own `Ringfence-Read-Position`, `If-Match` or `If-None-Match` gets no position.

    The threads and tasks of a run conflict with each other, and a task's new read counts only for its own
    retry. If each call has a new task, as with `asyncio.wait_for`, the read counts for the next such write,
    until the order of requests shows that two tasks may hold a read. The 412 then asks for `rereads`.

    Each write gets a new key. If a write gets no response or a 5xx status, an equal request that follows it
    directly is its retry, and gets its key. After another write or under another lease, an equal request
    raises `InvalidRequest` and is not sent: set `Idempotency-Key` to the error's `key` to retry, or to a new
    value to write again. To compare requests without their own key, a file is read twice, and any other
    stream over 1 MiB is copied to a temporary file. JSON-RPC calls are compared without `id` and `_meta`.

    A request with another tenant header, such as `X-Tenant`, is a new write. One with another shard, region
    or host header, or another value of one that a job lists in `routing`, raises `InvalidRequest`. One with
    another credential still counts as equal, so set the keys yourself if that selects the tenant.

    In a job, each write is recorded in the history, and one in a step has that step's key. A write
    outside a step and before `resume()` raises `StepError`.

    A redirect to another host, or from HTTPS to HTTP, gets neither the grant nor the approval statement.
    With httpx and httpx2, this needs a transport that supports the `trace` extension, as their own HTTP
    transports do. With any other transport, leave `follow_redirects` off.

    With requests, both `auth=` classes wrap `request`, `prepare_request` and `send` of `requests.Session`, to
    learn when a send has failed.

    The client cannot tell tasks apart if they build on one read and make each call in a new task, as an MCP
    client does, or if the work items of a pool share a thread. Use `retry_on_conflict` there, or give each
    task its own `rereads`.

    Args:
        source: The lease or attempt whose headers to add. Default: the attempt of the run-once function
            that sends the request, or the lease of `retry_on_conflict` or of the job.
        name: After `resume()`, a name for the adapter's writes, which later attempts see in the history.
        wait: In a step, time to wait for an approver if a rule requires one. The write then raises
            `ApprovalPending`, and a denied one raises `ApprovalDenied`.
        request_approval: Whether a step requests that approval. If not, the write gets the guard's
            `409 approval_required`.
        read: Whether a request is a read, such as a search by POST. It then needs no step, is not
            recorded, and has neither a grant nor a key, so a guarded write route rejects it. A function,
            such as `is_graphql_read` or that of `mcp_reads`, decides for each request other than a GET, HEAD
            or OPTIONS. One with a streamed body is a write.
        rereads: Makes the auth one task, in whichever threads or tasks its calls run. Its writes conflict
            with the run's other writes. Pass `[]`, or IDs from `resources_to_read`: its next direct read of
            each then counts for all of its writes.
    """

    def __init__(
        self,
        source: LeaseView | Attempt | None = None,
        *,
        name: str | None = None,
        wait: Duration = 0,
        request_approval: bool = True,
        read: bool | Callable[[OutgoingRequest], bool] = False,
        rereads: Iterable[str] | None = None,
    ) -> None:
        self._read_test = read if callable(read) else None
        self._only_reads = bool(read) and not self._read_test
        self._rereader = None if rereads is None else rereader_of(rereads)
        self._source, self._name, wait_s = source, name, seconds("wait", wait)
        self._approval_wait_s = wait_s if request_approval else None
        self._writes, self._creator = CURRENT_WRITES.get(), current_invocation()

    def _current_source(self) -> LeaseView | Attempt:
        source, attempt = self._source, CURRENT.get(None)
        if step := current_step():
            lease = step.job.lease
            is_of_job = not source or (isinstance(source, LeaseView) and source._state is lease)
            # A run-once call is already the one write of its step.
            if is_of_job and attempt and attempt.lease._state is lease:
                return attempt
            return source or LeaseView(lease)

        if not source and (invocation := current_invocation()):
            return LeaseView(invocation.lease)
        if not (source or attempt) and (taken := current_takeover()):
            return LeaseView(taken)
        if not (source or attempt) and RUNNING_STEPS:
            refuse_unnamed(None, unnamed("a write with `GuardAuth()` outside any step was not sent"))
        return source or current_attempt()

    def _current_lease(self) -> LeaseState:
        source = self._current_source()
        return source.lease._state if isinstance(source, Attempt) else source._state

    def _needs_body(self, request: Any) -> bool:
        if self._is_read(request):
            return False
        if current_invocation() or (needs_key(request) and not isinstance(self._current_source(), Attempt)):
            return True
        reads = self._run_reads()
        return bool(reads and reads.gives_positions(request))

    def _run_reads(self) -> RunReads | None:
        lease = self._lease_if_any()
        return reads_of(lease.run) if lease else None

    def _lease_if_any(self) -> LeaseState | None:
        """Unlike a write, a read needs no lease, and then belongs to no run."""
        source, step = self._source or CURRENT.get(None), current_step()
        view = source.lease if isinstance(source, Attempt) else source
        if not view and (invocation := current_invocation()):
            return invocation.lease
        return view._state if view else step.job.lease if step else current_takeover()

    def _check_address(self, lease: LeaseState | None, request: Any) -> None:
        job = lease.run.job if lease else None
        if job and job.moves and (refusal := job.moves.refusal_of(str(request.url))):
            refuse(refusal)

    def _note_read(self, request: Any, response: Any, began: int) -> None:
        note_read(request, response, is_gateway=False)
        self._remember(hops_of(request, response), began)

    def _remember(self, responses: Iterable[Any], began: int) -> None:
        if lease := self._lease_if_any():
            invocation = reading_invocation(lease.run, self._creator)
            for response in responses:
                reads_of(lease.run).note_read(response, self._rereader, began, invocation)

    def _note_redirects(self, request: Any, response: Any) -> None:
        """The page to which a write redirects is a read."""
        self._remember((hop for hop in hops_of(request, response) if hop.request.method in READS), tick())

    def _classify(self, request: Any) -> None:
        """Call the function of `read` once. Its decision is in a header, which also follows a redirect."""
        if self._read_test and request.method not in READS:
            request.headers.pop(_READ, None)
            if is_read(self._read_test, request):
                request.headers[_READ] = "true"
                request.headers.pop(KEY, None)

    def _is_read(self, request: Any) -> bool:
        is_query = self._read_test is not None and _READ in request.headers
        return self._only_reads or is_query or request.method in READS

    def _label_read(self, request: Any) -> None:
        self._check_address(self._lease_if_any(), request)
        request.headers[_READ] = "true"
        if self._only_reads:
            request.headers.pop(KEY, None)

    def _authorize(self, request: Any) -> Exchange:
        if has_kept_body := self._needs_body(request):
            keep_body(request)
        source, lease = self._current_source(), self._current_lease()
        self._check_address(lease, request)
        request.headers.update(source._headers() if isinstance(source, Attempt) else lease.headers(None))

        step = step_of(lease.run) if is_write(request) else None
        invocation = _invocation_of(request, lease.run, self._creator)
        if lease.run.job and is_write(request) and not isinstance(source, Attempt):
            exchange: Exchange = exchange_for(
                lease.run.job,
                step,
                request,
                is_gateway=False,
                name=self._name,
                approval_wait_s=self._approval_wait_s,
            )
        else:
            exchange = Exchange(lease.run.keys, request, lease.hold.id)
        attempt = source if isinstance(source, Attempt) else CURRENT.get(None)
        if is_write(request) and attempt:
            exchange.rejections = attempt._rejections
        exchange.lease = lease
        with _admitting(request, exchange, invocation, is_gateway=False) as invoked:
            # A tool call has the positions of its conversation.
            if not OBSERVER.get():
                reads = reads_of(lease.run)
                exchange.reads = WriteReads(
                    reads, request, self._rereader, has_kept_body, invocation, invoked
                )
        if self._read_test and not invocation:
            reads_of(lease.run).unjoined_writes += 1
        exchange.count_in(self._writes, lease.run.writes)
        return exchange

    def auth_flow(self, request: httpx.Request) -> Generator[httpx.Request, httpx.Response, None]:
        """Add the headers to an httpx request."""
        note_request()
        if self._is_read(request):
            self._label_read(request)
            began = tick()
            self._note_read(request, (yield request), began)
            return
        exchange = self._authorize(request)
        if isinstance(exchange, JobExchange) and _DEFERRED in request.extensions:
            request.extensions[_DEFERRED].append(exchange)
            yield request
            return

        with exchange:
            block(exchange.start(request))
            response = yield request
            while block(exchange.receive(request, response)):
                response = yield request
            exchange.settle(response)
        self._note_redirects(request, response)

    def sync_auth_flow(self, request: httpx.Request) -> Generator[httpx.Request, httpx.Response, None]:
        """Authorize a request of an httpx `Client`."""
        self._classify(request)
        flow = self._sync_flow(request)
        return ahead_of_hooks(flow if self._is_read(request) else with_renewals(flow, self._current_lease()))

    def _sync_flow(self, request: httpx.Request) -> Generator[httpx.Request, httpx.Response, None]:
        request.extensions["trace"] = RedirectTrace(request).blocking
        # The request for a redirect has a copy of the extensions of an earlier one.
        request.extensions.pop(_DEFERRED, None)
        with closing(self.auth_flow(request)) as flow:
            pending: httpx.Request | None = next(flow)
            while pending:
                response = yield pending
                if self.requires_response_body or is_inspected(response):
                    response.read()
                pending = _advance(flow, response)

    def async_auth_flow(self, request: httpx.Request) -> AsyncGenerator[httpx.Request, httpx.Response]:
        """Authorize a request of an httpx `AsyncClient`."""
        self._classify(request)
        flow = self._async_flow(request)
        if not self._is_read(request):
            with failing_one_call(request):
                flow = async_with_renewals(flow, self._current_lease())
            if self._read_test and is_mcp(request):
                flow = for_mcp_client(request, flow)
        return async_ahead_of_hooks(flow)

    async def _async_flow(self, request: httpx.Request) -> AsyncGenerator[httpx.Request, httpx.Response]:
        request.extensions["trace"] = RedirectTrace(request).awaiting
        if self.requires_request_body:
            await request.aread()
        elif self._needs_body(request):
            await keep_async_body(request)

        with closing(self.auth_flow(request)) as flow, _deferring(request) as deferred:
            pending: httpx.Request | None = next(flow)
            while pending:
                if deferred:
                    with (exchange := deferred.pop()):
                        exchange.use_async()
                        await exchange.start(pending)
                        response = yield pending
                        while await exchange.receive(pending, response):
                            response = yield pending
                        exchange.settle(response)
                    self._note_redirects(pending, response)
                else:
                    response = yield pending
                if self.requires_response_body or is_inspected(response):
                    await response.aread()
                pending = _advance(flow, response)

    def __call__(self, request: Any) -> Any:
        note_request()
        self._classify(request)
        if not self._is_read(request):
            block(wait_while_frozen(self._current_lease(), blocking=True))
            self._authorize(request).follow_prepared(request)
        else:
            self._label_read(request)
        request.register_hook("response", _ReadHook(self))
        request.register_hook("response", [resend_prepared, strip_on_redirect, settle_prepared])
        return request


def _invocation_of(request: Any, run: RunState, creator: Invocation | None) -> Invocation | None:
    return writing_invocation(run, creator) if is_write(request) else reading_invocation(run, creator)


@contextmanager
def _admitting(
    request: Any, exchange: Exchange, invocation: Invocation | None, is_gateway: bool
) -> Iterator[InvokedWrite | None]:
    """Make a request the one write of an invocation, unless the block fails to prepare it."""
    if not (invocation and is_write(request)):
        yield None
        return

    write = exchange.invoked = invocation.admit(request.method, *location_of(request.url), is_gateway)
    if has_own_condition(request) and not invocation.has_read:
        write.finality = "unread"
    # A step has one key anyway.
    if invocation.lost and not current_step():
        request.headers.update(key_header(invocation.lost.key))
    try:
        resend_if_lost(request, exchange)
        yield write
    except BaseException:
        invocation.writes.remove(write)
        raise


class _ReadHook:
    """A response hook of requests. A pickled response includes its hooks, but cannot include a lease."""

    def __init__(self, auth: GuardAuth | None = None) -> None:
        self._auth, self._began = auth, tick()

    def __call__(self, response: Any, **_: Any) -> None:
        # A write can redirect to a read.
        if (auth := self._auth or GuardAuth())._is_read(response.request):
            auth._note_read(response.request, response, self._began)

    def __reduce__(self) -> tuple[Any, ...]:
        return _ReadHook, ()


@contextmanager
def _deferring(request: httpx.Request) -> Iterator[list[Exchange]]:
    deferred: list[Exchange] = []
    request.extensions[_DEFERRED] = deferred
    try:
        yield deferred
    finally:
        request.extensions.pop(_DEFERRED, None)


def _advance(
    flow: Generator[httpx.Request, httpx.Response, None], response: httpx.Response
) -> httpx.Request | None:
    try:
        return flow.send(response)
    except StopIteration:
        return None


class GatewayAuth(httpx.Auth, _Httpx2Auth):
    """An `auth=` for httpx, httpx2 and requests that calls a gateway with a run's credential.

    By default, it adds an `Idempotency-Key` to a request that has none, and recognizes a retry, as
    `GuardAuth` does. A request to any origin other than the gateway raises `ConfigurationError` and
    is not sent.

    In a job, reads are free, even by POST. A write raises `StepError` unless it is the one write of a
    step or follows `resume()`, and `Forbidden` if it is outside the write set.

    Args:
        source: The run, or one of its leases.
        url: The gateway, or a list of its replicas. Only the scheme, host and port are compared.
            Default: `RINGFENCE_GATEWAY_URL`, or else the file `gateway.url` in the client's profile. Without
            any of these, the constructor raises `ConfigurationError`.
        wait: Time for which to resend a request that awaits approval, another write, a lease or a leader,
            under the same key. The last response is then returned.
        add_key: Whether to add the key. Without one, an upstream in transparent mode recognizes retries
            itself. The requests of a job and of `retry_on_conflict` always get one.
        name: After `resume()`, a name for the adapter's writes, which later attempts see in the history.
    """

    def __init__(
        self,
        source: Run | AsyncRun | BaseLease,
        *,
        url: str | Sequence[str] | None = None,
        wait: Duration = 0,
        add_key: bool = True,
        name: str | None = None,
    ) -> None:
        self._run = source._state.run if isinstance(source, BaseLease) else source._state
        self._lease = source._state if isinstance(source, BaseLease) else None
        self._wait_s = seconds("wait", wait)
        self._gateway = Gateway(url, self._run.creator.nodes.directory)
        self._adds_key, self._name = add_key, name
        self._writes, self._creator = CURRENT_WRITES.get(), current_invocation()

    def _needs_body(self, request: Any) -> bool:
        if self._wait_s or (is_write(request) and current_invocation()):
            return True
        return bool(needs_key(request) and (self._adds_key or self._run.job))

    def _authorize(self, request: Any) -> Exchange:
        if self._needs_body(request):
            keep_body(request)
        note_request()
        run = self._run
        request.headers["Authorization"] = f"Bearer {run.session.token}"

        step = step_of(run) if is_write(request) else None
        if invocation := _invocation_of(request, run, self._creator):
            request.headers[CALL] = invocation.call_header
            invocation.has_read |= not is_write(request)
        if run.job:
            exchange: Exchange = exchange_for(run.job, step, request, is_gateway=True, name=self._name)
        else:
            # Reads need a key too if the upstream has `approval = "every_call"`.
            lease = self._lease.hold.id if self._lease else run.latest_lease
            adds_key = self._adds_key or bool(invocation and is_write(request))
            exchange = Exchange(run.keys, request, lease, adds_key=adds_key, is_gateway=True)
        exchange.waits_itself = bool(self._wait_s)
        with _admitting(request, exchange, invocation, is_gateway=True):
            if request.method not in READS:
                exchange.count_in(self._writes, run.writes)
        return exchange

    def sync_auth_flow(self, request: httpx.Request) -> Generator[httpx.Request, httpx.Response, None]:
        """Authorize a request of an httpx `Client`."""
        return ahead_of_hooks(self._sync_flow(request))

    def _sync_flow(self, request: httpx.Request) -> Generator[httpx.Request, httpx.Response, None]:
        self._gateway.require(request.url)
        # In a job, the cluster knows whether the gateway has got a write.
        if not self._run.job:
            request.extensions["trace"] = RedirectTrace(request).blocking
        exchange = self._authorize(request)
        resends = Resends(self._run, self._wait_s)
        with exchange:
            block(exchange.start(request))
            while True:
                if resends.needs_body(response := (yield request)):
                    response.read()
                if not (resends.prepare(response) or block(exchange.receive(request, response))):
                    break
            exchange.settle(response)

    def async_auth_flow(self, request: httpx.Request) -> AsyncGenerator[httpx.Request, httpx.Response]:
        """Authorize a request of an httpx `AsyncClient`."""
        return async_ahead_of_hooks(self._async_flow(request))

    async def _async_flow(self, request: httpx.Request) -> AsyncGenerator[httpx.Request, httpx.Response]:
        self._gateway.require(request.url)
        if not self._run.job:
            request.extensions["trace"] = RedirectTrace(request).awaiting
        if self._needs_body(request):
            await keep_async_body(request)
        exchange = self._authorize(request)
        resends = Resends(self._run, self._wait_s)
        with exchange:
            exchange.use_async()
            await exchange.start(request)
            while True:
                if resends.needs_body(response := (yield request)):
                    await response.aread()
                if not (await resends.async_prepare(response) or await exchange.receive(request, response)):
                    break
            exchange.settle(response)

    def __call__(self, request: Any) -> Any:
        self._gateway.require(request.url)
        self._authorize(request).follow_prepared(request)
        request.register_hook("response", [self._resend, settle_prepared])
        return request

    def _resend(self, response: Any, **options: Any) -> Any:
        request, exchange = response.request, exchange_of(response.request)
        resends = Resends(self._run, self._wait_s)
        while resends.prepare(response) or (exchange and block(exchange.receive(request, response))):
            response.close()
            response = response.connection.send(response.request, **options)
        return response
