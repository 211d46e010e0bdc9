"""Starts a guard in the background, so that its service can serve people while the cluster is unreachable."""

import threading
import time
from collections.abc import Callable

from ..._common.log import guard_log as log

_RETRY_DELAY_S = 1.0
_STARTUP_WAIT_S = 2.0
# Below the default timeout of httpx, so that the agent still gets its 503.
_REQUEST_WAIT_S = 4.0


class Starter:
    def __init__(self, start: Callable[[], None]) -> None:
        self._start = start
        self._lock = threading.Lock()
        self._thread: threading.Thread | None = None
        self._stopped = threading.Event()
        self._has_tried = threading.Event()
        self._wait_until: float | None = None

    def begin(self) -> None:
        """Keep trying to start, without waiting."""
        with self._lock:
            if not self._thread:
                self._stopped.clear()
                self._has_tried.clear()
                self._wait_until = None
                self._thread = threading.Thread(target=self._run, name="ringfence: start", daemon=True)
                self._thread.start()

    def begin_at_startup(self) -> None:
        self.begin()
        self._has_tried.wait(_STARTUP_WAIT_S)

    def begin_for_request(self) -> None:
        """Wait for the first try. Requests share a deadline, because agents could occupy every worker."""
        self.begin()
        deadline = self._wait_until = self._wait_until or time.monotonic() + _REQUEST_WAIT_S
        self._has_tried.wait(max(0.0, deadline - time.monotonic()))

    def stop(self) -> None:
        with self._lock:
            if self._thread:
                self._stopped.set()
                self._thread.join()
                self._thread = None

    def _run(self) -> None:
        reported = None
        while not self._stopped.is_set():
            try:
                return self._start()
            except Exception as error:
                if type(error) is not reported:
                    log.warning("failed to start the guard, so agents get 503 until it starts: %s", error)
                reported = type(error)
            finally:
                self._has_tried.set()
            self._stopped.wait(_RETRY_DELAY_S)
