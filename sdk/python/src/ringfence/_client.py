"""The public client classes."""

import functools
import math
from collections.abc import AsyncIterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Generic, Literal, TypeVar

from typing_extensions import Self

from ._common.dual import Blocking, dual, dual_iterator
from ._common.time import Duration, millis, seconds, wait_seconds
from ._common.types import Json, PooledWriteSet, present, strings, write_set_fields
from ._handles import AsyncRun, AsyncTakenLease, BaseRun, BaseTakenLease, Run, TakenLease
from ._job import readiness, reservation
from ._job.cancel import FailedTakes, cancel
from ._job.ids import checked, path_of
from ._job.moves import Moves
from ._job.takeover import Takeover
from ._keys.route import RoutingNames
from ._lease.process_exit import handle_sigterm
from ._lease.run import RunState
from ._once.decorator import RunsOnce
from ._once.execution import Owner
from ._transport.api import Api, AsyncApi, BlockingApi
from ._transport.config import File, locate, token_directory, variable
from ._transport.credential import Credential
from ._transport.session import Nodes, Session
from ._transport.tls import TlsFiles, tls_source

R = TypeVar("R", bound=BaseRun[Any])
T = TypeVar("T", bound=BaseTakenLease)


class BaseClient(Api, RunsOnce, Generic[R, T]):
    _run_class: type[R]
    _taken_class: type[T]

    def __init__(
        self,
        url: str | Sequence[str] | None = None,
        token: str | None = None,
        *,
        directory: File | None = None,
        role: str = "orchestrator",
        ca_file: File | None = None,
        cert_file: File | None = None,
        key_file: File | None = None,
        timeout: Duration = 15,
        compact_grants: bool | None = None,
    ) -> None:
        source = token_directory(token, directory)
        urls, token, profile_ca = locate(url, token, directory, role)
        if compact_grants is None:
            compact_grants = (variable("COMPACT_GRANTS") or "").lower() in (
                "1",
                "t",
                "true",
                "y",
                "yes",
                "on",
            )
        files = TlsFiles(ca_file or variable("CA_FILE") or profile_ca, cert_file, key_file)
        tls = functools.cache(lambda is_green: tls_source(urls, files))
        self._nodes = Nodes(urls, tls, seconds("timeout", timeout), compact_grants)
        self._nodes.variables = files.variables()
        if profile := directory or variable("DIR"):
            self._nodes.directory = Path(profile).absolute()
        self._root = Session(self._nodes, Credential(token, source, role), isinstance(self, Blocking))
        self._failed_takes = FailedTakes()
        # Only the main thread can do this, and it may never acquire a lease itself.
        handle_sigterm()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {','.join(self.urls)}>"

    @property
    def _session(self) -> Session:
        return self._root

    def _owner(self) -> Owner:
        return Owner(self._root)

    @property
    def urls(self) -> list[str]:
        """The URLs of the nodes."""
        return list(self._nodes.urls)

    @property
    def has_token(self) -> bool:
        """Whether the client has a credential."""
        return self._root.token is not None

    def run(
        self,
        name: str = "python",
        *,
        allow: Sequence[str] | None = None,
        labels: Mapping[str, str] | None = None,
        authority: Literal["write", "propose"] | None = None,
        lifetime: Duration | None = None,
    ) -> R:
        """Describe a run. A `with` block or `start()` creates it.

        If the client's token is a run credential, this joins that run and never ends it. The run then keeps
        its name, labels and lifetime, and `allow` and `authority` are rejected.

        Args:
            name: A name for the people who see the run.
            allow: The scopes within which the run may work. Default: any.
            labels: Names and values to record with the run.
            authority: With `propose`, the run's grants allow only previews. Default: `write`.
            lifetime: Time after which the run and its leases end. Default: 1 hour, plus the time for
                which its leases wait.
        """
        request = present(name=name, allow=strings(allow), labels=dict(labels or {}), authority=authority)
        return self._run_class(RunState(self._root, request | millis(lifetime=lifetime)))

    @dual
    async def assign_job(
        self,
        name: str,
        write_set: PooledWriteSet,
        *,
        redo: bool = False,
        workers: Sequence[str] = (),
        expires_in: Duration | None = None,
        wait: Duration = 0,
        lifetime: Duration | None = None,
        max_attempts: int | None = None,
        allow: Sequence[str] | None = None,
    ) -> str:
        """Create a job and reserve its write set for a worker. If the job is open, return the same ID again.

        The worker makes each write in a named step or after `resume()`, and only inside the write set.

        Args:
            name: A name that no other job of this principal has.
            write_set: The scopes to reserve. A string is an exclusive scope. With a `OneOf`, the job keeps
                the member that its first worker gets, which is `job.chosen`.
            redo: Whether to reopen a job that has finished or was canceled, and to let it repeat the writes
                that a restore of a service's database has lost.
            workers: The names of the tokens that may take it, besides the caller's. A trailing `*` matches
                any rest.
            expires_in: Time for which it waits for a worker, also after one has failed. Default: 10 minutes.
            wait: Time to wait for conflicting leases and jobs to end. It can be `math.inf`. The job keeps its
                position in the queue for up to 30 days.
            lifetime: Time for the whole job, from when its write set is reserved. Default: 1 day.
            max_attempts: The number of attempts in a row without progress after which the job stops until
                `continue_job`, up to 100. Default: unlimited.
            allow: The scopes within which a worker's run may work. Default: any.

        Returns:
            The job's ID, for `take`. It is not a credential, so it can go on a queue.

        Raises:
            Conflict: The write set is still taken after `wait`, or the job was assigned with other arguments.
            AssignmentFinished: A worker has already finished the job.
            AssignmentCanceled: The job was canceled.
            AssignmentPaused: The job has stopped.
        """
        request = write_set_fields(write_set) | millis(expires_in=expires_in, lifetime=lifetime)
        request |= present(
            job=name, workers=strings(workers) or None, allow=strings(allow), max_attempts=max_attempts
        )
        # A node rejects an assignment without `strict`.
        request |= present(strict=True, redo=redo or None)
        return await reservation.reserve(self._root, "/v1/assignments", request, wait_seconds(wait), name)

    def take(
        self,
        assignment: str,
        write_set: PooledWriteSet | None = None,
        *,
        ttl: Duration = 10,
        max_hold: Duration | None = None,
        stall: Duration | None = None,
        wait: Duration = 60,
        attempt: int | None = None,
        http: Any = None,
        routing: Sequence[str] | None = None,
        moved: Mapping[str, str] | None = None,
    ) -> T:
        """Describe an attempt at a job. A `with` block takes it, and fences out any earlier worker.

        A normal exit from the block finishes the job. An exception, SIGTERM or a crash leaves it to the next
        worker. A run-once function that is called in the block uses the job's run and lease.

        The worker makes its writes in `job.step`, or after `job.resume`. Before a retry starts, and
        before the job finishes, it looks up the job's writes at the guarded services.

        Args:
            assignment: The ID that `assign_job` returned, or with `write_set` the job's name.
            write_set: If given, the block also assigns the job, as `assign_job` does with its defaults. That
                saves a request.
            ttl: As for `Run.lease`.
            max_hold: As for `Run.lease`.
            stall: As for `Run.lease`.
            wait: Time to wait for `write_set`, and while another worker holds the job and renews its lease.
            attempt: The queue's own number for this attempt. A holder with a lower one is replaced at once.
            http: The client of httpx, httpx2 or requests for lookups, or a function from a URL to one. Pass
                it if a service needs its own credentials or CA. Default: a plain client, with the credential
                headers of this attempt's last write to that origin.
            routing: The names of the headers and query parameters that select a service's database, besides
                the usual ones such as `X-Tenant` and `region`. List a credential too if it selects one. With
                any list, even an empty one, the worker makes no routing checks. Default: checks find them.
            moved: The new origin of each guarded service that has moved, by its old one, as in
                `{"https://old.example": "https://new.example"}`. The job then continues at the new address,
                if that has the same database. A request to the old one raises `StepError` and is not sent.

        Raises:
            AssignmentError: On entry, if the job is finished, expired, canceled, foreign or has no history.
            Conflict: On entry, if another worker still holds the job after `wait`.
            Unavailable: A guarded service that has writes of the job does not respond to the lookup, or
                has moved and cannot be shown to have the same database.
            LeaseLost: On exit, if the lease was lost, for example to another worker.
            OutcomeUnknown: On exit, if the write of a step is still unknown.
            WriteLost: On exit, if a restore of a service's database has lost a write.
        """
        request = millis(ttl=seconds("ttl", ttl), max_hold=max_hold, stall=stall)
        job: str | Json
        if write_set is None:
            job = checked(assignment)
        else:
            job = write_set_fields(write_set) | {"job": assignment, "strict": True}
        takeover = Takeover(
            self._root,
            job,
            request,
            attempt,
            http,
            RoutingNames(routing),
            Moves(moved),
            self._failed_takes,
        )
        return self._taken_class(takeover, seconds("wait", wait))

    @dual
    async def get_job(self, assignment: str) -> Json:
        """Return a job with its `state`, its `attempts` and its `history`.

        If an agent has finished it with calls that were not applied, it has those in `unapplied_calls`. Their
        number is in `unapplied_count`, also in lists, without those whose resource their tool wrote later.
        """
        return dict(await self._root.get(path_of(assignment)))

    @dual_iterator
    def jobs(self, /, **filters: str | int) -> AsyncIterator[Json]:
        """List jobs without their histories, optionally by `job` or by `state`, such as `ready`."""
        return self._root.pages("/v1/assignments", **filters)

    @dual
    async def wait_until_ready(self, assignment: str, timeout: Duration | None = None) -> Json:
        """Wait until a job has paused for approvals and any of them is no longer pending, and return the job.

        The job stays ready until a worker takes it. An outage of the cluster does not end the wait.

        Args:
            assignment: Any ID of the job.
            timeout: Time to wait. Default: no limit.

        Raises:
            ApprovalPending: The job is not ready after `timeout`.
            AssignmentError: The job has finished or was canceled, or has paused or expired without a request.
        """
        timeout_s = math.inf if timeout is None else seconds("timeout", timeout)
        return await readiness.wait_until_ready(self._root, assignment, timeout_s)

    @dual
    async def continue_job(self, assignment: str, *, wait: Duration = 0) -> str:
        """Continue a paused, stopped or expired job with its stored options. Repeating it is safe.

        The job's assigner or a listed worker can call this. A worker's token cannot continue a stopped job.

        Args:
            assignment: Any ID of the job.
            wait: As for `assign_job`.

        Returns:
            The ID for `take`. If the job is already open, that is its present ID.

        Raises:
            Conflict: The write set is still taken after `wait`, or the cluster has no options for the job.
            AssignmentFinished: A worker has already finished the job.
            AssignmentCanceled: The job was canceled.
        """
        return await readiness.continue_job(self._root, assignment, wait_seconds(wait))

    @dual
    async def cancel_assignment(self, assignment: str, *, only_this_id: bool | None = None) -> None:
        """Free a job's write set and fence out its worker. It does nothing if the job has finished.

        Args:
            assignment: Any ID of the job.
            only_this_id: Whether to do nothing if this ID has expired, or if the job has stopped or continued
                under another. Pass `True` in a queue's handler, whose message may be late. Default: `True` if
                this client's latest `take` of the ID has failed, unless the job was held, paused or stopped.
        """
        await cancel(self._root, assignment, only_this_id, self._failed_takes)

    @dual
    async def close(self) -> None:
        """Close connections and streams. Leases that are still held are no longer renewed."""
        self._nodes.closed = True
        for close in self._nodes.on_close.copy():
            close()
        await self._nodes.disconnect(self._root.blocking)


