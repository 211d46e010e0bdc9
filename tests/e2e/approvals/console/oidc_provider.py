"""A real OpenID provider on loopback, and a client that follows its redirects step by step."""

import json
import secrets
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import httpx

from harness import REPOSITORY, Process, reserve_port, wait_until
from harness.api import HTTP
from harness.console import CSRF_HEADER

SCRIPT = REPOSITORY / "crates/console/tools/oidc-provider.js"
CALLBACK = "/ui/auth/callback"
# Shared, because loading the CA certificates takes longer than a sign-in.
TLS = httpx.create_ssl_context(trust_env=False)


class Provider:
    """`oidc-provider` with PKCE required. `accounts` maps a login to its `id_token` and `userinfo` claims."""

    def __init__(self, directory: Path, accounts: Mapping[str, Any]) -> None:
        self.port = reserve_port()
        self.issuer = f"http://localhost:{self.port}"
        self.secret = secrets.token_urlsafe() + "+/ :%"
        self.secret_file = directory / "oidc.secret"
        self.secret_file.touch(0o600)
        self.secret_file.write_text(self.secret + "\n")
        self._accounts = accounts
        self._output = directory / "provider"
        self._process: Process | None = None

    def start(self, consoles: Sequence[str]) -> "Provider":
        """Start with a new signing key and the clients `confidential` and `public`."""
        redirects = {"redirect_uris": [url + CALLBACK for url in consoles]}
        clients = [
            {"client_id": "confidential", "client_secret": self.secret, **redirects},
            {"client_id": "public", "token_endpoint_auth_method": "none", **redirects},
        ]
        settings = {"port": self.port, "clients": clients, "accounts": self._accounts}
        process = self._process = Process(["node", SCRIPT, json.dumps(settings)], self._output)
        discovery = f"{self.issuer}/.well-known/openid-configuration"
        wait_until("the provider listens", lambda: not process.running or HTTP.get(discovery).is_success)
        assert process.running, process.stderr
        return self

    def close(self) -> None:
        if self._process:
            self._process.kill()


class Visitor:
    """A cookie jar that, unlike a browser, can stop before the callback."""

    def __init__(self, console: str) -> None:
        self.console = console
        self.http = httpx.Client(verify=TLS, trust_env=False, timeout=30)

    def close(self) -> None:
        self.http.close()

    def authorize(self, login: str, **parameters: str) -> httpx.URL:
        """Log in at the provider and return the callback URL, without visiting it."""
        url = httpx.URL(f"{self.console}/ui/auth/oidc", params=parameters)
        while not url.path.endswith(CALLBACK):
            is_login = url.path.startswith("/interaction/")
            response = self.http.get(url.copy_add_param("login", login) if is_login else url)
            assert response.has_redirect_location, f"{url}: {response.status_code} {response.text}"
            url = url.join(response.headers["location"])
        return url

    def visit(self, url: httpx.URL | str) -> httpx.URL:
        """Return the target of a redirect."""
        response = self.http.get(url)
        assert response.status_code == httpx.codes.SEE_OTHER, response.text
        return response.url.join(response.headers["location"])

    def sign_in(self, login: str, **parameters: str) -> httpx.URL:
        return self.visit(self.authorize(login, **parameters))

    def get(self, path: str) -> httpx.Response:
        return self.http.get(f"{self.console}/ui/api{path}", headers=CSRF_HEADER)

    @property
    def session(self) -> Any:
        """The current session, or None."""
        response = self.get("/v1/sessions/current")
        return None if response.status_code == httpx.codes.UNAUTHORIZED else response.json()
