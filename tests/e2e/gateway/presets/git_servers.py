"""Two git servers on loopback that require a password: `git http-backend` and Gitea."""

import base64
import os
import shutil
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import httpx

GIT = shutil.which("git") or "git"
HOST = "git.example.test"
# With fixed names and dates, both sides make the same commits.
ENV = {
    "GIT_CONFIG_NOSYSTEM": "1",
    "GIT_TERMINAL_PROMPT": "0",
    **{
        f"GIT_{role}_{name}": value
        for role in ("AUTHOR", "COMMITTER")
        for name, value in {
            "NAME": "agent",
            "EMAIL": "agent@example.test",
            "DATE": "1700000000 +0000",
        }.items()
    },
}
OWNER = "acme"


def basic(password: str) -> str:
    return "Basic " + base64.b64encode(f"{OWNER}:{password}".encode()).decode()


class Gitea:
    """`api` has direct access, and `password` is a token for the repositories of OWNER."""

    def __init__(self, api: httpx.Client, password: str) -> None:
        self.api, self.password, self.url = api, password, str(api.base_url).rstrip("/")

    def create(self, name: str) -> None:
        self.api.post("/api/v1/user/repos", json={"name": name, "private": True}).raise_for_status()

    def protect_main(self, name: str) -> str:
        """Make a hook reject pushes to `main`, and return its message."""
        path = f"/api/v1/repos/{OWNER}/{name}/branch_protections"
        self.api.post(path, json={"rule_name": "main"}).raise_for_status()
        return "Not allowed to push to protected branch main"


class HttpBackend(ThreadingHTTPServer):
    """A CGI server. `requests` has the path and headers of each authenticated request."""

    password = "canary-Gt7QxZp9kLm4Vw2RtBackendPassword"

    def __init__(self, root: Path) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.root, self.url = root, f"http://127.0.0.1:{self.server_port}"
        self.requests: list[tuple[str, httpx.Headers]] = []
        self.env = {"HOME": str(root), "PATH": os.defpath, "GIT_CONFIG_NOSYSTEM": "1"}
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def close(self) -> None:
        self.shutdown()
        self.server_close()

    def create(self, name: str) -> None:
        path = self.root / OWNER / f"{name}.git"
        subprocess.run([GIT, "init", "-q", "--bare", "-b", "main", path], env=self.env, check=True)

    def protect_main(self, name: str) -> str:
        """Make a hook reject pushes to `main`, and return its message."""
        hook, message = self.root / OWNER / f"{name}.git/hooks/update", "main is protected"
        hook.parent.mkdir(exist_ok=True)
        hook.write_text(f'#!/bin/sh\n[ "$1" != refs/heads/main ] || {{ echo {message}; exit 1; }}\n')
        hook.chmod(0o755)
        return message


class _Handler(BaseHTTPRequestHandler):
    server: HttpBackend
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_: object) -> None:
        pass

    def read_body(self) -> bytes:
        if self.headers["Transfer-Encoding"] != "chunked":
            return self.rfile.read(int(self.headers.get("Content-Length", 0)))
        chunks = []
        while size := int(self.rfile.readline(), 16):
            chunks.append(self.rfile.read(size))
            self.rfile.readline()
        self.rfile.readline()
        return b"".join(chunks)

    def reply(self, status: int, headers: dict[str, str], body: bytes = b"") -> None:
        self.send_response(status)
        for name, value in {**headers, "Content-Length": str(len(body))}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def respond(self) -> None:
        body, server = self.read_body(), self.server
        if self.headers["Authorization"] != basic(server.password):
            self.reply(401, {"WWW-Authenticate": 'Basic realm="git"'})
            return
        path, _, query = self.path.partition("?")
        server.requests.append((path, httpx.Headers(self.headers.items())))
        env = server.env | {
            "GIT_PROJECT_ROOT": str(server.root),
            "GIT_HTTP_EXPORT_ALL": "1",
            "GIT_PROTOCOL": self.headers.get("Git-Protocol", ""),
            "REMOTE_USER": OWNER,
            "REQUEST_METHOD": self.command,
            "PATH_INFO": path,
            "QUERY_STRING": query,
            "CONTENT_TYPE": self.headers.get("Content-Type", ""),
            "CONTENT_LENGTH": str(len(body)),
            "HTTP_CONTENT_ENCODING": self.headers.get("Content-Encoding", ""),
        }
        backend = subprocess.run([GIT, "http-backend"], input=body, env=env, stdout=subprocess.PIPE)
        head, _, content = backend.stdout.partition(b"\r\n\r\n")
        headers = dict(line.split(": ", 1) for line in head.decode().splitlines())
        self.reply(int(headers.pop("Status", "200")[:3]), headers, content)

    do_GET = do_POST = respond
