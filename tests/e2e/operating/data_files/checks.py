"""The two acceptable results of starting a node on damaged files."""

import re
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import httpx

from harness import Api, Node, wait_until
from harness.api import HTTP
from harness.wait import POLL_INTERVAL_S

from .populated import EXPORT, Populated

NEXT_STEP = re.compile(r"\b(restore|put (the \w+ )?back|move (it|the directory) aside)\b")
# Fetching a whole journal takes a debug build over a minute on a busy machine.
READY_TIMEOUT_S = 300
REPAIR_TIMEOUT_S = 60
# Time for which a node that cannot repair itself is observed, in case it executes a key again later.
OBSERVATION_S = 5


def assert_refused(node: Node, damaged: Sequence[Path]) -> None:
    """The last message names a damaged path or its directory, and the next step."""
    assert node.process.wait() != 0 and "panicked" not in node.log, node.log
    message = node.process.stderr.strip().splitlines()[-1]
    relative = [path.relative_to(node.data_dir) for path in damaged]
    names = {path.name for path in relative} | {f"{node.data_dir.name}/{path.parts[0]}" for path in relative}
    assert any(name in message for name in names), f"the error names none of {sorted(names)}: {message}"
    assert NEXT_STEP.search(message), f"the error has no next step: {message}"


class Inspection:
    """Compares a running node with the original cluster. Without `must_repair`, it may fail openly."""

    def __init__(self, populated: Populated, node: Node, must_repair: bool) -> None:
        self.populated, self.node, self.must_repair = populated, node, must_repair
        self.deadline = time.monotonic() + (REPAIR_TIMEOUT_S if must_repair else OBSERVATION_S)
        self.faults: list[str] = []

    def run(self) -> list[str]:
        """Return a description of each fault."""
        self._check_claims()
        self._check_queries()
        self._check_export()
        fence = self.populated.next_fence(self.node.url)
        if fence <= self.populated.fence:
            self.faults.append(f"fencing token {fence} was issued after {self.populated.fence}")
        return self.faults

    def _send(self, api: Api, method: str, path: str, *args: Any) -> httpx.Response | None:
        """Retry a 503 until the deadline. Return `None` if the response was cut off."""
        while True:
            try:
                response = api.at(self.node.url).request(method, path, *args)
            except httpx.TransportError:
                return None
            if response.status_code != 503 or time.monotonic() > self.deadline:
                return response
            time.sleep(POLL_INTERVAL_S)

    def _check_claims(self) -> None:
        for key, claim, operation in self.populated.claims:
            response = self._send(self.populated.owner, "POST", "/v1/operations", claim, key)
            if response is not None and response.is_success:
                if (response.json()["id"], response.json()["outcome"]) != (operation, "replayed"):
                    self.faults.append(f"key {key} created a second operation")
            elif response is not None and response.status_code == 503 and not self.must_repair:
                # Each further claim would wait for the index again.
                if response.elapsed.total_seconds() > 1:
                    return
            else:
                self.faults.append(f"key {key} does not replay: {describe(response)}")
                return

    def _check_queries(self) -> None:
        for api, path in self.populated.queries():
            response, expected = self._send(api, "GET", path), self.populated.reads[path]
            if response is None or not response.is_success:
                self._failed(path, response)
            elif response.json()["items"][: len(expected)] != expected:
                self.faults.append(f"{path} silently omits records")

    def _check_export(self) -> None:
        response = self._send(self.populated.operator, "GET", EXPORT)
        if response is None or not response.is_success:
            self._failed(EXPORT, response)
        elif not response.content.partition(b"\n")[2].startswith(self.populated.export):
            self.faults.append("the export silently omits records")

    def _failed(self, path: str, response: httpx.Response | None) -> None:
        if self.must_repair or (response is not None and not response.is_server_error):
            self.faults.append(f"{path} fails: {describe(response)}")


def describe(response: httpx.Response | None) -> str:
    if response is None:
        return "the connection was closed"
    return f"{response.status_code} {response.json()['error']}"


def assert_refuses_or_loses_nothing(
    populated: Populated, damaged: Sequence[Path], *, is_derived: bool = False
) -> None:
    """Start the first node, whose files are damaged, and its peers if it keeps running."""
    node, *peers = populated.cluster.nodes
    node.start()
    wait_until(f"{node} exits or listens", lambda: not node.running or HTTP.get(f"{node.url}/healthz"))
    if node.running:
        for peer in peers:
            populated.reset(peer)
            peer.start()
        wait_until(f"{node} is ready or exits", lambda: not node.running or is_ready(node), READY_TIMEOUT_S)
    if node.running:
        faults = Inspection(populated, node, must_repair=is_derived or bool(peers)).run()
        assert not faults, "\n".join(faults)
    else:
        assert not is_derived, f"{node} did not rebuild its files: {node.log}"
        assert_refused(node, damaged)


def is_ready(node: Node) -> bool:
    return HTTP.get(f"{node.url}/readyz").is_success
