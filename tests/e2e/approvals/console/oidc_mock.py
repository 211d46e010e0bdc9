"""A mock OpenID provider that sends whatever a test tells it to, and a node that uses it."""

import base64
import hashlib
import hmac
import json
import secrets
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlencode, urlsplit

from cryptography.hazmat.primitives.asymmetric import ec, rsa
from jwt.algorithms import get_default_algorithms

from harness import Binaries, Cluster, wait_until

from .oidc_provider import Visitor

CLIENT = "ringfence"
CLIENT_SECRET = "the-secret-of-the-client-at-the-mock"
FAILURE = "an OIDC sign-in failed"

Claims = Mapping[str, Any]


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def present(claims: Claims) -> dict[str, Any]:
    return {name: value for name, value in claims.items() if value is not None}


def token(header: Claims, claims: Claims, sign: Callable[[bytes], bytes]) -> str:
    """Build a JWT by hand, because libraries refuse to make the invalid ones."""
    signed = ".".join(encode(json.dumps(part).encode()) for part in (present(header), claims))
    return f"{signed}.{encode(sign(signed.encode()))}"


def hs256(secret: bytes, kid: str | None = None) -> Callable[[Claims], str]:
    header = {"alg": "HS256", "kid": kid}
    return lambda claims: token(header, claims, lambda data: hmac.digest(secret, data, "sha256"))


class Key:
    """A signing key for RS256 or ES256."""

    def __init__(self, kid: str, alg: str = "RS256") -> None:
        self.kid, self.alg = kid, alg
        self.private: Any = (
            ec.generate_private_key(ec.SECP256R1())
            if alg == "ES256"
            else rsa.generate_private_key(65537, 2048)
        )

    def jwk(self, **changes: Any) -> dict[str, Any]:
        """Return the public key. A member of None is left out."""
        public = get_default_algorithms()[self.alg].to_jwk(self.private.public_key(), as_dict=True)
        return present({**public, "key_ops": None, "kid": self.kid, "alg": self.alg, "use": "sig", **changes})

    def signer(self, **changes: Any) -> Callable[[Claims], str]:
        """Return a function that signs claims, with these changes to the header."""
        header = {"alg": self.alg, "kid": self.kid, "typ": "JWT", **changes}
        algorithm = get_default_algorithms()[header["alg"]]
        return lambda claims: token(header, claims, lambda data: algorithm.sign(data, self.private))


KEY = Key("current")


@dataclass
class Script:
    """The provider's responses during one sign-in. A claim of None is left out."""

    id_token: Claims = field(default_factory=dict)
    userinfo: Claims = field(default_factory=dict)
    token_response: Claims = field(default_factory=dict)
    sign: Callable[[Claims], str] = field(default_factory=KEY.signer)
    keys: list[Claims] = field(default_factory=lambda: [KEY.jwk()])
    algorithms: list[str] = field(default_factory=lambda: ["RS256"])
    # Parameters that the redirect has instead of a code.
    error: Claims | None = None


