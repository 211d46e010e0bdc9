"""The servers of the gateway benchmarks: nginx as a near and a distant upstream, a cluster and a gateway."""

import ssl
import subprocess
import sys
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from guard.sql.proxies import nginx
from harness import REPOSITORY, Api, Binaries, Cluster, Node, wait_until
from harness.gateway import Gateway
from harness.process import Process

CLIENTS = 64
ROUND_TRIP_MS = 20
MODES = ("explicit", "transparent")
LEASE_TTL_MS = 3_600_000
# By default, nginx closes a connection after 1,000 requests.
KEEP_ALIVE = "keepalive_requests 1000000000;"
UPSTREAM = """
[upstreams.%(name)s]
mode = "%(mode)s"
url = "%(url)s/api"
%(ca)s
auth = { type = "bearer", secret_file = "secret" }
routes = [
    { method = "POST", path = "/items/{item}", resource = "%(name)s/{item}", action = "write" },
    { method = "GET", path = "/items/{item}", resource = "%(name)s/{item}" },
    { method = "GET", path = "/large", resource = "files/large" },
]
"""


def start_relay(url: str, directory: Path, cleanup: ExitStack) -> str:
    """Return a URL at which a loopback HTTPS server is ROUND_TRIP_MS away."""
    port = urlsplit(url).port
    arguments = [sys.executable, "-m", "bench.distant", port, ROUND_TRIP_MS]
    relay = Process(arguments, directory / f"relay-{port}", cwd=REPOSITORY)
    cleanup.callback(relay.kill)
    return f"https://127.0.0.1:{wait_until('the relay listens', lambda: relay.stdout.strip())}"


@dataclass(frozen=True)
class Upstreams:
    near: str
    # nginx as a plain proxy in front of `near`.
    proxy: str
    distant: str
    ca_file: Path

    @classmethod
    def start(cls, directory: Path, cleanup: ExitStack) -> "Upstreams":
        """The path `/api/large` serves the file `large` in the directory."""
        certificate, key = directory / "upstream.crt", directory / "upstream.key"
        command = """openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=upstream
            -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE"""
        subprocess.run(
            [*command.split(), "-out", certificate, "-keyout", key], check=True, capture_output=True
        )
        routes = f"""{KEEP_ALIVE}
            location /api/items/ {{ default_type application/json; return 200 '{{"id":1}}'; }}
            location = /api/large {{ sendfile on; alias "{directory / "large"}"; }}"""
        near = cleanup.enter_context(nginx(routes))
        # Connection reuse needs an `upstream` block, so this closes the `server` block and opens one.
        forward = f"""{KEEP_ALIVE}
            location / {{ proxy_pass http://pool; proxy_http_version 1.1; proxy_set_header Connection ""; }}
            }} upstream pool {{ server {urlsplit(near).netloc}; keepalive {CLIENTS}; {KEEP_ALIVE}"""
        tls = f'ssl_protocols TLSv1.3; ssl_certificate "{certificate}"; ssl_certificate_key "{key}";'
        url = cleanup.enter_context(nginx(tls + routes, tls=True))
        distant = start_relay(url, directory, cleanup)
        return cls(near, cleanup.enter_context(nginx(forward)), distant, certificate)

    def tls(self) -> ssl.SSLContext:
        return ssl.create_default_context(cafile=self.ca_file)

    def config(self) -> str:
        """Return the upstreams `MODE` and `distant-MODE` for each mode."""
        places = [("", self.near, ""), ("distant-", self.distant, f'ca_file = "{self.ca_file}"')]
        return "".join(
            UPSTREAM % {"name": prefix + mode, "mode": mode, "url": url, "ca": ca}
            for prefix, url, ca in places
            for mode in MODES
        )


@dataclass(frozen=True)
class Site:
    """One build. Each run holds a lease on its item in explicit mode, and none in transparent mode."""

    cluster: Cluster
    leader: Node
    gateway: Gateway
    runs: list[Api]

    @classmethod
    def start(
        cls, directory: Path, binaries: Binaries, config: str, cleanup: ExitStack, nodes: int = 3
    ) -> "Site":
        cluster = cleanup.enter_context(closing(Cluster(directory / "cluster", binaries, nodes))).start()
        leader = cluster.leader()
        gateway = Gateway(directory / "gateway", cluster, config, {"secret": "s3cr3t" * 6})
        # Like the lease cycles, the gateway uses the leader, so neither pays for forwarding.
        gateway.env["RINGFENCE_URL"] = leader.url
        cleanup.callback(gateway.kill)
        runs = [cluster.run() for _ in range(CLIENTS)]
        for number, run in enumerate(runs):
            scopes = [f"{name}/{number}" for name in ("explicit", "distant-explicit")]
            write_set = [{"scope": scope, "mode": "exclusive"} for scope in scopes]
            run.call("POST", "/v1/leases", {"write_set": write_set, "ttl_ms": LEASE_TTL_MS})
        return cls(cluster, leader, gateway.start(), runs)
