"""Turns a handler's commits on a Django connection into savepoints."""

from typing import Any


class Savepoints:
    """Stands in for the methods of manual transaction management, which Django forbids in `atomic`."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._savepoint: str | None = None
        self._committed_hooks = 0
        self._set_autocommit(connection.settings_dict["AUTOCOMMIT"])

    def attributes(self) -> dict[str, object]:
        return {
            "commit": self._commit,
            "rollback": self._rollback,
            "set_autocommit": self._set_autocommit,
            # `atomic(durable=True)` fails if it finds an enclosing block here.
            "atomic_blocks": [],
        }

    def _set_autocommit(self, autocommit: bool, **_: object) -> None:
        # In autocommit mode, the handler takes each of its statements for committed.
        if autocommit:
            self._savepoint = None
        elif not self._savepoint:
            self._set()

    def _commit(self) -> None:
        if self._savepoint:
            self._connection.savepoint_commit(self._savepoint)
            self._set()

    def _rollback(self) -> None:
        if self._savepoint:
            self._connection.set_rollback(False)
            self._connection.savepoint_rollback(self._savepoint)
            del self._connection.run_on_commit[self._committed_hooks :]

    def _set(self) -> None:
        self._savepoint = self._connection.savepoint()
        self._committed_hooks = len(self._connection.run_on_commit)
