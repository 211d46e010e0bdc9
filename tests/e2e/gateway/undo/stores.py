"""Named objects on four kinds of server, behind one interface. Each server has a relay for the gateway."""

import hashlib
import ssl
import struct
import threading
import zlib
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Any

import httpx

from harness.api import HTTP
from harness.gateway import Received, Reply

from ..collisions import s3_store
from ..faults.injector import Injector, forward_to, is_write
from ..presets.git_servers import OWNER, HttpBackend, basic
from ..presets.seaweedfs import ACCESS_KEY_ID, REGION, SECRET_KEY, SeaweedFS
from ..real.apiserver import TOKEN, ApiServer

# Takes a method, a path at the server, and optionally a body and headers.
Send = Callable[..., httpx.Response]
COPY_LIMIT_BYTES = 96 << 10
MERGE_PATCH = {"Content-Type": "application/merge-patch+json"}
NO_COMMIT = "0" * 40
SECRETS = {
    "docs.secret": "canary-Dc7QxZp9kLm4Vw2RtDocuments",
    "git.secret": HttpBackend.password,
    "k8s.secret": TOKEN,
    "s3.id": ACCESS_KEY_ID,
    "s3.secret": SECRET_KEY,
}


def is_change(request: Received) -> bool:
    """Match writes, but not fetches and dry runs."""
    is_dry_run = b"dryRun" in request.path.encode() + request.body
    return is_write(request) and not is_dry_run and not request.path.endswith("/git-upload-pack")


class Store(ABC):
    """An object's value is a text, or None if it is missing. The resource of an object is `prefix/NAME`."""

    upstream: str
    settings: str
    prefix: str
    relay: Injector
    writes_per_restore = 1

    @abstractmethod
    def path(self, name: str) -> str:
        """Return the path at which a client reads an object."""

    @abstractmethod
    def read(self, name: str) -> str | None:
        """Read an object without the gateway."""

    @abstractmethod
    def direct(self, method: str, path: str, body: Any = None, headers: Any = None) -> httpx.Response:
        """Send a request without the gateway."""

    def write(self, send: Send, name: str, value: str | None) -> None:
        if value is None:
            send("DELETE", self.path(name))
        else:
            send("PUT", self.path(name), value.encode(), {"Content-Type": "text/plain"})

    def set(self, **values: str | None) -> None:
        """Write as an outside writer."""
        for name, value in values.items():
            self.write(self.direct, name, value)

    def values(self, *names: str) -> list[str | None]:
        return [self.read(name) for name in names]

    def changes(self) -> list[Received]:
        return self.relay.received(is_change)


class Documents(Store):
    """A mock with conditional writes, behind hand-written routes."""

    upstream, prefix = "docs", "docs/team"
    settings = """mode = "transparent"
        auth = { type = "bearer", secret_file = "docs.secret" }
        routes = [
        { method = "GET", path = "/team/{n}", resource = "docs/team/{n}" },
        { method = "PUT", path = "/team/{n}", resource = "docs/team/{n}", action = "put", etag = "pin" },
        { method = "DELETE", path = "/team/{n}", resource = "docs/team/{n}", action = "drop", etag = "pin" },
        { method = "POST", path = "/mail/{n}", resource = "docs/mail/{n}", action = "send" },
        { method = "GET", path = "/boxes/{n}", resource = "docs/boxes/{n}" },
        { method = "PUT", path = "/boxes/{n}", resource = "docs/boxes/{n}", action = "put" },
        { method = "DELETE", path = "/boxes/{n}", resource = "docs/boxes/{n}", action = "drop" },
        { method = "PUT", path = "/boxes/{n}/{item}", resource = "docs/boxes/{n}/{item}", action = "put" },
        ]"""

    def __init__(self, cleanup: ExitStack) -> None:
        self.contents: dict[str, bytes] = {}
        self._lock = threading.Lock()
        self.relay = cleanup.enter_context(closing(Injector(self._respond)))

    def path(self, name: str) -> str:
        return f"/team/{name}"

    def read(self, name: str) -> str | None:
        content = self.contents.get(self.path(name))
        return None if content is None else content.decode()

    def direct(self, method: str, path: str, body: Any = None, headers: Any = None) -> httpx.Response:
        reply = self._respond(Received(method, path, httpx.Headers(headers), body, 0))
        return httpx.Response(reply.status or 0)

    def _etag(self, path: str) -> str:
        return f'"{hashlib.sha256(self.contents[path]).hexdigest()}"' if path in self.contents else ""

    def _respond(self, request: Received) -> Reply:
        with self._lock:
            path, etag = request.path, self._etag(request.path)
            if not is_write(request):
                headers = {"ETag": etag, "Content-Type": "text/plain"}
                return Reply(200, self.contents[path], headers) if etag else Reply(404)
            if request.headers.get("if-match", etag) != etag or (etag and "if-none-match" in request.headers):
                return Reply(412)
            if request.method == "DELETE":
                self.contents.pop(path, None)
                return Reply(200 if etag else 404)
            self.contents[path] = request.body
            return Reply(200, headers={"ETag": self._etag(path)})


