"""Requests with failover. One that may have taken effect is never reported as failed."""

import asyncio
import functools
import json
import os
import random
import re
import ssl
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, NamedTuple, NoReturn
from urllib.parse import quote, urlencode

from .._common import fork
from .._common.green import has_green_threads, require_consistent_patches
from .._common.io import AsyncIo, BlockingIo, Io, running_loop
from .._common.log import ThrottledWarnings, log
from .._common.time import now
from .._common.types import present
from .._common.workers import Workers
from ..errors import ConfigurationError, Error, InvalidRequest, OutcomeUnknown, Unavailable, from_problem
from .credential import Credential
from .http import Origin, encode_request
from .permits import Permits
from .pool import Abort, NotSent, Pool, Request
from .sockets import AsyncSocket, BlockingSocket

# A healthy node responds within this time.
SEND_TIMEOUT_S = 5.0
# The same after a poll's own length. The sum of both must be below the 6 s for which a waiter keeps its
# position without a poll, so that a poll that never reaches its node is replaced in time.
POLL_TIMEOUT_S = 2.0
# Shorter than the grace period in which a disconnected waiter keeps its position.
MAX_BACKOFF_S = 0.25
# The threads that finish the cleanup of cancelled tasks.
MAX_CLEANUPS = 16
UNTRUSTED = "untrusted_certificate"
# In TLS 1.3, these alerts arrive after the request was written. The node has not read it.
CERTIFICATE_REJECTED = re.compile(r"ALERT_\w*(CERTIFICATE|UNKNOWN_CA|DECRYPT_ERROR)")
# An unexpected end is a lost connection, as when a node stops.
TLS_FAILURE = re.compile(r"\[SSL: (?!UNEXPECTED_EOF)")
TOKEN = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
HEADER_VALUE = re.compile(r"([!-~]([\t -~]*[!-~])?)?")
KEY = re.compile("[ -~]{1,255}")
# These would change how a body is delimited or encoded.
FRAMING_HEADERS = ("content-length", "transfer-encoding", "accept-encoding")
_ENCODER = json.JSONEncoder(separators=(",", ":"), allow_nan=False)


def new_key() -> str:
    """Return a random UUID, in a quarter of the time that `uuid.uuid4` takes."""
    digits = os.urandom(17).hex()
    variant = "89ab"[int(digits[32], 16) % 4]
    return f"{digits[:8]}-{digits[8:12]}-4{digits[13:16]}-{variant}{digits[17:20]}-{digits[20:32]}"


def key_header(key: str) -> dict[str, str]:
    if not KEY.fullmatch(key):
        message = "an idempotency key must have 1 to 255 printable ASCII characters"
        raise InvalidRequest(message, code="idempotency_key_invalid")
    # For printable ASCII, JSON and RFC 9651 quote strings alike.
    return {"Idempotency-Key": json.dumps(key)}


def route(template: str, /, *ids: str, **query: Any) -> str:
    """Fill in a path. No ID can change which route it matches."""
    for each in ids:
        if not isinstance(each, str) or not each.strip("."):
            raise InvalidRequest(f"invalid ID for {template}; pass the object's `id`")
    path, encoded = template.format(*(quote(each, safe=":@+") for each in ids)), urlencode(present(**query))
    return f"{path}?{encoded}" if encoded else path


def encode(value: Any) -> bytes:
    try:
        return _ENCODER.encode(value).encode()
    except (TypeError, ValueError) as error:
        raise InvalidRequest(f"the value cannot be sent as JSON: {error}") from None


def response_error(status: int, body: bytes) -> Error:
    try:
        problem = json.loads(body)
    except ValueError:
        problem = None
    if isinstance(problem, dict) and "error" in problem and "category" in problem:
        error = from_problem(problem)
        error.in_doubt |= status >= 500 and problem.get("applied") != "no"
        return error
    kind = Unavailable if status in (502, 503, 504) else Error
    message = f"unexpected response with status {status}; check that the URL is a ringfence node"
    error = kind(message, code="invalid_response", problem={"status": status})
    error.in_doubt = not 300 <= status < 500
    return error


def is_transient(error: Error) -> bool:
    return error.code == "rate_limited" or (isinstance(error, Unavailable) and error.code != "storage_full")


def backoff_s(failures: int, error: Error) -> float:
    if error.code in ("rate_limited", "overloaded") and error.problem.get("retry_after_ms"):
        return float(error.problem["retry_after_ms"]) / 1000
    return min(0.005 * 2.0 ** min(failures, 10), MAX_BACKOFF_S) * random.uniform(0.5, 1)


