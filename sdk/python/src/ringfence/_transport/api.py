"""The plain API calls of clients and runs."""

import math
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Any, TypeVar, cast

from .._common.dual import Awaiting, Blocking, dual, dual_iterator
from .._common.text import quoted
from .._common.time import Duration, millis, now, seconds
from .._common.types import Approval, Ending, Json, Operation, Plan, WriteSet, entries, present, strings
from ..errors import ApprovalDenied, ApprovalPending, InvalidRequest, Stale
from .runs import extend_run
from .session import TOKEN, Call, Session, new_key, route
from .stream import FENCES, AsyncStream, Batch, Stream
from .tokens import create_token

T = TypeVar("T")


async def wait_for_approval(session: Session, approval: str, timeout: Duration | None) -> Approval:
    deadline, delay_s = math.inf if timeout is None else now() + seconds("timeout", timeout), 0.05
    while True:
        call = Call("GET", route("/v1/approvals/{}", approval))
        current: Approval = (await session.send(call, max(deadline - now(), 0))).body
        state, problem = current["state"], {"approval": approval, "operation": current.get("operation_id")}
        if state in ("approved", "consumed"):
            return current
        if state == "denied":
            reason = quoted(current.get("reason") or "")
            raise ApprovalDenied(f"{approval} was denied: {reason}", problem=problem)
        if state != "pending":
            advice = "use a new key or slot" if state == "expired" else "reread, then repeat the request"
            raise Stale(f"{approval} is {state}; {advice}", code="approval_expired", problem=problem)
        if now() >= deadline:
            error = ApprovalPending(f"{approval} is pending; call again after the decision", problem=problem)
            error.approvals = [approval]
            raise error
        await session.io.sleep(min(delay_s, deadline - now()))
        delay_s = min(delay_s * 2, 1)


def _or_new(key: str | None) -> str:
    # An empty key is a mistake to reject. Replacing it would make the caller's retry a new request.
    return new_key() if key is None else key


