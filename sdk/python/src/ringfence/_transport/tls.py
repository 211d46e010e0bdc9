"""TLS settings that follow their files, which are read again for each new connection."""

import re
import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime, timezone
from pathlib import Path

from .._common.log import ThrottledWarnings
from ..errors import ConfigurationError
from .config import File, variable

CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")
UNFINISHED = re.compile(rb"-----BEGIN CERTIFICATE|^-{1,5}[A-Z ]*\Z", re.MULTILINE)


class TlsFiles:
    """The paths are absolute, because the process may change its working directory."""

    def __init__(self, ca: File | None, cert: File | None, key: File | None) -> None:
        files = ca, cert or variable("CLIENT_CERT_FILE"), key or variable("CLIENT_KEY_FILE")
        self.ca, self.cert, self.key = (Path(file).absolute() if file else None for file in files)

    def variables(self) -> dict[str, str]:
        files = {"CA_FILE": self.ca, "CLIENT_CERT_FILE": self.cert, "CLIENT_KEY_FILE": self.key}
        return {f"RINGFENCE_{name}": str(file) for name, file in files.items() if file}

    def read_identity(self) -> tuple[bytes, bytes]:
        return _read(self.cert), _read(self.key)

    def load(self) -> ssl.SSLContext:
        if bool(self.cert) != bool(self.key):
            raise ConfigurationError("a client certificate needs both cert_file and key_file")
        context = _new_context()
        try:
            if self.ca:
                context.load_verify_locations(self.ca)
            else:
                context.load_default_certs()
            if self.cert:
                context.load_cert_chain(self.cert, self.key)
        except OSError as error:
            files = ", ".join(str(file) for file in (self.ca, self.cert, self.key) if file)
            raise ConfigurationError(f"failed to load the TLS files ({files}): {error}") from None
        return context


def tls_source(urls: list[str], files: TlsFiles) -> Callable[[], ssl.SSLContext]:
    """Return a function that gives the context for a new connection. Plain HTTP reads no file."""
    return _Reloader(files).current if any(url.startswith("https:") for url in urls) else files.load


class _Reloader:
    """Has no lock, which a fork or a signal could leave held. Each state is replaced in one assignment."""

    def __init__(self, files: TlsFiles) -> None:
        self._files = files
        self._warnings = ThrottledWarnings()
        self._good_ca = _read(files.ca)
        self._loaded = (self._good_ca, files.read_identity()), files.load()

    def current(self) -> ssl.SSLContext:
        (contents, context), files, ca = self._loaded, self._files, self._good_ca
        if (latest := _read(files.ca)) != ca:
            with self._keeping_previous(files.ca):
                _require_one_valid(_certificates(latest))
                # `ssl` loads a key only from a file, so there is no new context while that file is unusable.
                self._trust(context, latest)
                ca = self._good_ca = latest
        if (ca, identity := files.read_identity()) != contents:
            with self._keeping_previous(files.cert or files.ca):
                context = self._build(ca, identity)
                self._loaded = (ca, identity), context
        return context

    def _build(self, ca: bytes, identity: tuple[bytes, bytes]) -> ssl.SSLContext:
        context, files = _new_context(), self._files
        if files.cert:
            _require_one_valid(_certificates(identity[0])[:1])
            # Without a password, OpenSSL would ask for one on the terminal.
            context.load_cert_chain(files.cert, files.key, password="")
            if files.read_identity() != identity:
                raise ValueError("the file is being written")
        self._trust(context, ca)
        return context

    def _trust(self, context: ssl.SSLContext, ca: bytes) -> None:
        if self._files.ca:
            context.load_verify_locations(cadata=ca.decode("ascii", "ignore"))
        else:
            context.load_default_certs()

    @contextmanager
    def _keeping_previous(self, file: Path | None) -> Iterator[None]:
        try:
            yield
        except (OSError, ValueError) as error:
            self._warnings.warn(f"failed to reload {file}, so its previous content stays in use: {error}")


def _new_context() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.set_alpn_protocols(["http/1.1"])
    return context


def _read(file: Path | None) -> bytes:
    with suppress(OSError):
        # A pipe can be read only once.
        if file and file.is_file():
            return file.read_bytes()
    return b""


def _certificates(pem: bytes) -> list[bytes]:
    if not (blocks := CERTIFICATE.findall(pem)) or UNFINISHED.search(CERTIFICATE.sub(b"", pem)):
        raise ValueError("the file is unreadable, incomplete or not a PEM certificate")
    return blocks


def _require_one_valid(certificates: list[bytes]) -> None:
    # Few processes ever reload, and the import would slow the start of all.
    from cryptography.x509 import load_pem_x509_certificate

    for certificate in map(load_pem_x509_certificate, certificates):
        start, end = certificate.not_valid_before_utc, certificate.not_valid_after_utc
        if start <= datetime.now(timezone.utc) <= end:
            return
    raise ValueError(f"the certificate is valid only from {start} to {end}")
