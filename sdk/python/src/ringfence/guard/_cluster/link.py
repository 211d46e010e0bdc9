"""The guard's own lasting database connections, on which every call has a deadline."""

import queue
import selectors
import threading
import time
from contextlib import AbstractContextManager, suppress
from typing import Any

import psycopg

from .._common.overrides import overridden
from .._database.connection import DEADLINE_S, Connection, Source, connect

# Otherwise the server would keep waiting for a lock after the client has given up.
_LOCK_TIMEOUT = "SELECT set_config('lock_timeout', '3s', true);"
_POOL_SIZE = 4
# Unlike `epoll`, this needs no system calls to be set up. Windows lacks it.
_Selector = getattr(selectors, "PollSelector", selectors.SelectSelector)

Realm = tuple[str, str]
"""The cluster's ID and the tenant."""


class Link:
    """Connects on demand, and again after any failure."""

    def __init__(self, source: Source) -> None:
        self._source = source
        self._connection: Connection | None = None
        self._opened: queue.Queue[Connection | Exception] = queue.Queue(1)

    def rows(self, query: str, *parameters: object, deadline_s: float = DEADLINE_S) -> list[Any]:
        """Run and commit a query in one round trip, so that a silent client never holds its locks."""
        self._connection = self._connection or self._open()
        try:
            with _deadline(self._connection, deadline_s), psycopg.ClientCursor(self._connection) as cursor:
                cursor.execute(_LOCK_TIMEOUT + query, parameters).nextset()
                return cursor.fetchall() if cursor.description else []
        except Exception:
            self.close()
            raise

    def close(self) -> None:
        if self._connection:
            self._connection.close()
            self._connection = None

    def _open(self) -> Connection:
        # The application's function may have no timeout. If it returns late, the next call uses its result.
        if self._opened.empty():
            threading.Thread(target=self._connect, name="ringfence: connect", daemon=True).start()
        try:
            result = self._opened.get(timeout=DEADLINE_S)
        except queue.Empty:
            raise _silent(DEADLINE_S) from None
        if isinstance(result, Exception):
            raise result
        return result

    def _connect(self) -> None:
        try:
            connection = connect(self._source)
            self._opened.put_nowait(connection)
        except queue.Full:
            connection.close()
        except Exception as error:
            with suppress(queue.Full):
                self._opened.put_nowait(error)


class LinkPool:
    """A few connections that the threads of requests share, for queries that are safe to retry."""

    def __init__(self, source: Source) -> None:
        self._idle: queue.LifoQueue[Link] = queue.LifoQueue()
        for _ in range(_POOL_SIZE):
            self._idle.put(Link(source))

    def rows(self, query: str, *parameters: object) -> list[Any]:
        try:
            link = self._idle.get(timeout=DEADLINE_S)
        except queue.Empty:
            raise _silent(DEADLINE_S) from None
        try:
            if link._connection:
                with suppress(psycopg.OperationalError):  # The server may have closed an idle connection.
                    return link.rows(query, *parameters)
            return link.rows(query, *parameters)
        finally:
            self._idle.put(link)

    def close(self) -> None:
        """Close the connections that are not in use. A later query connects again."""
        with self._idle.mutex:
            for link in self._idle.queue:
                link.close()


def _silent(deadline_s: float) -> psycopg.OperationalError:
    return psycopg.OperationalError(f"the database did not respond within {deadline_s:g} s")


def _deadline(connection: Connection, deadline_s: float) -> AbstractContextManager[None]:
    """psycopg has no client-side timeout, so this replaces the loop in which it waits for its socket."""
    ends_at = time.monotonic() + deadline_s

    def wait(steps: Any, **_: object) -> Any:
        ready = None
        try:
            while True:
                wanted = steps.send(ready)
                with _Selector() as selector:
                    # psycopg's flags for reading and writing are those of `selectors`.
                    selector.register(connection.fileno(), wanted)
                    if not (events := selector.select(ends_at - time.monotonic())):
                        raise _silent(deadline_s)
                ready = events[0][1]
        except StopIteration as stop:
            return stop.value

    return overridden(connection, wait=wait)
