"""An intent store's records about one slot, as one call on one cluster may use them.

There are up to three, each durable before the next step: `key` before the claim, `started` before the
function, and `ending` before the report. Each is bound to its cluster, and the last two also to their tenant
and command. The first cluster to use a slot has its records in the store's directory, and any other in a
subdirectory.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from .._common.types import Json
from ..errors import Conflict
from .store import IntentStore, Record

if TYPE_CHECKING:
    from .._once.intent import Intent

_EVIDENCE = ("started", "ending")


@dataclass(frozen=True)
class History:
    """What the store knows of an earlier execution of this command."""

    started: bool = False
    ending: Json | None = None
    is_bound: bool = True
    """False for a record without a binding, which may be about any cluster and command."""


class Records:
    """All methods block, including the constructor."""

    def __init__(self, store: IntentStore, intent: "Intent", cluster: str) -> None:
        self._root, self._intent, self._slot, self._cluster = store, intent, intent.name, cluster
        self._command = intent.fingerprint("")
        self._store = self._locate()
        if not self._evidence(self._store):
            self._check_others()
        self.key = self._store._key(self._slot, {"cluster": cluster})
        # Another cluster may have been first to write the key.
        if (located := self._locate()).directory != self._store.directory:
            self._store, self.key = located, located._key(self._slot, {"cluster": cluster})
        self.history(None)

    def _evidence(self, store: IntentStore) -> list[Record]:
        return [record for kind in _EVIDENCE if (record := store._record(self._slot, kind))]

    def _locate(self) -> IntentStore:
        own = self._root._for_cluster(self._cluster)
        if own._record(self._slot, "key") or self._evidence(own):
            return own
        first = next(iter(self._evidence(self._root)), None) or self._root._record(self._slot, "key")
        return own if first and first.binding.get("cluster", self._cluster) != self._cluster else self._root

    def _check_others(self) -> None:
        """Raise if the slot may have had this effect through a cluster that this one has replaced."""
        for store in self._root._branches():
            for record in self._evidence(store) if store.directory != self._store.directory else ():
                binding = record.binding
                if not binding or binding["command"] == self._command or binding["cluster"] == self._cluster:
                    raise self._mismatch("was started through another cluster")

    def unbound(self) -> Conflict:
        return self._mismatch("was started, but not through this cluster and principal")

    def _mismatch(self, problem: str) -> Conflict:
        message = (
            f"slot {self._slot!r} in {self._root.directory} {problem}, so nothing was run; use one store per "
            "cluster and tenant, or check the target and use a new slot"
        )
        return Conflict(message, code="store_mismatch")

    def history(self, tenant: str | None) -> History:
        """Read the records, and raise `Conflict` if they are about something else."""
        ending, started = (self._store._record(self._slot, kind) for kind in ("ending", "started"))
        records = [record for record in (ending, started) if record]
        for binding in (record.binding for record in records if record.binding):
            if binding["cluster"] != self._cluster or tenant not in (None, binding["tenant"]):
                raise self._mismatch("was started through another cluster or tenant")
            if binding["command"] != self._command:
                raise self._intent.conflict()
        return History(bool(records), ending.value if ending else None, all(each.binding for each in records))

    def _binding(self, operation: Json) -> Json:
        return {"cluster": self._cluster, "tenant": operation["tenant"], "command": self._command}

    def begin(self, operation: Json, attempt: str) -> History:
        """Record that an attempt is about to call the function, and return what came before it."""
        before = self.history(operation["tenant"])
        if before.started:
            return before
        if not self._store._create(
            self._slot, "started", True, self._binding(operation) | {"attempt": attempt}
        ):
            # A slot that is pruned at this moment must not look new.
            return History(True, self.history(operation["tenant"]).ending)
        # Of two processes that chose different directories at the same time, at least one sees the other.
        self._check_others()
        return before

    def retract(self, attempt: str) -> bool:
        """Remove `started` if this attempt wrote it."""
        started = self._store._record(self._slot, "started")
        is_own = started is not None and started.binding.get("attempt") == attempt
        if is_own:
            self._store._remove(self._slot, "started")
        return is_own

    def end(self, operation: Json, ending: Json) -> None:
        self._store._create(self._slot, "ending", ending, self._binding(operation))