class Nodes:
    """The addresses and connection pools that a client shares with its runs.

    `tls` returns the source of TLS contexts for green or for native threads.
    """

    blocking_io, async_io = BlockingIo(), AsyncIo()

    def __init__(
        self,
        urls: list[str],
        tls: Callable[[bool], Callable[[], ssl.SSLContext]],
        timeout_s: float,
        compact_grants: bool,
    ) -> None:
        self.urls = urls
        self.origins = [Origin.parse(url) for url in urls]
        self.timeout_s = timeout_s
        self.compact_grants = compact_grants
        self.directory: Path | None = None
        self.variables: dict[str, str] = {}
        """The further settings that a child process needs to connect."""
        self.preferred = 0
        self.closed = False
        self.warnings = ThrottledWarnings()
        self._tls = tls
        # This rejects unusable files at once.
        tls(has_green_threads())
        self.cleanups = Workers("cleanup", MAX_CLEANUPS, daemon=False)
        self.after_fork()
        fork.register(self)

    def after_fork(self) -> None:
        self._blocking_pools: dict[bool, Pool] = {}
        self._async_pools: dict[asyncio.AbstractEventLoop, Pool] = {}
        self.on_close: set[Callable[[], None]] = set()

    def pool(self, blocking: bool) -> Pool:
        if blocking:
            require_consistent_patches()
            # Sockets and TLS contexts from before a monkey patch would block all green threads.
            if (is_green := has_green_threads()) not in self._blocking_pools:
                pool = Pool(BlockingSocket, self.origins, self._tls(is_green))
                self._blocking_pools.setdefault(is_green, pool)
            return self._blocking_pools[is_green]

        # A connection belongs to the event loop that opened it.
        if (loop := running_loop()) not in self._async_pools:
            for other in list(self._async_pools):
                if other.is_closed():
                    self._async_pools.pop(other, None)
            self._async_pools[loop] = Pool(AsyncSocket, self.origins, self._tls(has_green_threads()))
        return self._async_pools[loop]

    async def disconnect(self, blocking: bool) -> None:
        """Close the connections of threads, and unless `blocking`, those of this event loop."""
        for pool in list(self._blocking_pools.values()):
            pool.close()
        if not blocking and (own := self._async_pools.pop(running_loop(), None)):
            own.close()
            # The loop closes the sockets in its next turn.
            await asyncio.sleep(0)

    def detached(self) -> "Nodes":
        """Return a copy with its own connections, which works even if this one is closed or in use."""
        nodes = Nodes(self.urls, self._tls, self.timeout_s, self.compact_grants)
        nodes.preferred = self.preferred
        return nodes

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            "a client, run or lease cannot be pickled or copied; in another process, create a Client, "
            "with `run.token` as its token to join the run"
        )

    def avoid(self, node: int) -> None:
        if self.preferred == node:
            self.preferred = (node + 1) % len(self.urls)


@dataclass
class Call:
    """A request that is safe to resend: it has a key, or is idempotent by itself."""

    method: str
    path: str
    body: Any = field(default=None, repr=False)
    key: str | None = None
    headers: dict[str, str] = field(default_factory=dict)
    read_only: bool = False
    poll_s: float = 0
    abort: Abort | None = None
    """If set, the call blocks."""

    def __post_init__(self) -> None:
        self._content: bytes | None = None
        for name, value in self.headers.items():
            if not (TOKEN.fullmatch(name) and isinstance(value, str) and HEADER_VALUE.fullmatch(value)):
                raise InvalidRequest(f"invalid header {name!r}; use printable ASCII without outer spaces")
            if name.lower() in FRAMING_HEADERS:
                raise InvalidRequest(f"the client chooses the header {name} itself; omit it")

    def content(self) -> bytes:
        """Encode the body once, and only now, because the calls for an exit are rarely sent."""
        if self._content is None:
            self._content = b"" if self.body is None else encode(self.body)
        return self._content


class Reply(NamedTuple):
    body: Any
    sent: float
    """The time of the send that got this response."""