class Client(BaseClient[Run, TakenLease], BlockingApi):
    """A thread-safe client that fails over between the nodes of a cluster.

    Creating it opens no connection. It ignores proxy variables, and logs to the logger `ringfence`.
    Durations are seconds or `timedelta`.

    Runs and jobs share the client's threads and its stream of revocations. Up to 64 calls are in flight for
    each event loop, and as many for threads. Further calls wait, within `timeout`. Renewals do not.

    When a process stops, its leases end as follows:

    - After Ctrl-C, an exception or task cancellation, the `with` block releases the lease, or the request
      leaves the queue. Stop your child processes before the block ends.
    - On SIGTERM, the client spends at most 5 s revoking its leases and leaving queues, and the signal then
      ends the process. The next holder finds the lease in `previous`. Runs stay active until their lifetime
      ends. A lease with a `lock_delay`, or in a run that the client has joined, is left to expire.
      So is every lease while a child process is alive, because that could still write.
    - At a normal exit, the same happens to a lease whose `with` block is still open, as in a daemon thread.
    - After SIGKILL or a crash, the leases expire.

    The client installs its SIGTERM handler only if it is created in the main thread and the signal has no
    other handler. Like any Python handler, it cannot run during a long call into C, and a signal that
    arrives just before a blocking call such as `time.sleep` waits for that call to return. To remove the
    handler, call `signal.signal(signal.SIGTERM, signal.SIG_DFL)` after creating the client.

    The client supports these concurrency models:

    - Threads can share a client, a run and a lease.
    - With asyncio, uvloop or anyio on asyncio, use `AsyncClient`.
    - With trio, call `Client` through `trio.to_thread`, because `AsyncClient` raises `ConfigurationError`.
      `GatewayAuth` works with an asynchronous httpx client.
    - With gevent or eventlet, use `Client`, even one that was created before the monkey patch. Renewal is a
      green thread, so code that does not yield for a whole TTL loses its leases. A partial patch that would
      block renewal raises `ConfigurationError`.
    - After `fork`, as in gunicorn with `--preload` or Celery's prefork pool, the child can use the inherited
      client. The parent keeps its leases, which count as lost in the child.
    - With `multiprocessing`'s `spawn` or `forkserver`, create a client in the child and give it `run.token`.
      Pickling a client, run or lease raises `TypeError`.

    Args:
        url: The node URLs, as a list or separated by commas. Default: `RINGFENCE_URL`.
        token: A role's token or a run credential. Default: `RINGFENCE_TOKEN`.
        directory: A profile or a local cluster, which supplies the URLs and the token if they are not set.
            Passing it disables `RINGFENCE_URL` and `RINGFENCE_TOKEN`. Default: `RINGFENCE_DIR`.
        role: The role whose token is read from `directory`.
        ca_file: CA certificates, PEM. Default: `RINGFENCE_CA_FILE`, the profile's `ca.pem`, or the
            system's CAs.
        cert_file: The certificate for mutual TLS. Default: `RINGFENCE_CLIENT_CERT_FILE`.
        key_file: Its private key. Default: `RINGFENCE_CLIENT_KEY_FILE`.
        timeout: Time for one call, up to the end of its response, including retries on other nodes under the
            same idempotency key.
        compact_grants: Whether to request compact grants. Default: `RINGFENCE_COMPACT_GRANTS`.

    Raises:
        ConfigurationError: A setting is missing or invalid.
    """

    _run_class = Run
    _taken_class = TakenLease

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncClient(BaseClient[AsyncRun, AsyncTakenLease], AsyncApi):
    """A `Client` for asyncio, with the same arguments.

    Several event loops can share it. Leases are renewed and waited for in threads, so a blocked loop loses
    no lease and no position in the queue. Only the loop collects a grant from the queue, though. If it is
    blocked for 10 s at that moment, the request warns and queues again.
    """

    _run_class = AsyncRun
    _taken_class = AsyncTakenLease

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
