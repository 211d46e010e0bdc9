"""Connection settings, from arguments and the same environment variables as the CLI."""

import json
import os
import re
import ssl
from collections.abc import Sequence
from pathlib import Path

import httpx

from .errors import ConfigurationError

File = str | os.PathLike[str]


def variable(name: str) -> str | None:
    return os.environ.get(f"RINGFENCE_{name}") or None


def locate(
    url: str | Sequence[str] | None, token: str | None, directory: File | None, role: str
) -> tuple[list[str], str | None]:
    """Return the node URLs and the token."""
    if token == "":
        raise ConfigurationError("token is empty; pass a token, or None to use the environment")
    if not directory:
        url, token, directory = url or variable("URL"), token or variable("TOKEN"), variable("DIR")
    if directory and not (url and token):
        file = Path(directory, "cluster.json")
        try:
            local = json.loads(file.read_bytes())
            url, tokens = url or [node["api"] for node in local["nodes"]], dict(local["tokens"])
        except (OSError, ValueError, KeyError, TypeError) as error:
            raise ConfigurationError(
                f"failed to read {file} (expected a directory created by `ringfence up`): {error}"
            ) from None
        if not (token := token or tokens.get(role)):
            raise ConfigurationError(f"{file} has no {role!r} token; use one of: {', '.join(tokens)}")
    urls = url.replace(",", " ").split() if isinstance(url, str) else url
    if not urls:
        raise ConfigurationError("no cluster specified; pass url, or set RINGFENCE_URL or RINGFENCE_DIR")
    if token and not re.fullmatch("[!-~]+", token := token.strip()):
        raise ConfigurationError("the token must be printable ASCII without spaces; omit `Bearer`")
    return [_node_url(each) for each in urls], token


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


def tls_context(
    urls: list[str], ca_file: File | None, cert_file: File | None, key_file: File | None
) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if not any(url.startswith("https:") for url in urls):
        return context
    ca_file = ca_file or variable("CA_FILE")
    cert_file, key_file = cert_file or variable("CLIENT_CERT_FILE"), key_file or variable("CLIENT_KEY_FILE")
    if bool(cert_file) != bool(key_file):
        raise ConfigurationError("a client certificate needs both cert_file and key_file")
    try:
        if ca_file:
            context.load_verify_locations(ca_file)
        else:
            context.load_default_certs()
        if cert_file:
            context.load_cert_chain(cert_file, key_file)
    except OSError as error:
        files = ", ".join(str(file) for file in (ca_file, cert_file, key_file) if file)
        raise ConfigurationError(f"failed to load the TLS files ({files}): {error}") from None
    return context
