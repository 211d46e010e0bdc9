"""Asks the cluster what has become of the requests for approval of a job's calls."""

from collections.abc import Sequence
from contextlib import suppress

from .._job.job import StrictJob
from .._transport.session import Session, route
from ..errors import Error, Gone, NotFound
from ._failures import PENDING
from ._ledger import Record
from ._position_header import PositionHeader
from ._table import Request, Row, awaits_approval, operations_of, request_of, row_of


async def rows_of(job: StrictJob, session: Session, records: Sequence[Record]) -> list[Row]:
    """Return the present state of each call."""
    requests = {}
    try:
        for record in records:
            for operation in operations_of(record):
                requests[operation] = await _request_of(session, operation, record)
    except Error as error:
        job.lease.raise_if_lost(error)
        raise
    return [row_of(each, requests) for each in records]


async def requested_positions(job: StrictJob, session: Session, record: Record) -> dict[str, PositionHeader]:
    """Return the positions to which the requests of a call are bound, by step."""
    headers = {}
    try:
        for entry in record.entries:
            if entry.is_finished or not (operation_id := entry.approval_operation or entry.operation):
                continue
            with suppress(NotFound, Gone):
                operation = await session.get(route("/v1/operations/{}", operation_id))
                if text := operation.get("read_positions"):
                    headers[str(entry.name)] = PositionHeader.parse(text)
    except Error as error:
        job.lease.raise_if_lost(error)
        raise
    return headers


async def _request_of(session: Session, operation_id: str, record: Record) -> Request:
    try:
        operation = await session.get(route("/v1/operations/{}", operation_id))
        if not awaits_approval(operation):
            return request_of(operation, None)
        approval = await session.get(route("/v1/approvals/{}", operation["approval"]))
        return request_of(operation, approval["state"])
    except (NotFound, Gone):
        return Request("expired" if record.failure.kind == PENDING else "failed")
