"""Starts a guard in the background, so that its service can serve people while the cluster is unreachable."""

import threading
import time
from collections.abc import Callable

from ._keys import log

_RETRY_DELAY_S = 1.0
_FIRST_ATTEMPT_WAIT_S = 2.0


class Starter:
    def __init__(self, start: Callable[[], None]) -> None:
        self._start = start
        self._lock = threading.Lock()
        self._thread: threading.Thread | None = None
        self._stopped = threading.Event()
        self._attempted = threading.Event()
        self._wait_until = 0.0

    def begin(self) -> None:
        """Keep trying to start. Only the first callers wait, because agents could occupy every worker."""
        with self._lock:
            if not self._thread:
                self._stopped.clear()
                self._attempted.clear()
                self._wait_until = time.monotonic() + _FIRST_ATTEMPT_WAIT_S
                self._thread = threading.Thread(target=self._run, name="ringfence: start", daemon=True)
                self._thread.start()
        self._attempted.wait(max(0.0, self._wait_until - time.monotonic()))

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
                self._attempted.set()
            self._stopped.wait(_RETRY_DELAY_S)
