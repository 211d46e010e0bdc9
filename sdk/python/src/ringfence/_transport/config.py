"""Connection settings, from arguments and the same environment variables as the CLI."""

import os
import re
from collections.abc import Sequence
from pathlib import Path

import httpx

from ..errors import ConfigurationError
from .directory import find_ca, read_token, read_urls

File = str | os.PathLike[str]


def variable(name: str) -> str | None:
    return os.environ.get(f"RINGFENCE_{name}") or None


def locate(
    url: str | Sequence[str] | None, token: str | None, directory: File | None, role: str
) -> tuple[list[str], str | None, Path | None]:
    """Return the node URLs, the token and the CA file of a profile."""
    if token == "":
        raise ConfigurationError("token is empty; pass a token, or None to use the environment")
    if not directory:
        url, token, directory = url or variable("URL"), token or variable("TOKEN"), variable("DIR")
    ca_file = None
    if directory:
        path = Path(directory)
        url, token, ca_file = url or read_urls(path), token or read_token(path, role), find_ca(path)
    urls = url.replace(",", " ").split() if isinstance(url, str) else url
    if not urls:
        raise ConfigurationError("no cluster specified; pass url, or set RINGFENCE_URL or RINGFENCE_DIR")
    return [_node_url(each) for each in urls], token and check_token(token), ca_file


def check_token(text: str) -> str:
    if not re.fullmatch("[!-~]+", token := text.strip()):
        raise ConfigurationError("the token must be printable ASCII without spaces; omit `Bearer`")
    return token


def token_directory(token: str | None, directory: File | None) -> Path | None:
    """Return the directory from which `locate` reads the token, if it does."""
    if not directory:
        token, directory = token or variable("TOKEN"), variable("DIR")
    return Path(directory).absolute() if directory and not token else None


def _node_url(text: str) -> str:
    if "@" in text:
        raise ConfigurationError("a node URL must not contain credentials; pass token instead")
    try:
        url = httpx.URL(text)
        valid = url.scheme in ("http", "https") and url.host and (url.port or 0) < 65536
    except httpx.InvalidURL:
        valid = False
    if not valid or "?" in text or "#" in text:
        raise ConfigurationError(f"invalid node URL {text!r}; expected http(s)://HOST:PORT")
    return str(url).rstrip("/")
