"""Certificates and keys in files whose names do not reveal what is wrong with them."""

import ipaddress
import ssl
import uuid
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from .forward_proxy import REMOTE

Key = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey | ed25519.Ed25519PrivateKey
NAMES = (REMOTE, "127.0.0.1", "node-1.ringfence.ringfence.internal")


def _general_name(name: str) -> x509.GeneralName:
    return x509.IPAddress(ipaddress.ip_address(name)) if name[0].isdigit() else x509.DNSName(name)


class Certificate:
    """A certificate for servers, clients and node 1. Without an issuer, it is self-signed."""

    def __init__(
        self,
        directory: Path,
        issuer: "Certificate | None" = None,
        *,
        is_ca: bool = False,
        names: Sequence[str] = NAMES,
        days: tuple[int, int] = (-1, 30),
        key: Key | None = None,
        subject: x509.Name | None = None,
    ) -> None:
        label = uuid.uuid4().hex
        self.key: Key = key or ec.generate_private_key(ec.SECP256R1())
        self.subject: x509.Name = subject or x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, label)])
        signer, now = issuer or self, datetime.now(UTC)
        usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        certificate = (
            x509.CertificateBuilder(signer.subject, self.subject, self.key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now + timedelta(days=days[0]))
            .not_valid_after(now + timedelta(days=days[1]))
            .add_extension(x509.BasicConstraints(is_ca, None), critical=True)
            .add_extension(x509.SubjectAlternativeName(map(_general_name, names)), critical=False)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
            .sign(signer.key, hashes.SHA256())
        )
        self.pem = certificate.public_bytes(Encoding.PEM).decode()
        self.file, self.key_file = directory / f"{label}.pem", directory / f"{label}.key"
        self.file.write_text(self.pem)
        self.write_key()

    def write_key(self, form: PrivateFormat = PrivateFormat.PKCS8, passphrase: bytes = b"") -> None:
        encryption = (
            serialization.BestAvailableEncryption(passphrase) if passphrase else serialization.NoEncryption()
        )
        self.key_file.touch(0o600)
        self.key_file.write_bytes(self.key.private_bytes(Encoding.PEM, form, encryption))

    def server_context(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.file, self.key_file)
        return context