class Bucket(Store):
    settings = f"""preset = "s3"
        auth.type = "aws_sigv4"
        auth.region = "{REGION}"
        auth.service = "s3"
        auth.access_key_id_file = "s3.id"
        auth.secret_file = "s3.secret" """

    def __init__(
        self, cleanup: ExitStack, server: SeaweedFS | s3_store.Moto, name: str, is_versioned: bool = False
    ) -> None:
        self.upstream = "versioned" if is_versioned else "files"
        self.name, self.client = f"{name}-{self.upstream}", server.client
        self._bucket = cleanup.enter_context(closing(s3_store.Store(server, self.name)))
        self.relay, self.prefix = self._bucket.relay, f"{self.upstream}/{self.name}"
        if is_versioned:
            self.client.put_bucket_versioning(Bucket=self.name, VersioningConfiguration={"Status": "Enabled"})

    def path(self, name: str) -> str:
        return f"/{self.name}/{name}"

    def read(self, name: str) -> str | None:
        content = self._bucket.get(name)
        return None if content is None else content.decode()

    def direct(self, method: str, path: str, body: Any = None, headers: Any = None) -> httpx.Response:
        key = path.removeprefix(self.path(""))
        if method == "DELETE":
            self._bucket.delete(key)
        else:
            self.client.put_object(Bucket=self.name, Key=key, Body=body, ContentType=headers["Content-Type"])
        return httpx.Response(200)

    def versions(self, name: str) -> list[str]:
        listing = self.client.list_object_versions(Bucket=self.name, Prefix=name)
        return [each["VersionId"] for each in listing.get("Versions", [])]


class ConfigMaps(Store):
    """The value of an object is its key `value`."""

    upstream = "k8s"
    # The second write returns the fields to their managers.
    writes_per_restore = 2
    settings = 'preset = "kubernetes"\nauth = { type = "bearer", secret_file = "k8s.secret" }'

    def __init__(self, cleanup: ExitStack, api: ApiServer, namespace: str) -> None:
        self.api, self.namespace, self.prefix = api, namespace, f"k8s/{namespace}/configmaps"
        self.core, self.apps = f"/api/v1/namespaces/{namespace}", f"/apis/apps/v1/namespaces/{namespace}"
        trust = ssl.create_default_context(cafile=api.ca_file)
        http = httpx.Client(base_url=api.base_url, verify=trust, trust_env=False, timeout=60)
        cleanup.enter_context(http).headers.clear()
        self.relay = cleanup.enter_context(closing(Injector(partial(forward_to, http))))
        self.direct("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}})

    def path(self, name: str) -> str:
        return f"{self.core}/configmaps/{name}"

    def get(self, path: str) -> Any:
        response = self.api.get(path)
        return None if response.status_code == 404 else response.raise_for_status().json()

    def data(self, name: str) -> Any:
        found = self.get(self.path(name))
        return found and found.get("data", {})

    def read(self, name: str) -> str | None:
        data = self.data(name)
        return None if data is None else str(data.get("value", ""))

    def direct(self, method: str, path: str, body: Any = None, headers: Any = None) -> httpx.Response:
        headers = {"User-Agent": "outsider", **(headers or {})}
        return self.api.request(method, path, json=body, headers=headers).raise_for_status()

    def write(self, send: Send, name: str, value: str | None) -> None:
        if value is None:
            send("DELETE", self.path(name))
        else:
            self.merge(send, name, value=value)

    def merge(self, send: Send, name: str, /, **data: str | None) -> None:
        if self.data(name) is None:
            body = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data}
            send("POST", f"{self.core}/configmaps", body)
        else:
            send("PATCH", self.path(name), {"data": data}, MERGE_PATCH)