@dataclass(frozen=True)
class Session:
    """One credential and one way to wait."""

    nodes: Nodes
    credential: Credential
    blocking: bool

    @property
    def token(self) -> str | None:
        return self.credential.token

    def with_token(self, token: str | None) -> "Session":
        return replace(self, credential=Credential(token))

    async def replace_token(self, error: Error, sent: str | None) -> bool:
        """Return whether `error` rejects the token `sent`, and another one has taken its place.

        A token is replaced only after its rejection, because a half-written one looks like any other.
        """
        if error.status != 401:
            return False
        if self.token == sent and (token := self.credential.read()) != sent and await self._is_same_cluster():
            self.credential.token = token
        return self.token != sent

    async def _is_same_cluster(self) -> bool:
        if not self.credential.cluster:
            return True
        try:
            keys = await self.with_token(None).get("/.well-known/jwks.json")
        except Error:
            # The rejection remains the caller's error, because it says whether the request is in doubt.
            return False
        return bool(keys["cluster"] == self.credential.cluster)

    @property
    def io(self) -> Io:
        return self.nodes.blocking_io if self.blocking else self.nodes.async_io

    def build(self, call: Call, node: int, timeout_s: float, total_s: float = 0) -> Request:
        nodes, token = self.nodes, self.credential.token
        if nodes.closed:
            raise Error("the client is closed; create a new one", code="client_closed")

        fields = _fields_of(call.headers) if call.headers else {}
        if token:
            _set_own(fields, "token", "Authorization", f"Bearer {token}")
        elif call.path.startswith("/v1/"):
            raise ConfigurationError("no credential; pass token, or set RINGFENCE_TOKEN or RINGFENCE_DIR")
        if call.key is not None:
            _set_own(fields, "key", "Idempotency-Key", key_header(call.key)["Idempotency-Key"])
        if content := call.content():
            fields.setdefault("content-type", "application/json")
        if nodes.compact_grants:
            fields["prefer"] = ", ".join(filter(None, [fields.get("prefer"), "compact-grant"]))

        data = encode_request(nodes.origins[node], call.method, call.path, fields, content)
        total_s = max(total_s, timeout_s) + call.poll_s
        return Request(node, call.method, data, timeout_s, timeout_s + call.poll_s, total_s)

    async def send_once(self, call: Call, node: int, timeout_s: float) -> Reply:
        """Send a call once, without waiting for a permit. The caller must limit how many it sends at once."""
        request = self.build(call, node, timeout_s)
        return await self._exchange(self.nodes.pool(self.blocking or call.abort is not None), call, request)

    async def _exchange(self, pool: Pool, call: Call, request: Request) -> Reply:
        sent = now()
        try:
            status, body = await pool.exchange(request, call.abort)
        except OSError as cause:
            raise self.network_error(request.node, cause) from None
        if 200 <= status < 300:
            try:
                return Reply(json.loads(body.decode()) if body else None, sent)
            except ValueError:
                pass
        raise response_error(status, body)

    def network_error(self, node: int, cause: Exception) -> Error:
        message = f"{self.nodes.urls[node]}: {str(cause) or type(cause).__name__}"
        if "CERTIFICATE_VERIFY_FAILED" in message:
            advice = "check the node's certificate, and ca_file or RINGFENCE_CA_FILE"
            error = Unavailable(f"{message}; {advice}", code=UNTRUSTED)
        elif CERTIFICATE_REJECTED.search(message):
            advice = "check cert_file or RINGFENCE_CLIENT_CERT_FILE"
            error = Unavailable(f"{message}; the node rejected the client certificate, so {advice}")
        else:
            error = Unavailable(message)
            error.in_doubt = not isinstance(cause, NotSent)
        if _is_tls_failure(error):
            # Renewals and streams retry silently.
            self.nodes.warnings.warn(f"TLS failed with {error}")
        return error

    async def send(self, call: Call, extra_s: float = 0) -> Reply:
        """Send a call to one node after another, for the client's timeout plus `extra_s`."""
        nodes, failures, in_doubt = self.nodes, 0, False
        untrusted: set[int] = set()
        tls_failure: Error | None = None
        deadline = now() + nodes.timeout_s + extra_s
        limit_s = POLL_TIMEOUT_S if call.poll_s else SEND_TIMEOUT_S
        patience_s = min(nodes.timeout_s / min(len(nodes.urls), 3), limit_s)
        # A call that got its permit at the last moment would time out, and be in doubt for no reason.
        reserve_s = patience_s / 5
        while True:
            pool = nodes.pool(self.blocking)
            permits = pool.permits_for(is_poll=call.poll_s > 0)
            try:
                deadline = await _acquire(permits, deadline - reserve_s) + reserve_s
            except TimeoutError:
                raise _final_error(call, _no_connection(), in_doubt, tls_failure) from None

            # The node is chosen only now, because the calls ahead of this one may have found it hung.
            node, token, left_s = nodes.preferred, self.token, max(deadline - now(), 0.01)
            try:
                request = self.build(call, node, min(patience_s, left_s), min(nodes.timeout_s, left_s))
                return await self._exchange(pool, call, request)
            except Error as raised:
                error = raised
            finally:
                for permit in permits:
                    permit.release()

            failures += 1
            in_doubt |= error.in_doubt and call.method != "GET" and not call.read_only
            if await self.replace_token(error, token):
                continue
            tls_failure = error if _is_tls_failure(error) else tls_failure
            if error.in_doubt or isinstance(error, Unavailable):
                nodes.avoid(node)
            if error.code == UNTRUSTED:
                untrusted.add(node)
                if len(untrusted) == len(nodes.urls):
                    error = ConfigurationError(str(error), code=UNTRUSTED)
            delay_s = backoff_s(failures, error)
            if not is_transient(error) or now() + delay_s >= deadline:
                raise _final_error(call, error, in_doubt, tls_failure)
            log.debug("retrying %s %s: %s", call.method, call.path.partition("?")[0], error)
            await self.io.sleep(delay_s)

    async def get(self, path: str) -> Any:
        return (await self.send(Call("GET", path))).body

    async def post(self, path: str, body: Any, key: str | None = None) -> Any:
        return (await self.send(Call("POST", path, body, key))).body

    async def pages(self, template: str, /, *ids: str, **query: Any) -> AsyncIterator[Any]:
        while True:
            page = await self.get(route(template, *ids, **query))
            for item in page["items"]:
                yield item
            if not page.get("next_cursor"):
                return
            query.update(cursor=page["next_cursor"], after=None)

    async def clean_up(self, call: Call) -> Any:
        """Send a call whose failure must not mask the caller's own outcome. Return the body or the error."""
        try:
            return (await self.send(call)).body
        except Error as error:
            if is_transient(error) or error.in_doubt:
                log.warning("%s %s failed, so cleanup is left to expiry: %s", call.method, call.path, error)
            return error
        except asyncio.CancelledError:
            # The event loop and the client may both be about to close.
            deadline = now() + self.nodes.timeout_s
            self.nodes.cleanups.submit(functools.partial(_send_detached, self, call, deadline))
            raise


