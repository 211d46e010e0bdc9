"""The tools and the job of every Python worker."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
import ringfence
from ringfence.agents import Unfinished

HTTP = httpx.Client(trust_env=False, timeout=60)


@dataclass
class Task:
    assignment: str
    attempt: int
    url: str
    model: str
    store: str
    variant: str
    checkpoints: bool = False
    approved: bool = False
    unwrapped: bool = False
    chat: bool = False
    """Whether to add a message to the stored conversation."""
    lease: ringfence.TakenLease | None = None
    auth: httpx.Auth | None = None

    def ask(self, calls: list[tuple[str, Any]], results: list[str]) -> Any:
        body = {"calls": [{"name": name, "args": args} for name, args in calls], "results": results}
        return HTTP.post(self.model, json=body).json()

    def load(self) -> str | None:
        return Path(self.store).read_text() if Path(self.store).exists() else None

    def keep(self, state: str) -> None:
        if self.checkpoints:
            Path(self.store).write_text(state)

    def _send(self, method: str, path: str, **body: str) -> str:
        response = HTTP.request(method, f"{self.url}/{path}", json=body or None, auth=self.auth)
        if response.is_success:
            return response.text
        if body.get("words") == "return":
            return f"status {response.status_code}"
        raise RuntimeError(f"status {response.status_code}")

    def add(self, action: str, words: str) -> str:
        """Add a row."""
        return self._send("POST", "rows", action=action, words=words)

    def ship(self) -> str:
        """Ship the order."""
        return self.add("ship", "")

    def close(self) -> str:
        """Close the order, and send its mail."""
        for action in ("close", "mail"):
            if self.lease:
                self.lease.step(action, self.add, action, "")
            else:
                self.add(action, "")
        return "closed"

    def read(self) -> str:
        """Read the note."""
        return self._send("GET", "note")

    def save(self, text: str) -> str:
        """Replace the note."""
        return self._send("PUT", "note", text=text)

    def echo(self, text: str, fails: bool) -> str:
        """Return or raise a text."""
        if fails:
            raise RuntimeError(text)
        return text

    @property
    def tools(self) -> list[Callable[..., str]]:
        return [self.add, self.read, self.save, self.echo, self.close]


def work(task: Task, agent_job: Any, run: Callable[[Task, Any], Any]) -> str:
    with ringfence.Client().take(task.assignment, attempt=task.attempt, ttl=60) as lease:
        task.auth = ringfence.GatewayAuth(lease)
        if task.unwrapped:
            lease.resume()
            run(task, None)
            is_waiting = not task.approved
        else:
            task.lease = lease
            roles = {"reads": ["read", "echo"], "delegates": ["helper"], "guarded": True}
            job = agent_job(lease, **roles)
            is_waiting = not _finish(job, run(task, job))

        if is_waiting:
            lease.pause()
    return "paused" if is_waiting else "finished"


def _finish(job: Any, result: Any) -> bool:
    try:
        job.finish(result)
    except Unfinished as error:
        if error.calls:
            raise
        return False
    return True
