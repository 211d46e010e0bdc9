"""Rolls back what a dependency adds to the handler's session after a write that did not take place."""

from typing import Any

from sqlalchemy import event
from sqlalchemy.orm import Session, SessionTransaction

from ..._common.log import guard_log as log
from .._common.overrides import overridden
from .request_state import RequestState, current_request
from .sqlalchemy_hooks import has_work, hooks_of
from .sqlalchemy_patches import roll_back


def discard_later_work(session: Session) -> None:
    request, hooks = current_request(), hooks_of(session)
    if not request or not hooks or hooks.phase != "rejected":
        return
    if session in request.committed_sessions:
        log.debug("later work commits, because it may undo what a dependency has committed, such as a lock")
        return

    discarder = _Discarder(session, request)
    if transaction := session.get_transaction():
        discarder.intercept(session, transaction)
    event.listen(session, "after_transaction_create", discarder.intercept)
    hooks.cleanup.callback(event.remove, session, "after_transaction_create", discarder.intercept)
    hooks.cleanup.enter_context(overridden(session, close=discarder.close))
    hooks.cleanup.callback(discarder.stop)


class _Discarder:
    """Turns a session's commits into rollbacks, until its dependency closes it."""

    def __init__(self, session: Session, request: RequestState) -> None:
        self._session, self._request = session, request
        self._plain_close = session.close
        self._is_active = True

    def stop(self) -> None:
        self._is_active = False

    def close(self) -> None:
        self.stop()
        self._plain_close()

    def intercept(self, _session: Session, transaction: SessionTransaction) -> None:
        """Replace the transaction's own method, because a `begin()` block does not call the session's."""
        plain_commit = transaction.commit

        def commit(*args: Any, **kwargs: Any) -> None:
            # A thread's scoped session can already serve another request.
            if not self._is_active or current_request() is not self._request:
                return plain_commit(*args, **kwargs)
            if has_work(self._session):
                log.warning(
                    "rolled back a dependency's changes after an agent's write that was rejected, previewed "
                    "or replayed; to record every request, use another session"
                )
            roll_back(self._session)

        if transaction.parent is None:
            vars(transaction)["commit"] = commit
