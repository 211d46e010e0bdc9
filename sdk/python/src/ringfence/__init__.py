"""The client for ringfence. A job holds a lease on resources, and writes in steps.

- For an unchanged command, run `ringfence exec -- COMMAND`, which needs no SDK.
- For a worker or an agent, create a job with `Client.assign_job`, and run it with `Client.take`.
- For one function, use `Client.once`.
- For a service, add the guard from `ringfence.guard`, and `protect` its tables.
"""

from ._adapters import GatewayAuth, GuardAuth
from ._client import AsyncClient, Client
from ._common.types import Approval, OneOf, Operation, Plan, Scope, SomeOf
from ._handles import AsyncLease, AsyncRun, AsyncTakenLease, Lease, Run, TakenLease
from ._job.history import History, HistoryWrite
from ._lease.view import LeaseView
from ._request.attempt import Attempt, current_attempt
from ._request.classify import OutgoingRequest
from ._request.responses import resources_to_read
from ._transport.stream import AsyncStream, Batch, Stream
from .errors import (
    AlreadyWritten,
    ApprovalDenied,
    ApprovalPending,
    AssignmentCanceled,
    AssignmentError,
    AssignmentExpired,
    AssignmentFinished,
    AssignmentPaused,
    Busy,
    ConfigurationError,
    Conflict,
    Error,
    Failed,
    Forbidden,
    ForeignAssignment,
    Frozen,
    Gone,
    InvalidRequest,
    LeaseLost,
    NoEffect,
    NotFound,
    OutcomeUnknown,
    Stale,
    StepError,
    Unauthorized,
    Unavailable,
    WriteLost,
    WriteRejected,
)

__all__ = [
    "AlreadyWritten",
    "Approval",
    "ApprovalDenied",
    "ApprovalPending",
    "AssignmentCanceled",
    "AssignmentError",
    "AssignmentExpired",
    "AssignmentFinished",
    "AssignmentPaused",
    "AsyncClient",
    "AsyncLease",
    "AsyncRun",
    "AsyncStream",
    "AsyncTakenLease",
    "Attempt",
    "Batch",
    "Busy",
    "Client",
    "ConfigurationError",
    "Conflict",
    "Error",
    "Failed",
    "Forbidden",
    "ForeignAssignment",
    "Frozen",
    "GatewayAuth",
    "Gone",
    "GuardAuth",
    "History",
    "HistoryWrite",
    "InvalidRequest",
    "Lease",
    "LeaseLost",
    "LeaseView",
    "NoEffect",
    "NotFound",
    "OneOf",
    "Operation",
    "OutcomeUnknown",
    "OutgoingRequest",
    "Plan",
    "Run",
    "Scope",
    "SomeOf",
    "Stale",
    "StepError",
    "Stream",
    "TakenLease",
    "Unauthorized",
    "Unavailable",
    "WriteLost",
    "WriteRejected",
    "current_attempt",
    "resources_to_read",
]
