"""Reads a node's certificate, and makes one that the CLI would not issue."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from .deployment import DeployedNode


def read(file: Path) -> x509.Certificate:
    return x509.load_pem_x509_certificate(file.read_bytes())


def names(file: Path) -> set[str]:
    extension = read(file).extensions.get_extension_for_class(x509.SubjectAlternativeName)
    return {str(name.value) for name in extension.value}


def days_left(file: Path) -> int:
    return round((read(file).not_valid_after_utc - datetime.now(UTC)) / timedelta(days=1))


def expire(node: DeployedNode) -> None:
    """Replace the node's certificate with a copy that expired yesterday."""
    file, now = node.directory / "node.pem", datetime.now(UTC)
    old = read(file)
    key = serialization.load_pem_private_key((node.deployment.directory / "ca/ca-key.pem").read_bytes(), None)
    public_key = old.public_key()
    assert isinstance(key, ec.EllipticCurvePrivateKey) and isinstance(public_key, ec.EllipticCurvePublicKey)
    builder = x509.CertificateBuilder(
        old.issuer, old.subject, public_key, old.serial_number, extensions=list(old.extensions)
    )
    builder = builder.not_valid_before(now - timedelta(days=2)).not_valid_after(now - timedelta(days=1))
    file.write_bytes(builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))
