"""Stops Temporal from retrying an activity that cannot succeed."""

from collections.abc import Iterator
from contextlib import contextmanager

from temporalio.exceptions import ApplicationError

from .._job.approval_waits import is_denial
from ..errors import (
    ApprovalDenied,
    AssignmentError,
    AssignmentFinished,
    Error,
    Forbidden,
    InvalidRequest,
    StepError,
    WriteLost,
)


@contextmanager
def classified_errors() -> Iterator[None]:
    """Skip the rest of the block if the job has finished, and flag final errors as non-retryable."""
    try:
        yield
    except AssignmentFinished:
        pass
    except Error as error:
        is_final = isinstance(error, ApprovalDenied | AssignmentError | Forbidden | InvalidRequest)
        if is_final or error.code in ("fingerprint_conflict", "key_retired"):
            raise _final(error, type(error)) from error
        raise


@contextmanager
def classified_job_errors() -> Iterator[None]:
    """Flag the errors that need a person as non-retryable. Any other may be about a different job."""
    try:
        yield
    except Exception as error:
        if isinstance(error, StepError | WriteLost) or is_denial(error):
            raise _final(error, type(error)) from error
        raise


def _final(error: Exception, kind: type[Exception]) -> ApplicationError:
    return ApplicationError(str(error), type=kind.__name__, non_retryable=True)
