"""Clients that write, pay and lose their leases, and that remember more than the database does."""

import uuid
from collections.abc import Callable
from contextlib import suppress
from random import Random

import httpx

from harness import wait_until

from ..deployment import Deployment, Lease, Note, outcome
from .history import TEMPORARY, UNSETTLED, History

NOTES = ("a", "b")


class Client:
    """One thread's requests."""

    def __init__(self, deployment: Deployment, history: History, seed: float) -> None:
        self._deployment, self._history, self._random = deployment, history, Random(seed)
        self._revoked: list[tuple[Lease, str]] = []
        self._rejected: set[str] = set()

    def take_turn(self) -> None:
        """Write under an earlier, revoked lease and under a new one, unless another client has the note."""
        if self._revoked:
            self._write_revoked(*self._random.choice(self._revoked[-3:]))
        id = self._random.choice(NOTES)
        body = {"write_set": [{"scope": f"note/{id}", "mode": "exclusive"}], "ttl_ms": 300_000}
        response = self._deployment.run.send("POST", "/v1/leases", body)
        if response.status_code == httpx.codes.CONFLICT:
            return
        lease, current = response.raise_for_status().json(), self._read(id)
        if outdated := self._outdated(current):
            self.write(lease, outdated)
        self.write(lease, current)
        if not self._revoked or self._random.random() < 0.3:
            self._deployment.revoke(lease)
            self._revoked.append((lease, id))
        else:
            self._deployment.release(lease)

    def write(self, lease: Lease, note: Note) -> None:
        text = self._new_text(note)
        response = self._retry(
            lambda: self._deployment.put(self._deployment.renew(lease), note, text), TEMPORARY
        )
        if response.is_success:
            self._history.written.append(note.after(response))

    def write_once(self, lease: Lease, note: Note) -> str:
        text = self._new_text(note)
        if lease["id"] in self._rejected:
            self._history.forbidden.append(text)
        self._history.outcomes.append(result := outcome(self._deployment.put(lease, note, text)))
        return result

    def pay(self, key: str | None = None) -> None:
        key = key or uuid.uuid4().hex
        # A reseed rejects the lease of a charge that is on its way, and each attempt acquires a new one.
        retried = TEMPORARY | UNSETTLED | {"409 stale_fence"}
        if self._retry(lambda: self._deployment.charge(key), retried).is_success:
            self._history.paid.append(key)

    def _write_revoked(self, lease: Lease, id: str) -> None:
        with suppress(httpx.TransportError):
            if self.write_once(lease, self._read(id)) == "409 stale_fence":
                self._rejected.add(lease["id"])

    def _read(self, id: str) -> Note:
        """Read a note. Reads are not guarded, so if this one fails, use the last known state."""
        with suppress(httpx.TransportError):
            if (response := self._deployment.get(f"/v1/notes/{id}")).is_success:
                return Note(id).after(response)
        return self._known(id)[-1]

    def _known(self, id: str) -> list[Note]:
        return [note for note in self._history.written if note.id == id]

    def _outdated(self, current: Note) -> Note | None:
        """Choose another state of the note, if possible one that has the same version."""
        others = [note for note in self._known(current.id) if note.text != current.text]
        twins = [note for note in others if note.version == current.version]
        return self._random.choice(twins or others) if others else None

    def _new_text(self, note: Note) -> str:
        text = uuid.uuid4().hex
        self._history.expected[text] = note
        return text

    def _retry(self, send: Callable[[], httpx.Response], retried: set[str]) -> httpx.Response:
        def attempt() -> httpx.Response | None:
            response = send()
            self._history.outcomes.append(outcome(response))
            return None if outcome(response) in retried else response

        return wait_until("the request has a final outcome", attempt, 120)
