"""Parallel execution of jobs whose write sets do not conflict."""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from graphlib import TopologicalSorter
from typing import Any

from .._common.types import Json, WriteSet, entries
from .._lease.lease import LeaseState
from .._lease.run import RunState
from .._once.execution import RUN_LIFETIME_MS
from .._transport.api import plan
from .._transport.session import Session
from ..errors import InvalidRequest, JobsFailed

MAX_PLAN_JOBS = 1000
MAX_PLAN_ENTRIES = 20_000


@dataclass(frozen=True)
class PlannedJob:
    """A unit of work for `run_jobs`, which is superseded by `Client.assign_job`.

    Attributes:
        name: A name that is unique among the jobs. It also names the job's run and its result.
        write_set: The scopes to lease. A string is an exclusive scope.
        function: The function, which receives the lease. With `AsyncClient`, it runs in the event loop.
    """

    name: str
    write_set: WriteSet
    function: Callable[[Any], Any]


Job = PlannedJob
"""An alias of `PlannedJob`. For the job that a worker takes, see `Client.assign_job`."""


class Scheduler:
    def __init__(
        self,
        session: Session,
        handle: Callable[[LeaseState], object],
        max_parallel: int,
        lease_fields: Json,
        wait_s: float,
    ) -> None:
        if max_parallel < 1:
            raise InvalidRequest(f"max_parallel must be at least 1, not {max_parallel}")
        self._session, self._handle, self._max_parallel = session, handle, max_parallel
        self._lease_fields, self._wait_s = lease_fields, wait_s
        self._results: Json = {}
        self._errors: dict[str, Exception] = {}

    async def run(self, jobs: Sequence[PlannedJob]) -> Json:
        by_name: dict[str, PlannedJob] = {}
        for job in jobs:
            if job.name in by_name or not job.write_set:
                raise InvalidRequest(f"job {job.name!r} needs a unique name and at least one scope")
            by_name[job.name] = job
        for order in await self._plan(jobs) if jobs else []:
            await self._dispatch(order, by_name)
        results = {name: self._results[name] for name in by_name if name in self._results}
        if self._errors:
            name, first = next(iter(self._errors.items()))
            error = JobsFailed(f"{len(self._errors)} of {len(jobs)} jobs failed, first {name!r}: {first!r}")
            error.errors, error.results = self._errors, results
            raise error from first
        return results

    async def _plan(self, jobs: Sequence[PlannedJob]) -> "list[TopologicalSorter[str]]":
        """Order the jobs, in consecutive groups if one plan cannot list all their conflicts."""
        size = sum(len(entries(job.write_set)) for job in jobs)
        if len(jobs) == 1 or (len(jobs) <= MAX_PLAN_JOBS and size <= MAX_PLAN_ENTRIES):
            planned = await plan(self._session, {job.name: job.write_set for job in jobs}, against_live=False)
            if not planned["conflicts_truncated"]:
                position = {job.name: index for index, job in enumerate(jobs)}
                order: TopologicalSorter[str] = TopologicalSorter(dict.fromkeys(position, ()))
                for conflict in planned["conflicts"]:
                    if conflict["blocking"]:
                        names = (name.removeprefix("job:") for name in conflict["between"])
                        earlier, later = sorted(names, key=position.__getitem__)
                        order.add(later, earlier)
                return [order]
        half = len(jobs) // 2
        return await self._plan(jobs[:half]) + await self._plan(jobs[half:])

    async def _dispatch(self, order: "TopologicalSorter[str]", jobs: dict[str, PlannedJob]) -> None:
        io = self._session.io
        ready: deque[str] = deque()
        running: dict[Any, str] = {}
        leases: dict[str, LeaseState] = {}
        order.prepare()
        try:
            while order.is_active():
                ready.extend(order.get_ready())
                while ready and len(running) < self._max_parallel:
                    job = jobs[ready.popleft()]
                    leases[job.name] = self._lease_for(job)
                    running[io.spawn(self._execute(job, leases[job.name]))] = job.name
                for task in await io.finished(running):
                    task.result()
                    del leases[running[task]]
                    order.done(running.pop(task))
        except BaseException:
            for lease in leases.values():
                lease.hold.end("interrupted")
            await io.stop(running)
            raise

    def _lease_for(self, job: PlannedJob) -> LeaseState:
        # Each job has its own run, because the leases of one run cannot overlap even if they are shared.
        run = RunState(self._session, {"name": job.name}, default_lifetime_ms=RUN_LIFETIME_MS)
        return LeaseState(
            run, {"write_set": entries(job.write_set), **self._lease_fields}, self._session.blocking
        )

    async def _execute(self, job: PlannedJob, lease: LeaseState) -> None:
        try:
            await lease.run.start()
            await lease.acquire(self._wait_s, wait_for_own_run=True)
            lease.grant()
            result = await self._session.io.call(job.function, self._handle(lease))
            await lease.release(check=True)
            self._results[job.name] = result
        except Exception as error:
            self._errors[job.name] = error
        finally:
            try:
                await lease.release()
            finally:
                await lease.run.end()