def _fields_of(headers: dict[str, str]) -> dict[str, str]:
    """Return the headers with their names in lower case. Those that then share a name become a list."""
    fields: dict[str, str] = {}
    for name, value in headers.items():
        lower = name.lower()
        fields[lower] = f"{fields[lower]}, {value}" if lower in fields else value
    return fields


def _set_own(fields: dict[str, str], argument: str, name: str, value: str) -> None:
    if fields.setdefault(name.lower(), value) != value:
        raise InvalidRequest(f"the client sets the header {name} itself; pass `{argument}` instead")


async def _acquire(permits: tuple[Permits, ...], deadline: float) -> float:
    """Get all of the permits or none. Return the deadline, which a blocked event loop postpones."""
    for count, permit in enumerate(permits):
        try:
            if not permit.try_acquire():
                deadline = await permit.acquire(deadline)
        except BaseException:
            for held in permits[:count]:
                held.release()
            raise
    return deadline


def _no_connection() -> Error:
    problem = "all of the client's connections stayed busy until the timeout"
    return Unavailable(f"{problem}; check the cluster, or make fewer calls at once", code="overloaded")


async def _send_detached(session: Session, call: Call, deadline: float) -> None:
    # The time in the queue counts, so that an outage delays the exit of the process by only one timeout.
    nodes = session.nodes.detached()
    nodes.timeout_s = deadline - now()
    if nodes.timeout_s <= 0:
        log.warning("%s %s was not sent in time, so cleanup is left to expiry", call.method, call.path)
        return
    await replace(session, nodes=nodes, blocking=True).clean_up(call)
    await nodes.disconnect(blocking=True)


def _is_tls_failure(error: Error) -> bool:
    return error.status is None and bool(TLS_FAILURE.search(str(error)))


def _final_error(call: Call, error: Error, in_doubt: bool, tls_failure: Error | None) -> Error:
    if tls_failure and error.code == "unreachable" and error is not tls_failure:
        # A node that is merely down must not hide the cause.
        error = Unavailable(f"{tls_failure}; {error}")
    inconclusive = error.in_doubt or error.status is None or error.status >= 500 or is_transient(error)
    if in_doubt and inconclusive and not isinstance(error, OutcomeUnknown):
        advice = "retry with the same key" if call.key else "retry the request"
        error = OutcomeUnknown(f"the outcome of {call.method} {call.path} is unknown; {advice} ({error})")
    elif error.code == "unreachable":
        error = Unavailable(f"no node responded; check the URLs and that the cluster is running ({error})")
    error.key, error.in_doubt = call.key, in_doubt
    return error
