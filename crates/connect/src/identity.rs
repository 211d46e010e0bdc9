//! The usual mistakes in a certificate chain and its key, which the TLS library reports without their cause.
use rustls::{
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::CertifiedKey,
};
use std::sync::Arc;

/// The object identifier of the curve P-521, in DER.
const P521: [u8; 7] = [0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x23];

/// A mistake and its remedy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IdentityError {
    /// The key file is at fault.
    Key(&'static str),
    /// The certificate file is at fault.
    Chain(&'static str),
}

impl std::fmt::Display for IdentityError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (Self::Key(text) | Self::Chain(text)) = self;
        f.write_str(text)
    }
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

/// Checks two PEM files. Text that cannot be parsed passes, because the library's own error is clear.
///
/// # Errors
/// If the key is encrypted or unsupported, or does not belong to the first certificate.
pub fn check_identity(chain_pem: &[u8], key_pem: &[u8]) -> Result<(), IdentityError> {
    if contains(key_pem, b"BEGIN ENCRYPTED PRIVATE KEY") || contains(key_pem, b"Proc-Type: 4,ENCRYPTED") {
        return Err(IdentityError::Key(
            "the key is encrypted; remove its passphrase with `openssl pkey -in OLD -out NEW`",
        ));
    }
    let Ok(key) = PrivateKeyDer::from_pem_slice(key_pem) else { return Ok(()) };
    let is_p521 = contains(key.secret_der(), &P521);
    let key = crate::crypto_provider().key_provider.load_private_key(key).map_err(|_| {
        IdentityError::Key(if is_p521 {
            "the key uses the curve P-521, which is not supported; use P-256, P-384, Ed25519 or RSA"
        } else {
            "the key is corrupt or not supported; use P-256, P-384, Ed25519, or RSA with 2048 to 4096 bits"
        })
    })?;
    let mut chain = CertificateDer::pem_slice_iter(chain_pem).flatten();
    match chain
        .position(|certificate| CertifiedKey::new(vec![certificate], Arc::clone(&key)).keys_match().is_ok())
    {
        Some(1..) => Err(IdentityError::Chain(
            "the chain is in the wrong order; put the key's own certificate first, and then each issuer",
        )),
        Some(0) | None => Ok(()),
    }
}
