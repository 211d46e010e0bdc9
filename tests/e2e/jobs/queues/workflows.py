"""The workflow of the Temporal tests. It runs in Temporal's sandbox."""

from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from temporalio import workflow
from temporalio.common import RetryPolicy

with workflow.unsafe.imports_passed_through():
    from ringfence import OneOf
    from ringfence.temporal import execute_job


@dataclass
class Request:
    job: str
    write_set: list[str]
    argument: Any = None
    max_attempts: int = 0
    heartbeat_s: int | None = None
    timeout_s: int = 3600
    redo: bool = False
    waits: bool = False
    pool: list[str] | None = None


@workflow.defn
class RunJob:
    @workflow.run
    async def run(self, request: Request) -> Any:
        beats: dict[str, Any] = {}
        if request.heartbeat_s:
            beats["heartbeat_timeout"] = timedelta(seconds=request.heartbeat_s)
        return await execute_job(
            "work",
            request.argument,
            name=request.job,
            write_set=[*request.write_set, OneOf(request.pool)] if request.pool else request.write_set,
            redo=request.redo,
            wait_for_approval=request.waits,
            start_to_close_timeout=timedelta(seconds=request.timeout_s),
            retry_policy=RetryPolicy(timedelta(seconds=0.1), maximum_attempts=request.max_attempts),
            **beats,
        )
