"""Background load that checks fencing at a guarded target."""

import threading
from concurrent.futures import ThreadPoolExecutor

from harness import Api, Service, wait_until

from .targets import Target

ROUND_INTERVAL_S = 0.1


class FencingLoad:
    """Repeatedly writes under a new lease, then asserts that the previous grant is rejected."""

    def __init__(self, target: Target, service: Service, run: Api) -> None:
        self._rounds = 0
        self._stopping = threading.Event()
        self._pool = ThreadPoolExecutor(1)
        self._task = self._pool.submit(self._run, target, service, run)

    def wait_progress(self) -> None:
        """Wait for a whole round that began after this call. Raises the load's failure, if any."""
        goal = self._rounds + 2
        wait_until("the load advances", lambda: self._rounds >= goal or self._task.done())
        if self._task.done():
            self._task.result()

    def close(self) -> None:
        self._stopping.set()
        self._pool.shutdown()
        self._task.result()

    def _run(self, target: Target, service: Service, run: Api) -> None:
        previous = target.write_under_new_lease(service, run)
        while not self._stopping.wait(ROUND_INTERVAL_S):
            current = target.write_under_new_lease(service, run, previous)
            assert current["lease"]["fence"] > previous["lease"]["fence"]
            target.assert_stale(service, previous["lease"]["grant"])
            previous = current
            self._rounds += 1
