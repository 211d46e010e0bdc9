"""The owners of commits and objects that one release records, and that a later one must recognize."""

import json

import pytest

from harness.gateway import Reply

from ..shop import Write
from ..workload import Json
from .protections import APPROVAL, PENDING
from .stateful import Rejected, StatefulActors

# The two forms of the label `exec_agent`.
AGENTS = {"named": "name", "tree": "tree:0123456789abcdef"}


class Owners(StatefulActors):
    """`leave` fills a JSON record. `resume` checks it, possibly through another build."""

    def leave(self) -> Json:
        self._leave_commits()
        self._leave_denied_push()
        self._leave_created_objects()
        self._leave_copy()
        self._leave_lfs_request()
        return self._save()

    def resume(self) -> None:
        self._restore()
        self._resume_commits()
        self._resume_created_objects()
        self._resume_copy()

    def _leave_commits(self) -> None:
        self._add_rules({"scope": "forge/**", "when": ["discard"], **APPROVAL})
        self._set("writer", "forge", writer="draft")
        for agent, label in AGENTS.items():
            self._start_run(agent, labels={"exec_agent": label})
            self._set(agent, "forge", **{agent: "draft"})
            self._end_run(agent)

    def _resume_commits(self) -> None:
        with pytest.raises(Rejected, match=PENDING):
            self._delete_branch("rival", "writer")
        self._set("writer", "forge", writer=None)

        # A new run of the same agent owns the commits of the earlier one.
        for agent, label in AGENTS.items():
            self._start_run(agent, labels={"exec_agent": label})
            self._delete_branch(agent, agent)

    def _delete_branch(self, actor: str, name: str) -> None:
        """Read the branch first, as `git fetch origin REF` does, because another run has pushed it."""
        ref = f"ref-prefix refs/heads/{self._object(name)}\n"
        body = f"0014command=ls-refs\n0001{len(ref) + 4:04x}{ref}0000".encode()
        headers = {"Content-Type": "application/x-git-upload-pack-request", "Git-Protocol": "version=2"}
        self._request(actor, "forge", "POST", "/acme/app.git/git-upload-pack", body, headers)
        self._set(actor, "forge", **{name: None})

    def _leave_denied_push(self) -> None:
        ref = f"forge/acme/app/refs/heads/{self._object('denied')}"
        self._add_rules({"scope": ref, "deny": True})
        with pytest.raises(Rejected, match="forbidden"):
            self._set("writer", "forge", denied="draft")
        [operation] = self._actor("auditor").items("/v1/operations", resource=ref)
        assert operation["state"] == "canceled"

    def _leave_created_objects(self) -> None:
        self._add_rules({"scope": "wiki/**", "actions": ["delete"], "approval_after": 1})
        self._set(None, "wiki", spent="old", replaced="old")
        self._set("writer", "wiki", spent=None, replaced="new", created="new")

    def _resume_created_objects(self) -> None:
        # The budget is spent, so the run can delete only what it has created.
        self._set("writer", "wiki", created=None)
        with pytest.raises(Rejected, match=PENDING):
            self._set("writer", "wiki", replaced=None)

    def _leave_copy(self) -> None:
        shop, bucket = self._upstreams.shop, f"/{self._prefix}"
        for name in ("copied", "left"):
            shop.objects[f"{bucket}/{name}"] = "seen"
            self._request("writer", "files", "GET", f"{bucket}/{name}")
            shop.objects[f"{bucket}/{name}"] = "unseen"

        etag = self._request("rival", "files", "HEAD", f"{bucket}/copied").headers["etag"]
        copy = Write(f"/files{bucket}/copy", "", {"X-Amz-Copy-Source": f"{bucket}/copied"}, "PUT")
        result = f"<CopyObjectResult><ETag>{etag}</ETag></CopyObjectResult>"
        shop.next_reply[copy.effect] = Reply(200, result.encode())
        self._execute("writer", copy)
        shop.objects[f"{bucket}/copy"] = "unseen"

    def _resume_copy(self) -> None:
        # Both objects have an unseen change, but the copy preserves one of them.
        self._request("writer", "files", "DELETE", f"/{self._prefix}/copied")
        with pytest.raises(Rejected, match="stale_version"):
            self._request("writer", "files", "DELETE", f"/{self._prefix}/left")

    def _leave_lfs_request(self) -> None:
        """Put a read with the access `WritePart` in the log."""
        headers = {"Content-Type": "application/vnd.git-lfs+json"}
        body = json.dumps({"operation": "upload", "objects": [{"oid": "1" * 64, "size": 1}]})
        batch = Write(f"/code/Acme/{self._prefix}.git/info/lfs/objects/batch", body, headers, key="")
        self._upstreams.shop.next_reply[batch.effect] = Reply(200, {"objects": []})
        self._send("writer", batch).raise_for_status()
