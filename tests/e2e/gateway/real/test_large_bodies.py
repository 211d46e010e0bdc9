"""Bodies that are larger than the gateway's memory, or than its spool disk."""

import hashlib
import random
import re
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from approvals.rules.tenant import Run
from harness import wait_until
from harness.api import HTTP

from .support import program, result, run_client

pytestmark = pytest.mark.matrix

MIB, GIB = 1 << 20, 1 << 30


def config(url, spool_dir):
    return f"""
        spool_dir = "{spool_dir}"

        [upstreams.store]
        mode = "transparent"
        url = "{url}"
        auth = {{ type = "bearer", secret_file = "secret" }}
        # This limit includes the time to receive the response to a write.
        timeout_ms = 600000
        settle_ms = 1000
        routes = [
          {{ method = "GET", path = "/{{name}}", resource = "store/{{name}}" }},
          {{ method = "PUT", path = "/{{name}}", resource = "store/{{name}}", action = "put" }},
          {{ method = "POST", path = "/{{name}}", resource = "store/{{name}}", action = "export" }},
        ]
    """


# With a secret, the gateway also searches each response for it.
FILES = {"secret": "the-secret-of-the-store"}


def noise(digest):
    """Yield 1 GiB of random bytes, and add them to a hash."""
    source = random.Random()
    for _ in range(GIB // MIB):
        chunk = source.randbytes(MIB)
        digest.update(chunk)
        yield chunk


class Hasher(BaseHTTPRequestHandler):
    """Keeps only the hash of each large body that it receives or sends."""

    protocol_version = "HTTP/1.1"

    def do_PUT(self):
        digest, left = hashlib.sha256(), int(self.headers["Content-Length"])
        while chunk := self.rfile.read(min(left, MIB)):
            digest.update(chunk)
            left -= len(chunk)
        self.server.digests.append(digest)
        self.start_response(0)

    def do_GET(self):
        self.server.digests.append(digest := hashlib.sha256())
        self.start_response(GIB)
        self.wfile.writelines(noise(digest))

    do_POST = do_GET

    def start_response(self, length):
        self.send_response_only(200)
        self.send_header("Content-Length", str(length))
        self.end_headers()


@pytest.fixture
def hasher():
    with ThreadingHTTPServer(("127.0.0.1", 0), Hasher) as server:
        server.digests = []
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


def memory_mib(process):
    """Return the peak resident size, and the current one's heap and mapped program."""
    status = Path(f"/proc/{process.pid}/status").read_text()
    sizes = re.findall(r"(VmHWM|RssAnon|RssFile):\s*(\d+) kB", status)
    return {name: round(int(size) / 1024, 1) for name, size in sizes}


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_gibibyte_in_each_direction_needs_under_100_mib(hasher, make_gateway, tenant, tmp_path):
    gateway = make_gateway(config(f"http://127.0.0.1:{hasher.server_port}", tmp_path), FILES)
    url, headers = f"{gateway.url}/store/large", Run(tenant).api.headers
    print(f"idle: {memory_mib(gateway.process)}")
    # The response to a read is streamed, and the response to a write is spooled.
    for count, method in enumerate(("PUT", "GET", "POST"), 1):
        digest, started = hashlib.sha256(), time.monotonic()
        body = noise(digest) if method == "PUT" else None
        with HTTP.stream(method, url, headers=headers, content=body, timeout=600) as response:
            assert response.status_code == 200, response.read()
            for chunk in response.iter_raw():
                digest.update(chunk)
        print(f"{method}: {time.monotonic() - started:.0f} s, {memory_mib(gateway.process)}")
        assert (len(hasher.digests), hasher.digests[-1].digest()) == (count, digest.digest())
    assert memory_mib(gateway.process)["VmHWM"] < 100


@pytest.fixture
def small_disk(tmp_path, spawn):
    """A file system of 4 MiB in a private mount namespace, which disappears with its process."""
    (directory := tmp_path / "disk").mkdir()
    mount = ["unshare", "--mount", "sh", "-c", 'mount -t tmpfs -o size=4m tmpfs "$0" && exec "$@"', directory]
    probe = subprocess.run([*mount, "true"], capture_output=True, text=True, check=False)
    if probe.returncode != 0:
        pytest.skip(f"mounting a tmpfs needs root: {probe.stderr.strip()}")
    owner = spawn(*mount, "sh", "-c", "echo mounted && exec sleep infinity")
    wait_until("the disk is mounted", lambda: owner.stdout)
    return Path(f"/proc/{owner.pid}/root{directory}")


def test_full_spool_disk_is_reported_and_nothing_is_sent(
    small_disk, upstream, make_gateway, tenant, tmp_path
):
    gateway, run = make_gateway(config(upstream.url, small_disk), FILES), Run(tenant).api
    (tmp_path / "large").write_bytes(bytes(16 * MIB))
    options = ["--disable", "--silent", "--fail-with-body", "--oauth2-bearer", run.token, "-T", "large"]
    rejected = run_client(tmp_path, program("curl", "curl"), *options, f"{gateway.url}/store/")
    print(rejected.stdout)
    assert rejected.returncode == 22
    assert all(part in rejected.stdout for part in ("storage_full", "`spool_dir`", "No space left on device"))

    def put(size):
        return result(gateway.request(run, "PUT", "/store/large", bytes(size), key=""))

    # This client reads the response only after it has sent the whole body.
    assert put(16 * MIB) == "storage_full"
    assert (upstream.requests, tenant.auditor.items("/v1/operations")) == ([], [])

    # The rejected bodies have left neither used space nor a blocked resource behind.
    assert put(3 * MIB) == 200
    assert [len(request.body) for request in upstream.requests] == [3 * MIB]