class MockProvider:
    """Signs everyone in at once. `request` has the parameters of the last authorization request."""

    def __init__(self, path: str = "") -> None:
        self.script = Script()
        self.request: dict[str, str] = {}
        self._access_token = secrets.token_hex(8)
        provider = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                url = urlsplit(self.path)
                if url.path == "/authorize":
                    self.reply(303, {}, Location=provider.authorize(dict(parse_qsl(url.query))))
                else:
                    self.reply(*provider.read(url.path, self.headers.get("Authorization")))

            def do_POST(self) -> None:
                form = self.rfile.read(int(self.headers["Content-Length"])).decode()
                self.reply(*provider.redeem(dict(parse_qsl(form))))

            def reply(self, status: int, body: Claims, **headers: str) -> None:
                content = json.dumps(body).encode()
                self.send_response(status)
                for name, value in {"Content-Type": "application/json", **headers}.items():
                    self.send_header(name, value)
                self.send_header("Content-Length", str(len(content)))
                self.end_headers()
                self.wfile.write(content)

            def log_message(self, *_: Any) -> None:
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.origin = f"http://127.0.0.1:{self._server.server_port}"
        self.issuer = self.origin + path
        threading.Thread(target=self._server.serve_forever, args=(0.02,), daemon=True).start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()

    def authorize(self, request: dict[str, str]) -> str:
        self.request = request
        result = self.script.error or {"code": "the-code"}
        return f"{request['redirect_uri']}?{urlencode({**result, 'state': request['state']})}"

    def read(self, path: str, authorization: str | None) -> tuple[int, Claims]:
        if self.origin + path == self.issuer.rstrip("/") + "/.well-known/openid-configuration":
            return 200, {
                "issuer": self.issuer,
                "authorization_endpoint": f"{self.origin}/authorize",
                "token_endpoint": f"{self.origin}/token",
                "userinfo_endpoint": f"{self.origin}/userinfo",
                "jwks_uri": f"{self.origin}/keys",
                "response_types_supported": ["code"],
                "subject_types_supported": ["public"],
                "id_token_signing_alg_values_supported": self.script.algorithms,
            }
        if path == "/keys":
            return 200, {"keys": self.script.keys}
        if path == "/userinfo" and authorization == f"Bearer {self._access_token}":
            return 200, present({"sub": "person", **self.script.userinfo})
        return 404, {}

    def redeem(self, form: dict[str, str]) -> tuple[int, Claims]:
        challenge = encode(hashlib.sha256(form["code_verifier"].encode()).digest())
        if (challenge, form["redirect_uri"]) != (
            self.request["code_challenge"],
            self.request["redirect_uri"],
        ):
            return 400, {"error": "invalid_grant"}
        now = int(time.time())
        claims = {"iss": self.issuer, "sub": "person", "aud": self.request["client_id"], "iat": now}
        claims |= {"exp": now + 300, "nonce": self.request["nonce"], **self.script.id_token}
        id_token = self.script.sign(present(claims))
        response = {"access_token": self._access_token, "token_type": "Bearer", "id_token": id_token}
        return 200, present({**response, **self.script.token_response})


@dataclass(frozen=True)
class Outcome:
    """The principals of the new session, or else the error code and the line that the node logged."""

    principals: list[str]
    error: str | None = None
    log: str = ""


class Site:
    """One node with these `[oidc]` settings, and its provider. A setting of None is left out."""

    def __init__(self, directory: Path, binaries: Binaries, issuer_path: str = "", **settings: Any) -> None:
        self.cluster = Cluster(directory, binaries, 1)
        self.provider = MockProvider(issuer_path)
        [self.node] = self.cluster.nodes
        (directory / "oidc.secret").touch(0o600)
        (directory / "oidc.secret").write_text(CLIENT_SECRET)
        defaults = {"client_id": CLIENT, "client_secret_file": "oidc.secret"}
        self.node.config["oidc"] = present({**defaults, **settings, "issuer": self.provider.issuer})

    def start(self) -> "Site":
        self.cluster.start()
        return self

    def close(self) -> None:
        self.cluster.close()
        self.provider.close()

    def sign_in(self, id_token: Claims | None = None, **script: Any) -> Outcome:
        """Go through the flow with a new cookie jar. The options are those of `Script`."""
        self.provider.script = Script(id_token or {}, **script)
        start = len(self.node.process.stderr)
        with closing(Visitor(self.node.url)) as visitor:
            error, session = visitor.sign_in("person").params.get("error"), visitor.session
        assert (error is None) == (session is not None), (error, session)
        if session:
            return Outcome(sorted(session["principals"]))

        def logged() -> list[str]:
            return [line for line in self.node.process.stderr[start:].splitlines() if FAILURE in line]

        return Outcome([], error, wait_until("the failure is logged", logged, 10)[0])


def entry(role: str, **selector: str) -> dict[str, Any]:
    """Return an `[[oidc.groups]]` entry of the tenant `default`."""
    return {**selector, "tenant": "default", "roles": [role]}
