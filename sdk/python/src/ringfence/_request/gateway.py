"""Decides which origins may receive a run's credential.

Without a configured URL, a run's gateways are the origins that respond to a probe's challenge with a proof
that the cluster accepts. A probe has no credential and no body. It goes through the caller's HTTP client,
which has the TLS and proxy settings.
"""

import re
import secrets
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

import httpx

from .._common.dual import block
from .._lease.run import RunState
from .._transport.config import variable
from .._transport.session import Call
from ..errors import ConfigurationError

CHALLENGE = "Ringfence-Challenge"
WITHHELD = ("Authorization", "Content-Length", "Content-Type", "Transfer-Encoding")
ADVICE = "pass the gateway's `url` to GatewayAuth or set RINGFENCE_GATEWAY_URL, and use it for no other host"


def origin_of(url: object) -> str:
    try:
        parsed = httpx.URL(str(url))
    except httpx.InvalidURL:
        parsed = httpx.URL()
    if parsed.scheme not in ("http", "https") or not parsed.host:
        raise ConfigurationError("invalid gateway URL; expected http(s)://HOST:PORT")
    return f"{parsed.scheme}://{parsed.copy_with(scheme=parsed.scheme).netloc.decode()}"


class Gateway:
    def __init__(self, run: RunState, url: str | Sequence[str] | None, wait_s: float) -> None:
        self._run, self._wait_s = run, wait_s
        url = variable("GATEWAY_URL") if url is None else url
        urls = [url] if isinstance(url, str) else url
        self._configured = [origin_of(each) for each in urls or ()]
        if url is not None and not self._configured:
            raise ConfigurationError("url is empty; pass the gateway's URL, or None to use the environment")

    def is_known(self, url: object) -> bool:
        """Return whether `url` is at the gateway, or `False` if only a probe can tell. Otherwise, raise."""
        origin = origin_of(url)
        if self._configured and origin not in self._configured:
            raise ConfigurationError(f"{origin} is not the gateway {', '.join(self._configured)}; {ADVICE}")
        return origin in (self._configured or self._run.gateways)

    def probes(self, request: Any) -> Iterator[Any]:
        """Yield httpx requests, whose responses go to `examine`, until the origin is known."""
        headers = [each for each in request.headers.raw if each[0].decode().title() not in WITHHELD]
        extensions = {name: value for name, value in request.extensions.items() if name != "target"}
        # The first succeeds, which suits clients that raise on errors. A proxy may pass only the second.
        for method, url in (("GET", request.url.join("/metrics")), ("HEAD", request.url)):
            if not self.is_known(request.url):
                challenge = (CHALLENGE, secrets.token_hex(16))
                yield type(request)(method, url, headers=[*headers, challenge], extensions=extensions)
        self.require(request.url)

    async def examine(self, probe: Any, response: Any, blocking: bool = True) -> None:
        proof = response.headers.get("Ringfence-Proof", "")
        # A response after a redirect says nothing about the origin of the probe.
        if not re.fullmatch("[0-9a-f]{32}", proof) or response.request is not probe:
            return

        body = {"challenge": probe.headers[CHALLENGE], "proof": proof}
        call = Call("POST", "/v1/gateways/verify", body, read_only=True)
        verdict = await replace(self._run.session, blocking=blocking).send(call, self._wait_s)
        if verdict.body["verified"]:
            self._run.gateways.add(origin_of(probe.url))

    def require(self, url: object) -> None:
        if not self.is_known(url):
            known = ", ".join(sorted(self._run.gateways))
            problem = (
                f"is not the gateway {known} or a replica" if known else "is not a gateway of this tenant"
            )
            raise ConfigurationError(f"{origin_of(url)} {problem}; {ADVICE}")


class PreparedProbe:
    """Turns a prepared request into a probe and back, because requests lets `auth=` send only from a hook."""

    def __init__(self, gateway: Gateway, request: Any) -> None:
        self._gateway, self._method, self._body = gateway, request.method, request.body
        self._headers = {name: request.headers.pop(name) for name in WITHHELD if name in request.headers}
        request.method, request.body, request.headers[CHALLENGE] = "HEAD", None, secrets.token_hex(16)

    def restore(self, response: Any) -> bool:
        """Return whether the response was to the probe. Raises if it is not the gateway's."""
        request = response.request
        if CHALLENGE not in request.headers:
            return False
        with response:
            block(self._gateway.examine(request, response))
        self._gateway.require(request.url)
        del request.headers[CHALLENGE]
        # The caller may have changed the request after preparing it.
        request.method, request.body = self._method, self._body if request.body is None else request.body
        request.headers.update({**self._headers, **request.headers})
        return True
