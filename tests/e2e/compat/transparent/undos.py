"""The earlier states that one release records, and from which a later one must undo a run."""

import json

from harness.api import HTTP

from ..workload import Json
from .stateful import StatefulActors


class Undos(StatefulActors):
    """`leave` fills a JSON record. `resume` checks it, possibly through another build."""

    def leave(self) -> Json:
        self._set(None, "wiki", replaced="größer", deleted="old", overtaken="old", undone="old")
        self._set(None, "forge", pushed="old")
        self._set(
            "writer", "wiki", replaced="bad", deleted=None, created="bad", overtaken="bad", undone="bad"
        )
        self._set("writer", "forge", pushed="bad")
        self._end_run("writer")
        # The content is equal, so only the cluster's records show this write.
        self._set("rival", "wiki", overtaken="bad")

        self._start_run("later")
        self._set("later", "wiki", undone="worse")
        self._end_run("later")
        assert self._undo("later") == {"undone": "restore"} and self._get("wiki", "undone") == "bad"
        self._record_change("wiki", "undone")
        return self._save()

    def resume(self) -> None:
        self._restore()
        # The later write of `undone` does not count, because the release has undone it.
        restored = dict.fromkeys(["replaced", "deleted", "undone", "pushed"], "restore")
        verdicts = self._undo("writer")
        assert verdicts == restored | {"created": "delete", "overtaken": "changed"}, verdicts

        pages = {"replaced": "größer", "deleted": "old", "created": None, "overtaken": "bad", "undone": "old"}
        assert {name: self._get("wiki", name) for name in pages} == pages
        assert self._get("forge", "pushed") == "old"

    def _undo(self, actor: str) -> dict[str, str]:
        """Approve and apply the plan, and return its verdicts.

        `run undo` would end its own run, and the cluster would then evict the approved plan.
        """
        self._start_run("undoer")
        url, headers = f"{self._gateway.url}/_ringfence/undo", self._actor("undoer").headers
        body = {"run": self._record["runs"][actor], "scopes": [], "apply": True}
        verdicts, approvals = {}, 0
        with HTTP.stream("POST", url, headers=headers, json=body) as response:
            for event in map(json.loads, response.raise_for_status().iter_lines()):
                assert not event.get("problem"), event
                if event["event"] == "planned":
                    verdicts[event["resource"].rpartition("-")[2]] = event["verdict"]
                elif event["event"] == "approval":
                    self._approve(self._operation(event["operation"]))
                    approvals += 1
        assert approvals == 1, verdicts
        return verdicts
