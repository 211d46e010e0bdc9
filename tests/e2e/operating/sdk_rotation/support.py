"""A node that requires client certificates, a profile for it, and the processes that use the profile."""

import json
import select
import ssl
import subprocess
import sys
from pathlib import Path
from typing import Any

import httpx

from harness import REPOSITORY, Api, Cluster
from harness.process import environment
from operating.network.certificates import Certificate

PROGRAMS = {
    "python": [sys.executable, str(Path(__file__).with_name("holder.py"))],
    "typescript": ["node", str(REPOSITORY / "sdk/typescript/test/support/holder.js")],
}


class Site:
    def __init__(self, cluster: Cluster, directory: Path) -> None:
        self.cluster, self.directory, self.node = cluster, directory, cluster.nodes[0]
        self.url = self.node.url.replace("http", "https")
        self.ca_file, self.cert_file, self.key_file, self.token_file = (
            directory / name for name in ("ca.pem", "client.pem", "client.key", "orchestrator.token")
        )
        (directory / "profile.json").write_text(json.dumps({"format": 1, "urls": [self.url]}))
        self.ca = self.new_ca()
        self.ca_file.write_text(self.ca.pem)
        self.issue(self.ca)
        self.serve(self.ca, self.ca)
        self.token = self.new_token()

    def new_ca(self, **options: Any) -> Certificate:
        return Certificate(self.directory, is_ca=True, **options)

    def issue(self, ca: Certificate, **options: Any) -> None:
        """Replace the client certificate."""
        certificate = Certificate(self.directory, ca, **options)
        self.cert_file.write_text(certificate.pem)
        self.key_file.write_bytes(certificate.key_file.read_bytes())

    def serve(self, ca: Certificate, *client_cas: Certificate) -> None:
        """Restart the node with a certificate from `ca`, which also ends every connection."""
        own, client = (Certificate(self.directory, issuer) for issuer in (ca, client_cas[0]))
        self.node.kill()
        trusted = self.directory / "client-cas.pem"
        trusted.write_text("".join(each.pem for each in client_cas))
        files = {"api_cert_file": own.file, "api_key_file": own.key_file, "client_ca_file": trusted}
        self.node.config |= {f"tls.{name}": str(file) for name, file in files.items()}
        self.node.config["tls.require_client_cert"] = True
        self.node.start("--bootstrap")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(ca.file)
        context.load_cert_chain(client.file, client.key_file)
        http = httpx.Client(verify=context, trust_env=False, limits=httpx.Limits(max_keepalive_connections=0))
        self.operator = Api([self.url], self.cluster.operator_token, http)
        self.operator.call("GET", "/v1/cluster")

    def new_token(self) -> Any:
        token = self.operator.call(
            "POST", "/v1/tokens", {"name": "agent", "role": "orchestrator", "tenant": "default"}
        )
        self.token_file.write_text(token["secret"])
        return token

    def delete_token(self, token: Any) -> None:
        self.operator.call("DELETE", f"/v1/tokens/{token['id']}")


class Holder:
    def __init__(self, language: str, site: Site, stderr: int | None = None) -> None:
        files = {"DIR": site.directory, "CLIENT_CERT_FILE": site.cert_file, "CLIENT_KEY_FILE": site.key_file}
        env = environment({f"RINGFENCE_{name}": str(file) for name, file in files.items()})
        env.pop("PYTHONUNBUFFERED", None)
        self.log, pipe = site.directory / f"{language}.log", subprocess.PIPE
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                PROGRAMS[language], env=env, stdin=pipe, stdout=pipe, stderr=stderr or log, text=True
            )

    def send(self, command: str) -> None:
        print(command, file=self.process.stdin, flush=True)

    def receive(self) -> str:
        assert self.process.stdout
        assert select.select([self.process.stdout], [], [], 90)[0], f"{self.log.stem} hangs"
        return (
            str(self.process.stdout.readline().strip()) or f"{self.log.stem} exited: {self.log.read_text()}"
        )

    def finish(self) -> int:
        self.process.communicate(timeout=60)
        return self.process.returncode

    def close(self) -> None:
        with self.process:
            self.process.kill()


def execute(holders: list[Holder], command: str) -> list[str]:
    for holder in holders:
        holder.send(command)
    return [holder.receive() for holder in holders]


def succeed(holders: list[Holder], command: str = "work") -> None:
    results = execute(holders, command)
    assert set(results) == {"ok"}, results