def _git_id(kind: str, content: bytes) -> str:
    return hashlib.sha1(f"{kind} {len(content)}\0".encode() + content).hexdigest()


def _pack(commit: bytes) -> bytes:
    """Return a pack with a commit of less than 2 KiB and the empty tree."""
    commit_header, tree_header = bytes([0x90 | len(commit) & 15, len(commit) >> 4]), b"\x20"
    objects = commit_header + zlib.compress(commit) + tree_header + zlib.compress(b"")
    pack = b"PACK" + struct.pack(">II", 2, 2) + objects
    return pack + hashlib.sha1(pack).digest()


class Branches(Store):
    """The value of a branch is the message of its last commit. Pushes need no git client."""

    upstream, prefix = "code", f"code/{OWNER}/app/refs/heads"
    settings = f"""preset = "git"
        auth = {{ type = "basic", username = "{OWNER}", secret_file = "git.secret" }}"""

    def __init__(self, cleanup: ExitStack, directory: Path) -> None:
        self._server = cleanup.enter_context(closing(HttpBackend(directory / "git")))
        self._server.create("app")
        self._messages: dict[str, str | None] = {NO_COMMIT: None}
        self.directory = self._server.root / OWNER / "app.git"
        with (self.directory / "config").open("a") as config:
            config.write("[receive]\nautogc = false\n")
        self.relay = cleanup.enter_context(closing(Injector(self._server.url)))
        self.set(main="first")

    def path(self, name: str) -> str:
        return f"/{OWNER}/app.git/info/refs?service=git-upload-pack"

    def commit(self, name: str) -> str:
        file = self.directory / "refs/heads" / name
        return file.read_text().strip() if file.exists() else NO_COMMIT

    def read(self, name: str) -> str | None:
        return self._messages[self.commit(name)]

    def direct(self, method: str, path: str, body: Any = None, headers: Any = None) -> httpx.Response:
        headers = {"Authorization": basic(self._server.password), **headers}
        return HTTP.request(method, self._server.url + path, content=body, headers=headers)

    def write(self, send: Send, name: str, value: str | None) -> None:
        old, new, pack = self.commit(name), NO_COMMIT, b""
        if value is not None:
            person = f"{name} <agent@example.test> 1700000000 +0000"
            parent = "" if old == NO_COMMIT else f"parent {old}\n"
            text = f"tree {_git_id('tree', b'')}\n{parent}author {person}\ncommitter {person}\n\n{value}\n"
            new, pack = _git_id("commit", text.encode()), _pack(text.encode())
            self._messages[new] = value
        command = f"{old} {new} refs/heads/{name}\0 report-status"
        body = f"{len(command) + 4:04x}{command}0000".encode() + pack
        headers = {"Content-Type": "application/x-git-receive-pack-request"}
        response = send("POST", f"/{OWNER}/app.git/git-receive-pack", body, headers)
        assert f"ok refs/heads/{name}" in response.text, response.text
