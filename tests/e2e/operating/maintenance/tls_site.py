"""One TLS node, a tenant's profile and a TLS gateway, with certificates that a test can replace."""

import ssl
import uuid
from contextlib import ExitStack
from pathlib import Path

import httpx

from gateway.http_support import BODY, SECRET, TICKETS, result, tracker_config
from gateway.presets.exec_support import api_config
from harness import Api, Process, reserve_port, wait_until
from harness.gateway import MockUpstream
from operating.deploy.deployment import Deployment
from operating.network.certificates import Certificate

from .files import replace


class Identity:
    """The files in which a process expects a certificate and its key."""

    def __init__(self, stem: Path, certificate: Certificate) -> None:
        self.file, self.key_file = Path(f"{stem}.pem"), Path(f"{stem}-key.pem")
        self.install(certificate)

    def install(self, certificate: Certificate) -> None:
        self.certificate = certificate
        replace(self.key_file, certificate.key_file.read_text())
        replace(self.file, certificate.pem)


class TlsGateway:
    """Has the upstreams `tracker` and `api`. Changes to `env` and `config` apply at the next start."""

    process: Process

    def __init__(self, site: "TlsSite", upstream: MockUpstream) -> None:
        self._site = site
        self.port = reserve_port()
        self.url = f"https://127.0.0.1:{self.port}"
        self.identity = Identity(site.directory / "gateway", site.issue())
        self.env: dict[str, str] = {}
        top = f"""listen = "127.0.0.1:{self.port}"
            tls = {{ cert_file = "gateway.pem", key_file = "gateway-key.pem" }}"""
        self.config = tracker_config(upstream.url, top=top) + api_config(upstream.url)
        replace(site.directory / "secret", SECRET)

    @property
    def log(self) -> str:
        return self.process.stderr

    def start(self) -> "TlsGateway":
        site, file = self._site, self._site.directory / "gateway.toml"
        replace(file, self.config)
        command = [site.deployment.binaries.ringfence, "gateway", "--config", file]
        self.process = Process(command, site.directory / "gateway", site.env | self.env)
        site.cleanup.callback(self.process.kill)
        wait_until("the gateway listens", lambda: self.get("/healthz").is_success)
        return self

    def get(self, path: str) -> httpx.Response:
        assert self.process.running, f"the gateway exited: {self.log}"
        return self._site.deployment.http.get(self.url + path)

    def write(self) -> int | tuple[int, str]:
        """Create a ticket in a new run."""
        run = self._site.run()
        run.acquire("tickets/ops/**", "optimistic")
        return result(run.at(self.url).request("POST", TICKETS, BODY, str(uuid.uuid4())))


class TlsSite:
    """The API's certificate is separate from the peer certificate. Clients get `env`."""

    def __init__(self, deployment: Deployment, upstream: MockUpstream, cleanup: ExitStack) -> None:
        self.deployment, self.cleanup = deployment, cleanup
        self.directory = deployment.directory.parent
        self.profile = self.directory / "profile"
        self.env = {"RINGFENCE_DIR": str(self.profile)}
        self.ca = self.new_ca()
        self.node = deployment.nodes[0]
        self.identity = Identity(self.node.directory / "api", self.issue())
        self.node.env |= {
            "RINGFENCE_TLS_API_CERT_FILE": str(self.identity.file),
            "RINGFENCE_TLS_API_KEY_FILE": str(self.identity.key_file),
        }
        self.gateway = TlsGateway(self, upstream)
        replace(deployment.client / "ca.pem", self.ca.pem)
        # The test itself must reach a server whatever certificate it presents.
        deployment.tls.check_hostname = False
        deployment.tls.verify_mode = ssl.CERT_NONE

    def new_ca(self) -> Certificate:
        return Certificate(self.directory, is_ca=True, days=(-10, 3650))

    def issue(self, ca: Certificate | None = None, days: tuple[int, int] = (-1, 365)) -> Certificate:
        return Certificate(self.directory, ca or self.ca, days=days)

    def start(self) -> "TlsSite":
        """Start the node and write the profile."""
        self.deployment.start().create_tenant(self.profile)
        return self

    def restart_node(self) -> None:
        """Make every client open a new connection."""
        self.node.kill()
        self.node.start().wait_ready()

    def trust(self, *cas: Certificate) -> None:
        replace(self.profile / "ca.pem", "".join(ca.pem for ca in cas))

    def admit_clients_of(self, ca: Certificate) -> None:
        """Restart the node so that it requires a client certificate from this CA."""
        self.node.env |= {
            "RINGFENCE_TLS_CLIENT_CA_FILE": str(ca.file),
            "RINGFENCE_TLS_REQUIRE_CLIENT_CERT": "true",
        }
        own = self.issue(ca)
        self.deployment.tls.load_cert_chain(own.file, own.key_file)
        self.restart_node()

    def api(self, role: str) -> Api:
        return self.deployment.api(self.profile, role)

    def run(self) -> Api:
        return self.deployment.run(self.profile)


def presents(port: int, certificate: Certificate) -> bool:
    return ssl.get_server_certificate(("127.0.0.1", port), timeout=30) == certificate.pem