class Api(ABC):
    @property
    @abstractmethod
    def _session(self) -> Session: ...

    async def _get(self, _: type[T], template: str, *ids: str) -> T:
        return cast(T, await self._session.get(route(template, *ids)))

    async def _post(self, _: type[T], template: str, /, *ids: str, key: str | None = None, **body: Any) -> T:
        return cast(T, await self._session.post(route(template, *ids), present(**body), key))

    @dual
    async def request(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        key: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Any:
        """Call any JSON route, with failover. A POST gets a random key unless you pass one.

        A new token always has its `secret`, unless you pass a key and the response is a replay.
        """
        if not (path.startswith("/") and path.isprintable()):
            raise InvalidRequest(f"invalid path {path!r}; expected one such as /v1/cluster")
        if not TOKEN.fullmatch(method):
            raise InvalidRequest(f"invalid method {method!r}; expected one such as GET")
        call = Call(method.upper(), path, body, key, dict(headers or {}))
        if (call.method, path) == ("POST", "/v1/tokens"):
            return await create_token(self._session, call)
        if call.method == "POST" and key is None:
            call.key = new_key()
        return (await self._session.send(call)).body

    @dual_iterator
    def runs(self, /, **filters: str | int) -> AsyncIterator[Json]:
        """List runs, optionally by `state`."""
        return self._session.pages("/v1/runs", **filters)

    @dual
    async def get_run(self, run: str) -> Json:
        """Return a run with its leases."""
        return await self._get(Json, "/v1/runs/{}", run)

    @dual
    async def extend_run(self, run: str, by: Duration) -> Json:
        """Add time to the lifetime of a run or a job, as its creator or an admin. No `max_hold` changes.

        Args:
            run: The run's ID, or any ID of the job.
            by: The time to add. A run lasts at most 30 days from its creation.

        Returns:
            The run, with its new `expires_at`.

        Raises:
            Conflict: The run has ended.
            InvalidRequest: The run would last longer than 30 days.
        """
        return await extend_run(self._session, run, by)

    @dual
    async def revoke_run(self, run: str, reason: str) -> Json:
        """Revoke a run's credential and end its leases."""
        return await self._post(Json, "/v1/runs/{}/revoke", run, key=new_key(), reason=reason)

    @dual_iterator
    def leases(self, /, **filters: str | int) -> AsyncIterator[Json]:
        """List leases, optionally by `run`, `scope` or `state`."""
        return self._session.pages("/v1/leases", **filters)

    @dual
    async def get_lease(self, lease: str) -> Json:
        """Return a waiting, held or recently ended lease."""
        return await self._get(Json, "/v1/leases/{}", lease)

    @dual
    async def revoke_lease(self, lease: str, fence: int, reason: str) -> Json:
        """Revoke a lease if it has this fence."""
        return await self._post(Json, "/v1/leases/{}/revoke", lease, fence=fence, reason=reason)

    @dual
    async def get_resource(self, resource: str) -> Json:
        """Return a resource's `holders` and `waiting` requests.

        `writes` lists the gateway writes whose `role` is `blocking`, `waiting`, `rejected` or `settled`, each
        with its `operation`, `request`, `requested_at` and `detail`. It is absent if there are none.
        """
        segments = resource.split("/")
        return await self._get(Json, "/v1/resources" + "/{}" * len(segments), *segments)

    @dual
    async def plan(self, jobs: Mapping[str, WriteSet], *, against_live: bool = True) -> Plan:
        """Find the conflicts among named write sets. Nothing is reserved."""
        listed = [{"name": name, "write_set": entries(write_set)} for name, write_set in jobs.items()]
        call = Call("POST", "/v1/plan", {"jobs": listed, "against_live": against_live}, read_only=True)
        return cast(Plan, (await self._session.send(call)).body)

    @dual_iterator
    def operations(self, /, **filters: str | int) -> AsyncIterator[Operation]:
        """List operations, optionally by `key`, `business_key`, `state`, `run` or `resource`."""
        return self._session.pages("/v1/operations", **filters)

    @dual
    async def get_operation(self, operation: str) -> Operation:
        """Return an operation with its state and result."""
        return await self._get(Operation, "/v1/operations/{}", operation)

    @dual
    async def create_operation(
        self, /, resource: str, action: str, command: Any = None, *, key: str, **fields: Any
    ) -> Operation:
        """Claim an operation. Store `key` durably first.

        `fields` are `expected_version`, `business_key`, `lease` and `undoes`.
        """
        body = present(resource=resource, action=action, **fields) | {"command": command}
        return cast(Operation, await self._session.post("/v1/operations", body, key))

    @dual
    async def start_operation(
        self, operation: str, lease: str | None = None, *, key: str | None = None
    ) -> Operation:
        """Become the operation's only executor. `key` identifies this start, not the operation."""
        return await self._post(
            Operation, "/v1/operations/{}/start", operation, key=_or_new(key), lease=lease
        )

    @dual
    async def complete_operation(
        self, operation: str, state: Ending, result: Json | None = None
    ) -> Operation:
        """Report the outcome as the executor. `result` can have `status`, `body` and `reference`."""
        return await self._post(
            Operation, "/v1/operations/{}/complete", operation, state=state, result=result
        )

    @dual
    async def cancel_operation(self, operation: str) -> Operation:
        """Cancel an operation that has not started."""
        return await self._post(Operation, "/v1/operations/{}/cancel", operation)

    @dual
    async def requeue_operation(self, operation: str, lease: str, *, key: str | None = None) -> Operation:
        """Declare as the executor that the attempt under `lease` had no effect and can be repeated."""
        path = "/v1/operations/{}/requeue"
        return await self._post(Operation, path, operation, key=_or_new(key), lease=lease)

    @dual
    async def resume_operation(self, operation: str, lease: str, *, key: str | None = None) -> Operation:
        """Become the executor of an unknown operation, to resend it to a target that deduplicates by key."""
        path = "/v1/operations/{}/resume"
        return await self._post(Operation, path, operation, key=_or_new(key), lease=lease)

    @dual
    async def preempt_operation(self, operation: str, lease: str, *, key: str | None = None) -> Operation:
        """Cancel any principal's queued operation to free its business key, under an exclusive `lease`."""
        path = "/v1/operations/{}/preempt"
        return await self._post(Operation, path, operation, key=_or_new(key), lease=lease)

    @dual
    async def mark_unknown(self, operation: str, detail: str | None = None) -> Operation:
        """Report as the executor that the write got no conclusive response."""
        return await self._post(Operation, "/v1/operations/{}/unknown", operation, detail=detail)

    @dual
    async def resolve_operation(
        self, operation: str, state: Ending, result: Json | None = None, *, evidence: Any
    ) -> Operation:
        """Resolve an unknown outcome. A run-once function then replays `result["body"]`."""
        path = "/v1/operations/{}/resolve"
        return await self._post(Operation, path, operation, state=state, result=result, evidence=evidence)

    @dual_iterator
    def approvals(self, /, **filters: str | int) -> AsyncIterator[Approval]:
        """List approvals, optionally by `state`."""
        return self._session.pages("/v1/approvals", **filters)

    @dual
    async def get_approval(self, approval: str) -> Approval:
        """Return an approval, with its statement if the caller may use it."""
        return await self._get(Approval, "/v1/approvals/{}", approval)

    @dual
    async def wait_for_approval(self, approval: str, timeout: Duration | None = None) -> Approval:
        """Wait until approved. Raises `ApprovalDenied`, `Stale`, or `ApprovalPending` at the timeout."""
        return await wait_for_approval(self._session, approval, timeout)

    @dual
    async def approve(
        self, approval: str, fingerprint: str, *, valid_for: Duration | None = None
    ) -> Approval:
        """Approve the command with the fingerprint that you reviewed."""
        body: Json = {"fingerprint": fingerprint, **millis(valid_for=valid_for)}
        return await self._post(Approval, "/v1/approvals/{}/approve", approval, key=new_key(), **body)

    @dual
    async def deny(self, approval: str, reason: str) -> Approval:
        """Deny an approval, which cancels its operation."""
        return await self._post(Approval, "/v1/approvals/{}/deny", approval, key=new_key(), reason=reason)

    @dual
    async def allow(
        self,
        run: str,
        scopes: Sequence[str],
        *,
        count: int,
        actions: Sequence[str] = ("*",),
        valid_for: Duration | None = None,
        key: str | None = None,
    ) -> Approval:
        """Approve `count` operations of a run in advance."""
        body: Json = {"scopes": strings(scopes), "actions": strings(actions), **millis(valid_for=valid_for)}
        return await self._post(Approval, "/v1/approvals", key=_or_new(key), run=run, count=count, **body)

    @dual_iterator
    def audit(self, /, **filters: str | int) -> AsyncIterator[Json]:
        """List audit records as an auditor, optionally by `run`, `resource`, `operation` or `after`."""
        return self._session.pages("/v1/audit", **filters)

    @dual
    async def audit_head(self) -> Json:
        """Return the audit journal's latest signed tree head."""
        return await self._get(Json, "/v1/audit/head")

    @dual_iterator
    def journal(self, /, run: str, **filters: str | int) -> AsyncIterator[Json]:
        """List a run's audit records, as that run or its creator."""
        return self._session.pages("/v1/runs/{}/journal", run, **filters)

    @dual
    async def jwks(self) -> Json:
        """Return the cluster's ID and public keys. Needs no token."""
        return await self._get(Json, "/.well-known/jwks.json")

    @dual
    async def verify(self, /, grant: str, resource: str, action: str, **fields: str) -> Json:
        """Check a write online, as a target. Raises if it is not allowed."""
        body = {"grant": grant, "resource": resource, "action": action, **fields}
        return cast(Json, (await self._session.send(Call("POST", "/v1/verify", body, read_only=True))).body)

    @dual
    async def add_receipt(self, receipt: Mapping[str, Any]) -> None:
        """Add a target's receipt to the audit journal, at least once."""
        await self._session.post("/v1/audit", dict(receipt))


class BlockingApi(Api, Blocking):
    def watch(self, scope: str | None = None, *, after: str | None = None) -> Stream[Json]:
        """Stream the events that overlap `scope`. Raises `Gone` if `after` has been compacted."""
        return Stream(self._session, route("/v1/watch", scope=scope), after, lambda batch: batch.events)

    def fences(self, after: str | None = None) -> Stream[Batch]:
        """Stream fences and withdrawals, from a snapshot if `after` is missing or compacted."""
        return Stream(self._session, FENCES, after, lambda batch: [batch])


class AsyncApi(Api, Awaiting):
    def watch(self, scope: str | None = None, *, after: str | None = None) -> AsyncStream[Json]:
        """Stream the events that overlap `scope`. Raises `Gone` if `after` has been compacted."""
        return AsyncStream(self._session, route("/v1/watch", scope=scope), after, lambda batch: batch.events)

    def fences(self, after: str | None = None) -> AsyncStream[Batch]:
        """Stream fences and withdrawals, from a snapshot if `after` is missing or compacted."""
        return AsyncStream(self._session, FENCES, after, lambda batch: [batch])
