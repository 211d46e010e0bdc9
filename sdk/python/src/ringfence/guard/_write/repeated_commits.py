"""Records the routes that commit twice without having declared `atomic`. The database then refuses agents."""

import threading

from ..._common.log import guard_log as log
from .._database.connection import Source, transact
from .._route.route import Route

# After a commit, only further changes are rejected with these. Another code can be the handler's own.
REJECTED_CHANGES = (
    "action_not_permitted",
    "approval_required",
    "out_of_scope",
    "precondition_required",
    "stale_fence",
    "stale_version",
)


def is_undecided(route: Route) -> bool:
    """A route with an `effect` has declared that it acts outside the database."""
    return route.atomic is None and not route.effect


def undecided_name(route: Route, method: str, handler: str | None) -> str | None:
    """Return the name under which all replicas know the route, unless its owner has decided."""
    if not is_undecided(route):
        return None
    return f"{method} {route.resource} ({route.action}{f', in {handler}' if handler else ''})"


class RepeatedCommits:
    """Records a route for a person's request, which must neither wait for that nor fail with it."""

    def __init__(self, source: Source) -> None:
        self._source = source
        self._noted: set[str] = set()

    def note(self, name: str) -> None:
        if name in self._noted:
            return
        self._noted.add(name)
        try:
            threading.Thread(target=self._record, args=[name], name="ringfence: route", daemon=True).start()
        except RuntimeError:  # The process is ending, or has too many threads.
            self._noted.discard(name)

    def _record(self, name: str) -> None:
        try:
            if transact(self._source, lambda db: db.call("close_route", undecided_route=name)):
                log.warning("%s commits more than once, so it refuses agents until you set `atomic`", name)
                return
        except Exception as error:
            log.warning("failed to record that %s commits more than once: %s", name, error)
        self._noted.discard(name)  # The next such request tries again.
