"""Background writes through gateway replicas that restart."""

import itertools
import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

import httpx

from harness import Api, wait_until
from harness.gateway import Gateway

from .shop import Write, assert_replays, error_code, ordinary_writes, summary
from .workload import Json

PAUSE_S = 0.02
RETRYABLE = ("busy", "no_leader", "overloaded", "operation_in_progress")


class GatewayLoad:
    """One writer for each replica. It sends each write there, then retries it at the next replica.

    `acknowledged` has each write and its first response.
    """

    def __init__(self, replicas: Sequence[Gateway], run: Api) -> None:
        self.acknowledged: list[tuple[Write, Json]] = []
        self._replicas, self._run = replicas, run
        self._rounds = [0] * len(replicas)
        self._stopping = threading.Event()
        self._pool = ThreadPoolExecutor(len(replicas))
        self._tasks = [self._pool.submit(self._write_rounds, writer) for writer in range(len(replicas))]

    def wait_progress(self) -> None:
        """Wait until each writer has sent every kind of write after this call. Raises a writer's failure."""
        goals = [rounds + 2 for rounds in self._rounds]

        def advanced() -> bool:
            for task in self._tasks:
                if task.done():
                    task.result()
            return all(rounds >= goal for rounds, goal in zip(self._rounds, goals, strict=True))

        wait_until("the load advances", advanced, timeout_s=120)

    def stop(self) -> None:
        self._stopping.set()
        self._pool.shutdown()
        for task in self._tasks:
            task.result()

    def _write_rounds(self, writer: int) -> None:
        while not self._stopping.is_set():
            self._round(writer, self._rounds[writer])
            self._rounds[writer] += 1

    def _round(self, writer: int, number: int) -> None:
        for write in ordinary_writes(f"{writer}-{number}"):
            self._write_and_retry(write, writer)

    def _write_and_retry(self, write: Write, writer: int) -> None:
        self._stopping.wait(PAUSE_S)
        response = self._send(write, writer, self._run)
        assert response.is_success, f"{write}: {response.text}"
        self.acknowledged.append((write, summary(response)))
        assert_replays(self._send(write, writer + 1, self._run), summary(response), write)

    def _send(self, write: Write, preferred: int, run: Api) -> httpx.Response:
        """Retry with the same key, as a client behind a load balancer does."""
        turns = itertools.count(preferred)

        def attempt() -> httpx.Response | None:
            response = write.send(self._replicas[next(turns) % len(self._replicas)], run)
            return None if error_code(response) in RETRYABLE else response

        return wait_until(f"a replica serves {write}", attempt)
