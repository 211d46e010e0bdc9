"""Error responses (RFC 9457) with the same codes as the Rust guard."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import psycopg

Json = dict[str, Any]

# Who can resolve an error. Default: the caller.
RESOLVERS = {
    **dict.fromkeys(["busy", "operation_in_progress", "outcome_uncertain"], "wait"),
    **dict.fromkeys(["stale_version", "stale_fence", "invalid_transition"], "reread"),
    **dict.fromkeys(["approval_required", "approval_mismatch", "approval_expired"], "human"),
    **dict.fromkeys(["approval_consumed", "outcome_unknown"], "human"),
}


class Problem(Exception):
    """A rejected request. Raising it inside a transaction rolls the transaction back."""

    def __init__(self, status: int, error: str, **members: Any) -> None:
        super().__init__(error)
        resolver = RESOLVERS.get(error, "caller")
        self.status = status
        self.body: Json = {
            "type": f"/problems/{error}",
            "title": error.replace("_", " "),
            "status": status,
            "error": error,
            "retryable": resolver == "wait",
            "resolver": resolver,
            **{name: value for name, value in members.items() if value is not None},
        }


@contextmanager
def guard_errors() -> Iterator[None]:
    """Convert lock timeouts and the rejections of the guard's SQL functions to `Problem`."""
    try:
        yield
    except (psycopg.errors.LockNotAvailable, psycopg.errors.DeadlockDetected) as error:
        raise Problem(503, "busy") from error
    except psycopg.DatabaseError as error:
        # The SQLSTATE of a rejection is `RF` followed by the HTTP status.
        state, detail = error.sqlstate or "", error.diag.message_detail
        if not (state.startswith("RF4") and detail):
            raise
        members = json.loads(detail)
        del members["verdict"]
        current_fence = members.pop("newer", {}).get("fence")
        raise Problem(int(state[2:]), current_fence=current_fence, **members) from error
