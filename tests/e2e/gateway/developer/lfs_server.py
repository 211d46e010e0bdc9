"""A Git LFS server that chooses the URLs and the credential of its transfers."""

import base64
import re
from dataclasses import dataclass, field
from typing import Any, Literal

from harness.gateway import Received, Reply

from .forge import SITE

MEDIA_TYPE = {"Content-Type": "application/vnd.git-lfs+json"}
TRANSFER_TOKEN = "Bearer transfer-Zp9kLm4Vw2Rt"


@dataclass
class LfsServer:
    """`path` is the target of a transfer, in which `{lfs}` is the repository's endpoint.

    A transfer needs a `token` of its own, or an account's password, which the batch response may `echo`.
    """

    passwords: tuple[str, ...]
    path: str
    credential: Literal["account", "echo", "token"]
    needs_verification: bool = True
    objects: dict[str, bytes] = field(default_factory=dict)
    verified: set[str] = field(default_factory=set)
    _targets: dict[str, str] = field(default_factory=dict)

    def serves(self, request: Received) -> bool:
        return not re.search("git-(upload|receive)-pack|/locks", request.path)

    def respond(self, request: Received) -> Reply:
        is_batch = request.path.endswith("/objects/batch")
        if not self._is_authorized(request, needs_token=self.credential == "token" and not is_batch):
            return Reply(401, {"message": "wrong credential"}, {"LFS-Authenticate": "Basic", **MEDIA_TYPE})

        if is_batch:
            objects = [self._describe(request, each) for each in request.json()["objects"]]
            return Reply(200, {"transfer": "basic", "objects": objects}, MEDIA_TYPE)
        if request.path not in self._targets:
            return Reply(404)

        oid = self._targets[request.path]
        if request.method == "GET":
            return Reply(200, self.objects[oid])
        if request.method == "PUT":
            self.objects[oid] = request.body
        else:
            self.verified.add(request.json()["oid"])
        return Reply(200)

    def _is_authorized(self, request: Received, needs_token: bool) -> bool:
        header: str = request.headers.get("authorization", "")
        if needs_token:
            return header == TRANSFER_TOKEN
        scheme, _, login = header.partition(" ")
        return scheme == "Basic" and base64.b64decode(login).decode().partition(":")[2] in self.passwords

    def _describe(self, batch: Received, pointer: dict[str, Any]) -> dict[str, Any]:
        oid, endpoint = pointer["oid"], batch.path.removesuffix("/objects/batch")
        header = {"echo": batch.headers["authorization"], "token": TRANSFER_TOKEN}.get(self.credential)

        def action(name: str) -> dict[str, Any]:
            target = self.path.format(lfs=endpoint, oid=name)
            self._targets[target] = oid
            return {"href": SITE + target, "header": {"Authorization": header} if header else {}}

        if batch.json()["operation"] == "download":
            return pointer | {"actions": {"download": action(oid)}}

        # The protocol has no actions for the upload of an object that the server already has.
        if oid in (self.verified if self.needs_verification else self.objects):
            return pointer
        return pointer | {"actions": {"upload": action(oid), "verify": action("verify")}}
