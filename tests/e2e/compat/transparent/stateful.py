"""The steps of histories that write to the wiki and the git server."""

from functools import partial
from typing import Any

import httpx

from gateway.undo.stores import Store

from ..workload import HOUR_MS
from .actors import Actors


class Rejected(Exception):
    """The gateway did not send a write. The argument is its error code."""


class StatefulActors(Actors):
    """Records each change of an object, so that `_restore` can repeat it on new servers."""

    def _restore(self) -> None:
        super()._restore()
        # The servers keep their objects during a live upgrade. Repeated pushes get the same commit IDs.
        if self._prefix not in self._upstreams.written_prefixes:
            for upstream, name, value in self._record["changes"]:
                self._store(upstream).set(**{self._object(name): value})

    def _start_run(self, actor: str, **fields: Any) -> None:
        body = {"name": actor, "lifetime_ms": 24 * HOUR_MS, **fields}
        run = self._actor("orchestrator").call("POST", "/v1/runs", body)
        self._record["tokens"][actor], self._record["runs"][actor] = run["token"], run["id"]

    def _end_run(self, actor: str) -> None:
        path = f"/v1/runs/{self._record['runs'][actor]}/end"
        self._actor("orchestrator").call("POST", path, {"reason": "done"})

    def _set(self, actor: str | None, upstream: str, **values: str | None) -> None:
        """Write objects, or delete those whose value is `None`. Without an actor, bypass the gateway."""
        store = self._store(upstream)
        send = partial(self._request, actor, upstream) if actor else store.direct
        for name, value in values.items():
            store.write(send, self._object(name), value)
            self._record_change(upstream, name)

    def _record_change(self, upstream: str, name: str) -> None:
        self._upstreams.written_prefixes.add(self._prefix)
        self._record.setdefault("changes", []).append([upstream, name, self._get(upstream, name)])

    def _get(self, upstream: str, name: str) -> str | None:
        return self._store(upstream).read(self._object(name))

    def _request(
        self, actor: str, upstream: str, method: str, path: str, body: Any = None, headers: Any = None
    ) -> httpx.Response:
        response = self._gateway.request(self._actor(actor), method, f"/{upstream}{path}", body, "", headers)
        if error := response.headers.get("ringfence-error"):
            raise Rejected(error)
        return response.raise_for_status()

    def _store(self, upstream: str) -> Store:
        return self._upstreams.stores[upstream]

    def _object(self, name: str) -> str:
        return f"{self._prefix}-{name}"
