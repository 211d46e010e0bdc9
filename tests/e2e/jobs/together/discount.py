"""The work of lowering one price, as its queue sees it."""

import re
import tempfile
from collections.abc import Callable
from pathlib import Path

from harness.gateway import Reply

from .products import Product
from .relay import Deliver, Fault, Relay
from .testbed import Testbed
from .workers import Task, Worker


class Discount:
    """A job, or for `once` a slot, and its attempts. By default, it holds only its product."""

    def __init__(self, testbed: Testbed, writer: str, target: str, product: Product, *scopes: str) -> None:
        self.testbed, self.writer, self.product = testbed, writer, product
        self.target = testbed.targets[target]
        self.workers: list[Worker] = []
        self.remedies: list[str] = []
        self._directory = Path(tempfile.mkdtemp(prefix=f"{writer}-{target}-", dir=testbed.directory))
        self._job = self._directory.name
        if writer != "once":
            options = [f"--scope={scope}" for scope in scopes or [product.resource]]
            assigned = testbed.cli("job", "assign", self._job, *options)
            self._job = assigned.stdout.strip()

    @property
    def id(self) -> str:
        """The ID that `job assign` printed, or that of the last run of `once`."""
        if self.writer != "once":
            return self._job
        return str(self.testbed.auditor.items("/v1/runs", name=self._job)[-1]["id"])

    @property
    def output(self) -> str:
        return "".join(f"Attempt {n}:\n{worker.output}" for n, worker in enumerate(self.workers, 1))

    def after_next_read(self, interruption: Callable[[], object]) -> None:
        def interrupt(deliver: Deliver) -> Reply:
            reply = deliver()
            interruption()
            return reply

        self.target.front.at_next("GET", self.product.id, interrupt)

    def at_next_write(self, relay: Relay, fault: Fault) -> None:
        # An agent first sends a guarded write without its version, to learn the name of the resource.
        relay.at_next("PUT", self.product.id, fault, self.writer == "agent" and self.target.has_guard)

    @property
    def base_url(self) -> str:
        target = self.target
        # Under `exec`, a command keeps the service's own address.
        names_gateway = target.upstream and self.writer not in ("exec", "mcp")
        return f"{target.front.url}/{target.upstream}" if names_gateway else target.back.url

    def next_task(self) -> Task:
        target, attempt = self.target, len(self.workers) + 1
        return Task(
            writer=self.writer,
            job=self._job,
            attempt=attempt,
            product=self.product.id,
            url=f"{self.base_url}/products/{self.product.id}",
            gateway_url=target.front.url if target.upstream else None,
            log=str(self._directory / f"{attempt}.log"),
            resumes="--resume" in self.remedies,
        )

    def start(self) -> Worker:
        self.workers.append(Worker(self.testbed.writers_port, self.next_task()))
        return self.workers[-1]

    def retry(self) -> None:
        """Deliver the work again until it finishes. Each failure must name a new remedy, which is applied."""
        while not (worker := self.start()).wait():
            finding = ["--evidence", "the product's row has the new price"]
            if found := re.search(r"(?=.*`ringfence op resolve).*?(op_\w+)", worker.output):
                self._apply("op resolve", found[1], "succeeded", *finding)
            elif found := re.search(r"`ringfence job resolve (\S+) (\S+)", worker.output):
                self._apply("job resolve", found[1], found[2], "--done", *finding)
            else:
                assert "--resume" in worker.output and "--resume" not in self.remedies
                self.remedies.append("--resume")

    def _apply(self, command: str, *arguments: str) -> None:
        assert self.product.prices and command not in self.remedies
        self.remedies.append(command)
        self.testbed.cluster.cli(*command.split(), *arguments, token=self.testbed.approver.token)

    def close(self) -> None:
        for worker in self.workers:
            worker.kill()
        self.testbed.orchestrator.send("POST", f"/v1/runs/{self.id}/revoke", {"reason": "the test has ended"})
