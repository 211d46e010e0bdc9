"""`ringfence doctor` against a node whose cached health predates a repair."""

import json
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import requests

CACHE_SECONDS = 1


@pytest.mark.matrix
def test_a_cached_failure_is_not_reported(make_cluster, binaries):
    cluster = make_cluster(1)
    headers = cluster.operator.headers
    cached_at = []

    class StaleNode(BaseHTTPRequestHandler):
        def do_GET(self):
            response = requests.get(cluster.urls[0] + self.path, headers=headers, timeout=10)
            body = response.content
            if self.path == "/v1/cluster/health":
                cached_at.append(time.monotonic())
                if cached_at[-1] - cached_at[0] <= CACHE_SECONDS:
                    body = json.dumps(response.json() | {"quorum": False}).encode()
            self.send_response(response.status_code)
            for name, value in response.headers.items():
                if name.lower() not in ("content-length", "content-encoding", "transfer-encoding"):
                    self.send_header(name, value)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    with ThreadingHTTPServer(("127.0.0.1", 0), StaleNode) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        env = {
            "RINGFENCE_URL": f"http://127.0.0.1:{server.server_port}",
            "RINGFENCE_TOKEN": headers["Authorization"].removeprefix("Bearer "),
        }
        result = subprocess.run(
            [binaries.ringfence, "doctor"],
            env=env,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        server.shutdown()
    assert "OK    quorum" in result.stdout, result.stdout + result.stderr
