"""The public client classes."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Generic, Literal, TypeVar

from typing_extensions import Self

from ._api import Api, AsyncApi, BlockingApi
from ._config import File, locate, tls_context, variable
from ._dual import Blocking, dual
from ._execution import Owner
from ._handles import AsyncLease, AsyncRun, BaseRun, Lease, Run
from ._jobs import Job, Scheduler
from ._once import RunsOnce
from ._run import RunState
from ._session import Nodes, Session
from ._time import Duration, millis, seconds
from ._types import present, strings

R = TypeVar("R", bound=BaseRun[Any])


class BaseClient(Api, RunsOnce, Generic[R]):
    _run_class: type[R]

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
        """Configure a client without connecting. The defaults come from the CLI's `RINGFENCE_*` variables."""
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
        tls = tls_context(urls, ca_file or variable("CA_FILE") or profile_ca, cert_file, key_file)
        self._nodes = Nodes(urls, tls, seconds("timeout", timeout), compact_grants)
        self._root = Session(self._nodes, token, isinstance(self, Blocking))

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {','.join(self.urls)}>"

    @property
    def _session(self) -> Session:
        return self._root

    def _owner(self) -> Owner:
        return Owner(self._root)

    @property
    def urls(self) -> list[str]:
        return list(self._nodes.urls)

    @property
    def has_token(self) -> bool:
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
        """Describe a run, which lasts at most `lifetime` (default: 1 hour). `with` or `start()` creates it.

        If the client's token is a run credential, this joins that run and never ends it.
        """
        request = present(name=name, allow=strings(allow), labels=dict(labels or {}), authority=authority)
        return self._run_class(RunState(self._root, request | millis(lifetime=lifetime)))

    @dual
    async def run_jobs(
        self,
        jobs: Iterable[Job],
        *,
        max_parallel: int = 8,
        ttl: Duration = 10,
        wait: Duration = 60,
        max_hold: Duration | None = None,
        stall: Duration | None = None,
    ) -> dict[str, Any]:
        """Run each job under its lease: conflicting jobs in order, and the others in parallel.

        Returns the results by name, or raises `JobsFailed` once all jobs have finished.
        """
        handle = Lease if self._root.blocking else AsyncLease
        fields = millis(ttl=ttl, max_hold=max_hold, stall=stall)
        return await Scheduler(self._root, handle, max_parallel, fields, seconds("wait", wait)).run(
            list(jobs)
        )

    @dual
    async def close(self) -> None:
        """Close connections and streams. Leases that are still held are no longer renewed."""
        self._nodes.closed = True
        for close in self._nodes.on_close.copy():
            close()
        await self._nodes.blocking_io.close()
        await self._root.io.close()


class Client(BaseClient[Run], BlockingApi):
    """A thread-safe client that fails over between the nodes of a cluster."""

    _run_class = Run

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncClient(BaseClient[AsyncRun], AsyncApi):
    """A `Client` for asyncio."""

    _run_class = AsyncRun

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
