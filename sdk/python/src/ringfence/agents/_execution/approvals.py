"""Asks the cluster what has become of the requests for approval of a job's calls."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from ..._common.types import Json
from ..._job.job import HeldJob
from ..._transport.session import Session, route
from ...errors import Error, Gone, NotFound
from .._common.calls import UnappliedCall
from .._common.failures import PENDING
from .._history.ledger import Ledger, Record
from .._history.table import Request, Row, awaits_approval, operations_to_read, request_of, row_of


async def rows_of(job: HeldJob, session: Session, records: Sequence[Record]) -> list[Row]:
    """Return the present state of each call."""
    requests = {}
    try:
        for record in records:
            for operation in operations_to_read(record):
                requests[operation] = await _request_of(session, operation, record)
    except Error as error:
        job.lease.raise_if_lost(error)
        raise
    return [row_of(each, requests) for each in records]


async def operations_by_step(job: HeldJob, session: Session, records: Sequence[Record]) -> dict[str, Json]:
    """Return the operations of the unfinished steps of these calls."""
    operations = {}
    try:
        for entry in (each for record in records for each in record.entries):
            if entry.is_finished or not (operation_id := entry.approval_operation or entry.operation):
                continue
            with suppress(NotFound, Gone):
                operations[str(entry.name)] = await session.get(route("/v1/operations/{}", operation_id))
    except Error as error:
        job.lease.raise_if_lost(error)
        raise
    return operations


async def without_unapproved_replacements(
    job: HeldJob, session: Session, ledger: Ledger, rows: Sequence[Row], calls: Sequence[UnappliedCall]
) -> list[UnappliedCall]:
    """Drop the later writes of each approved call, unless one by its tool was approved too.

    A refund of 20 that nobody had to approve does not replace the approved one of 150. `calls` starts with
    those of `rows`.
    """
    result = list(calls)
    try:
        for index, (record, call) in enumerate(zip((each.record for each in rows), calls, strict=False)):
            writes = (each for each in ledger.writes("") if each.order > record.order)
            later = [
                each for each in writes if each.call.tool == call.tool and each.call in call.later_writes
            ]
            if not (later and await _was_approved(session, ledger.last_operations(record))):
                continue
            if not await _has_used_approval(
                session, [id for each in later for id in ledger.last_operations(each)]
            ):
                result[index] = replace(call, later_writes=())
    except Error as error:
        job.lease.raise_if_lost(error)
        raise
    return result


async def _was_approved(session: Session, operation_ids: Sequence[str]) -> bool:
    for operation_id in operation_ids:
        with suppress(NotFound, Gone):
            operation = await session.get(route("/v1/operations/{}", operation_id))
            if operation.get("approval") and (await _approval_of(session, operation)).get("approved_by"):
                return True
    return False


async def _has_used_approval(session: Session, operation_ids: Sequence[str]) -> bool:
    for operation_id in operation_ids:
        with suppress(NotFound, Gone):
            operation = await session.get(route("/v1/operations/{}", operation_id))
            if operation.get("approval") and operation["state"] == "succeeded":
                return True
    return False


async def _request_of(session: Session, operation_id: str, record: Record) -> Request:
    try:
        operation = await session.get(route("/v1/operations/{}", operation_id))
        approval = await _approval_of(session, operation) if awaits_approval(operation) else {}
    except (NotFound, Gone):
        return Request("expired" if record.failure.kind == PENDING else "failed")

    request = request_of(operation, approval.get("state"))
    if request.state == "denied":
        # The operation shows the denial even after its approval has been evicted.
        with suppress(NotFound, Gone):
            return Request("denied", reason=(await _approval_of(session, operation)).get("reason"))
    return request


async def _approval_of(session: Session, operation: Json) -> Json:
    return dict(await session.get(route("/v1/approvals/{}", operation["approval"])))
