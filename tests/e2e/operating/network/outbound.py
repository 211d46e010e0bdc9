"""A node that makes each kind of outbound call, and the servers that receive them."""

import base64
import json
import secrets
import ssl
import time
from collections.abc import Mapping
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs

import httpx
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from approvals.webhooks.receiver import Receiver
from harness import Cluster, ConsoleClient, Node
from harness.gateway import MockUpstream, Received, Reply
from operating.deploy.collector import Collector

from .forward_proxy import remote

CLIENT_ID = "console"


def _encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


class Provider(MockUpstream):
    """An OpenID provider whose code is the nonce. Only its UserInfo has the groups."""

    def __init__(self, tls: ssl.SSLContext, host: str) -> None:
        super().__init__(tls)
        self.issuer = remote(self.url, host)
        self.default = self._respond
        self._key = rsa.generate_private_key(65537, 2048)

    def _respond(self, request: Received) -> Reply:
        person = {"sub": "alice", "email": "alice@example.test", "email_verified": True}
        if request.path == "/token":
            [nonce] = parse_qs(request.body.decode())["code"]
            now = int(time.time())
            claims = {"iss": self.issuer, "aud": CLIENT_ID, "iat": now, "exp": now + 300, "nonce": nonce}
            token = self._sign(claims | person)
            return Reply(200, {"access_token": "access", "token_type": "Bearer", "id_token": token})
        modulus = _encode(self._key.public_key().public_numbers().n.to_bytes(256, "big"))
        documents = {
            "/.well-known/openid-configuration": {
                "issuer": self.issuer,
                "authorization_endpoint": f"{self.issuer}/authorize",
                "token_endpoint": f"{self.issuer}/token",
                "userinfo_endpoint": f"{self.issuer}/userinfo",
                "jwks_uri": f"{self.issuer}/keys",
                "response_types_supported": ["code"],
                "subject_types_supported": ["public"],
                "id_token_signing_alg_values_supported": ["RS256"],
            },
            "/keys": {"keys": [{"kty": "RSA", "kid": "1", "use": "sig", "e": "AQAB", "n": modulus}]},
            "/userinfo": person | {"groups": ["sre"]},
        }
        return Reply(200, documents[request.path])

    def _sign(self, claims: Mapping[str, Any]) -> str:
        parts = ".".join(
            _encode(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "1"}, claims)
        )
        return f"{parts}.{_encode(self._key.sign(parts.encode(), padding.PKCS1v15(), hashes.SHA256()))}"


class Destinations:
    """A webhook receiver, a provider and a collector, with one certificate and one host name."""

    def __init__(self, directory: Path, cleanup: ExitStack, tls: ssl.SSLContext, host: str) -> None:
        self.receiver = cleanup.enter_context(closing(Receiver("pager", directory))).start(tls)
        self.provider = cleanup.enter_context(closing(Provider(tls, host)))
        self.collector = cleanup.enter_context(closing(Collector(tls)))
        self.ports = (self.receiver.port, self.provider.port, self.collector.port)
        self._host = host

    def configure(self, node: Node, ca_file: Path | None) -> None:
        trust = {"ca_file": str(ca_file)} if ca_file else {}
        url = remote(self.receiver.url, self._host).replace("http:", "https:")
        groups = [{"group": "sre", "tenant": "default", "roles": ["auditor"]}]
        node.config["webhooks"] = [self.receiver.config(url=url, **trust)]
        node.config["oidc"] = {
            "issuer": self.provider.issuer,
            "client_id": CLIENT_ID,
            "groups": groups,
            **trust,
        }
        node.env |= exporter_env(remote(self.collector.url, self._host), ca_file)

    @property
    def were_called(self) -> bool:
        return bool(self.receiver.deliveries or self.provider.requests or self.collector.requests)


def exporter_env(url: str, ca_file: Path | None = None) -> dict[str, str]:
    trust = {"OTEL_EXPORTER_OTLP_CERTIFICATE": str(ca_file)} if ca_file else {}
    return {"OTEL_EXPORTER_OTLP_ENDPOINT": url, "OTEL_BSP_SCHEDULE_DELAY": "50", **trust}


def new_trace() -> tuple[str, dict[str, str]]:
    """Return a trace ID, and the header that joins it."""
    trace = secrets.token_hex(16)
    return trace, {"traceparent": f"00-{trace}-00f067aa0ba902b7-01"}


def traced_read(cluster: Cluster) -> str:
    """Cause one span and return its trace ID."""
    trace, headers = new_trace()
    api = cluster.operator
    assert api.http.get(f"{api.urls[0]}/v1/cluster", headers=api.headers | headers).is_success
    return trace


def signs_in(node: Node) -> bool:
    """Go through single sign-on, and return whether it gave a session."""
    console = ConsoleClient(node.url)
    begun = console.send("GET", "/ui/auth/oidc")
    target = httpx.URL(begun.headers["location"])
    if target.path != "/authorize":
        return False
    query = httpx.QueryParams(code=target.params["nonce"], state=target.params["state"])
    ended = console.with_cookies(begun).send("GET", f"/ui/auth/callback?{query}")
    return console.with_cookies(ended).api("GET", "/v1/sessions/current").is_success
