"""Decides which origins may receive a run's credential."""

from collections.abc import Sequence
from pathlib import Path

import httpx

from .._transport.config import variable
from .._transport.directory import read_gateway_url
from ..errors import ConfigurationError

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
    """Only the configuration can name the gateway, because any server can forward a proof from it."""

    def __init__(self, url: str | Sequence[str] | None, profile: Path | None) -> None:
        if url is None:
            url = variable("GATEWAY_URL") or (read_gateway_url(profile) if profile else None)
        if not url:
            raise ConfigurationError(f"the gateway's URL is missing; {ADVICE}")
        self._origins = [origin_of(each) for each in ([url] if isinstance(url, str) else url)]

    def require(self, url: object) -> None:
        if (origin := origin_of(url)) not in self._origins:
            raise ConfigurationError(f"{origin} is not the gateway {', '.join(self._origins)}; {ADVICE}")
