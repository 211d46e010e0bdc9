"""The public run and lease classes."""

import functools
import threading
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Generic, ParamSpec, TypeVar, overload

from typing_extensions import Self

from ._common.dual import block, dual
from ._common.time import Duration, millis, seconds, wait_seconds
from ._common.types import PooledWriteSet, grant_field, present, write_set_fields
from ._job.call import run_step
from ._job.conflicts import retry_on_conflict
from ._job.history import History
from ._job.takeover import Takeover
from ._lease.freeze import acquire_unfrozen, wait_until_usable
from ._lease.hold import AsyncLostEvent
from ._lease.lease import LeaseState
from ._lease.run import RunState
from ._lease.view import LeaseView
from ._once.decorator import RunsOnce
from ._once.execution import Owner
from ._transport.api import Api, AsyncApi, BlockingApi
from ._transport.session import Session

P = ParamSpec("P")
T = TypeVar("T")


class BaseLease(LeaseView, RunsOnce):
    def __init__(self, state: LeaseState, wait_s: float = 0) -> None:
        super().__init__(state)
        self._wait_s = wait_s

    def _owner(self) -> Owner:
        return Owner(self._state.run.creator, self._state.run, self._state)


class Lease(BaseLease):
    """A lease that is renewed in the background. Leaving its `with` block after a loss raises `LeaseLost`."""

    @property
    def lost(self) -> threading.Event:
        """Set once the lease is lost or released."""
        return self._state.hold.lost

    def acquire(self) -> Self:
        """Wait for the lease, and for the end of any freeze. Raises `Conflict` if it is taken after `wait`.

        Unlike a `with` block, this lets the lease outlive a normal exit of the process until its TTL ends.
        """
        self._state.release_at_exit = False
        return self.__enter__()

    def wait_while_frozen(self) -> None:
        """Wait until no freeze stops the lease, which stays held. Raises `LeaseLost` after a loss."""
        block(wait_until_usable(self._state, blocking=True))

    def retry_on_conflict(self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Call a function that reads and then makes at most one write, until that write has no conflict.

        The write passes if no other writer has changed its rows, or a resource that the function has read
        directly, since this call of the function first read. After a 412 or `503 busy`, the function is
        called again, even if it has ignored the status or raised for it. That happens up to 32 times, with
        random pauses of at most 5 s. Any read counts, including a list or a search by POST. The function must
        decide from its own reads, and not from a read that it is given.

        It reads and writes with `GuardAuth` or `GatewayAuth` of this run, which can be made outside it. Those
        find the call in a context variable, so a thread that the function starts needs
        `contextvars.copy_context`. Without it, the thread's direct reads are not checked, and its write is
        one of the run, which another call can repeat. Each call is its own writer, so parallel ones conflict.

        After a lost response, the request is resent with its key through the same HTTP client, up to 8 times,
        and the function gets the last response. So the route must be guarded, or behind the gateway.

        In a job, call this inside a step. The positions of earlier steps that have returned a value without a
        write still apply, unless the step has `uses_drafts=False`.

        Args:
            function: The function. It can have no effect but its one write, because it can be called again.
            args: The function's arguments.
            kwargs: Further arguments, by name.

        Returns:
            The result of the function's last call.

        Raises:
            WriteRejected: The last call had a conflict. A 412 is final at once if the function has read
                nothing from that database, or if the position of an earlier step applies.
            OutcomeUnknown: The write may have taken effect.
            AlreadyWritten: A lost send of the write has taken effect, and its response cannot be replayed.
            InvalidRequest: The function makes a second write, reads more than 64 resources directly before
                its write, or calls a step, a run-once function or this method. Also if this is called inside
                a run-once function or an agent's writing tool. In a step, the error is `StepError`.
        """
        result: T = block(retry_on_conflict(self._state, functools.partial(function, *args, **kwargs)))
        return result

    def release(self) -> None:
        """Release the lease. If no node responds, it expires instead."""
        block(self._state.release())

    def __enter__(self) -> Self:
        block(acquire_unfrozen(self._state, self._wait_s))
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        block(self._state.release(check=kind is None))


class AsyncLease(BaseLease):
    """A `Lease` for asyncio."""

    @property
    def lost(self) -> AsyncLostEvent:
        """Set once the lease is lost or released."""
        return AsyncLostEvent(self._state.hold)

    async def acquire(self) -> Self:
        """Wait for the lease, like `Lease.acquire`. Cancelling leaves the queue."""
        self._state.release_at_exit = False
        return await self.__aenter__()

    async def wait_while_frozen(self) -> None:
        """Wait until no freeze stops the lease, like `Lease.wait_while_frozen`."""
        await wait_until_usable(self._state, blocking=False)

    async def retry_on_conflict(
        self, function: Callable[P, Awaitable[T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Call a function until its write has no conflict, like `Lease.retry_on_conflict`."""
        result: T = await retry_on_conflict(self._state, functools.partial(function, *args, **kwargs))
        return result

    async def release(self) -> None:
        """Release the lease, even if this call is cancelled."""
        await self._state.release()

    async def __aenter__(self) -> Self:
        await acquire_unfrozen(self._state, self._wait_s)
        return self

    async def __aexit__(self, kind: object, *_: object) -> None:
        await self._state.release(check=kind is None)


class BaseTakenLease(BaseLease):
    _state: Takeover

    @property
    def job(self) -> str:
        """The name of the job."""
        return self._state.job

    @property
    def attempt(self) -> int:
        """The cluster's number for this attempt, from 1."""
        return self._state.held_job.attempt


class TakenLease(BaseTakenLease, Lease):
    """A job that a worker has taken, with its lease. `release()` leaves the job to the next worker."""

    @overload
    def step(
        self, name: str, function: Callable[..., T], /, *args: Any, undoes: None = None, **kwargs: Any
    ) -> T: ...
    @overload
    def step(
        self, name: str, function: Callable[..., T], /, *args: Any, undoes: str | None, **kwargs: Any
    ) -> T | None: ...
    def step(
        self, name: str, function: Callable[..., Any], /, *args: Any, undoes: str | None = None, **kwargs: Any
    ) -> Any:
        """Call a function that makes at most one write, or return its result from an earlier attempt.

        The function can read and call a model. It writes with `GuardAuth`, with `GatewayAuth` or by calling a
        run-once function. Those find the step in a context variable, so a thread that the function starts
        needs `contextvars.copy_context`. Steps can run concurrently, but cannot be nested. An agent's tool
        can call a step for each of its writes.

        After an exception or a crash, the step runs again under the same idempotency key. If its first
        request took effect and the new one differs, the request raises `AlreadyWritten` with the first
        response. After a success at a route without a guard, any request to write raises it, without a
        response. An httpx event hook that raises for a status hides the response from the step, so call
        `raise_for_status` in the function instead.

        Args:
            name: A name for this action that is the same in every attempt. In a loop, include the item's ID
                rather than its position.
            function: The function. The cluster stores its result, which can have the types that `once`
                accepts and up to 32 KiB as JSON, and must not contain a secret.
            args: The function's arguments, which identify the effect and must be the same in every attempt.
                The lease, and values from a closure or `functools.partial`, are not compared.
            undoes: The name of a step that this one reverses. Afterwards, both can run again under new keys.
            kwargs: Further arguments, by name. Two are instead options, unless the function accepts that
                keyword. `rerunnable=True` declares that the step is safe to run again, which it then does
                after a later step's write was rejected as stale. `uses_drafts=False` declares that a write in
                `retry_on_conflict` is not built on the result of an earlier step without a write.

        Returns:
            The function's first result. With `undoes`, `None` without a call if that step had no effect.

        Raises:
            StepError: The job has resumed, this attempt has already finished the step, the
                arguments have changed, the function makes a second write, or its result cannot be stored.
                Also if it neither reads nor writes through the SDK, unless it is `rerunnable`. The step is
                then unknown, until a person resolves it or it is declared `rerunnable`.
            WriteRejected: The function returned, but its write had no effect.
            OutcomeUnknown: The write may have taken effect, or that of the step that undoes it or that it
                undoes. Let the job fail, so that the next attempt determines the outcome.
            WriteLost: A restore of a service's database has lost a write of the job.
            Busy: The history is full, with 20,000 steps and writes.
        """
        return block(run_step(self._state.held_job, name, undoes, function, args, kwargs))

    def resume(self) -> History:
        """Return the writes of the job so far, for an agent that plans afresh. All later writes are new.

        Unknown outcomes are first looked up at the guard or the gateway if possible. A write of an earlier
        attempt that is listed as not done can no longer take effect. Once an attempt has resumed, the job
        cannot use steps.

        Raises:
            StepError: This attempt has called a step.
        """
        job = self._state.held_job
        return block(job.resume(job.session(blocking=True)))

    def env(self) -> dict[str, str]:
        """Return the environment in which `ringfence exec` and `ringfence mcp` act for this attempt.

        It is that of this process, with the attempt's credential as `RINGFENCE_TOKEN`. From now on, any
        client's gateway write with that credential is the write of the running step. It is rejected unless
        exactly one step is running.
        """
        return block(self._state.env(blocking=True))

    def pause(self, *, approvals: Sequence[str] | None = None) -> None:
        """End this attempt and free the write set. `Client.continue_job` continues the job from its history.

        Leave the `with` block afterwards. Another `take` of this ID raises `AssignmentPaused`.

        Args:
            approvals: The requests that the job waits for, from `ApprovalPending` or `Unfinished`. The job is
                ready once any of them is no longer pending. Default: it never becomes ready.

        Raises:
            InvalidRequest: `approvals` is empty.
            StepError: A step is running.
            OutcomeUnknown: The write of a step is still unknown. The job is left to the next worker.
        """
        block(self._state.pause(approvals))

    def finish(self) -> None:
        """Finish the job, as a normal exit from the `with` block does. Raises `LeaseLost` after a loss."""
        block(self._state.release(check=True))


class AsyncTakenLease(BaseTakenLease, AsyncLease):
    """A `TakenLease` for asyncio."""

    @overload
    async def step(
        self,
        name: str,
        function: Callable[..., Awaitable[T]],
        /,
        *args: Any,
        undoes: None = None,
        **kwargs: Any,
    ) -> T: ...
    @overload
    async def step(
        self,
        name: str,
        function: Callable[..., Awaitable[T]],
        /,
        *args: Any,
        undoes: str | None,
        **kwargs: Any,
    ) -> T | None: ...
    @overload
    async def step(
        self, name: str, function: Callable[..., T], /, *args: Any, undoes: None = None, **kwargs: Any
    ) -> T: ...
    @overload
    async def step(
        self, name: str, function: Callable[..., T], /, *args: Any, undoes: str | None, **kwargs: Any
    ) -> T | None: ...
    async def step(
        self, name: str, function: Callable[..., Any], /, *args: Any, undoes: str | None = None, **kwargs: Any
    ) -> Any:
        """Call a function as a named step, like `TakenLease.step`. The function runs in the event loop."""
        return await run_step(self._state.held_job, name, undoes, function, args, kwargs)

    async def resume(self) -> History:
        """Return the writes of the job so far, like `TakenLease.resume`."""
        job = self._state.held_job
        return await job.resume(job.session(blocking=False))

    async def env(self) -> dict[str, str]:
        """Return the environment for a child process or another client, like `TakenLease.env`."""
        return await self._state.env(blocking=False)

    async def pause(self, *, approvals: Sequence[str] | None = None) -> None:
        """End this attempt and free the write set, like `TakenLease.pause`."""
        await self._state.pause(approvals)

    async def finish(self) -> None:
        """Finish the job, as a normal exit from the `with` block does. Raises `LeaseLost` after a loss."""
        await self._state.release(check=True)


L = TypeVar("L", bound=BaseLease)


class BaseRun(Api, RunsOnce, Generic[L]):
    _lease_class: type[L]

    def __init__(self, state: RunState) -> None:
        self._state = state

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id or 'not started'}>"

    @property
    def _session(self) -> Session:
        return self._state.session

    def _owner(self) -> Owner:
        return Owner(self._state.creator, self._state)

    @property
    def id(self) -> str:
        """The run's ID, which is empty until the run has started."""
        return self._state.id

    @property
    def token(self) -> str:
        """The run's secret credential, for a gateway or a child process."""
        return str(self._session.token)

    def lease(
        self,
        *scopes: PooledWriteSet,
        ttl: Duration = 10,
        wait: Duration = 0,
        purpose: str | None = None,
        max_hold: Duration | None = None,
        stall: Duration | None = None,
        lock_delay: Duration | None = None,
        grant: bool = True,
    ) -> L:
        """Describe one lease on all `scopes`. A `with` block or `acquire()` acquires it.

        A background thread renews the client's leases in batches, every third of the TTL. The local deadline
        counts from when that request was sent, less a margin of 5%.

        Args:
            scopes: The write set. A string is an exclusive scope; pass a `Scope` for anything else, and a
                `OneOf` for a pool.
            ttl: Time for which the lease lasts without a renewal.
            wait: Time to wait for conflicting leases to end, or for an approver to admit the run. It can
                be `math.inf`. The request keeps its position in the queue for up to 30 days.
            purpose: A description for the people who see the lease.
            max_hold: Total lifetime, including renewals. Default: unlimited.
            stall: Time within which the holder must call `progress()` again. Default: no limit.
            lock_delay: Time for which other runs must wait after an unclean end. Default: none.
            grant: Whether the cluster signs grants. If no target checks them, `False` saves that work.
        """
        request = write_set_fields(*scopes) | present(purpose=purpose)
        request.update(millis(ttl=seconds("ttl", ttl), max_hold=max_hold, stall=stall, lock_delay=lock_delay))
        request.update(grant_field(grant))
        return self._lease_class(LeaseState(self._state, request, self._session.blocking), wait_seconds(wait))

    @dual
    async def extend(self, by: Duration) -> None:
        """Add time to the run's lifetime, like `Client.extend_run`. A joined run raises `Forbidden`."""
        await self._state.extend(seconds("by", by))

    @dual
    async def end(self) -> None:
        """End the run and any leases that it still holds."""
        await self._state.end()

    async def _exit(self, kind: type | None) -> None:
        await self._state.end(f"raised {kind.__name__}" if kind else "finished")


class Run(BaseRun[Lease], BlockingApi):
    """One execution of an agent or job, with its own credential."""

    _lease_class = Lease

    def start(self) -> Self:
        """Create the run. After `OutcomeUnknown`, calling this again retries with the same key."""
        block(self._state.start())
        return self

    __enter__ = start

    def __exit__(self, kind: type | None, *_: object) -> None:
        block(self._exit(kind))


class AsyncRun(BaseRun[AsyncLease], AsyncApi):
    """A `Run` for asyncio."""

    _lease_class = AsyncLease

    async def start(self) -> Self:
        """Create the run. After `OutcomeUnknown`, calling this again retries with the same key."""
        await self._state.start()
        return self

    __aenter__ = start

    async def __aexit__(self, kind: type | None, *_: object) -> None:
        await self._exit(kind)
