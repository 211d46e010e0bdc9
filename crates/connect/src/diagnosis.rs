//! The cause of a failed TLS handshake.
use rustls::{CertificateError, Error};
use std::io;

/// Whether a connection failed because the server's certificate is self-signed or from an unknown CA.
#[must_use]
pub fn is_untrusted(error: &(dyn std::error::Error + 'static)) -> bool {
    // `source` skips the error that an I/O error wraps.
    if let Some(inner) = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        return is_untrusted(inner);
    }
    match error.downcast_ref() {
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)) => {
            true
        }
        Some(Error::InvalidCertificate(CertificateError::Other(cause)))
            if matches!(cause.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity)) =>
        {
            true
        }
        Some(_) => false,
        None => error.source().is_some_and(is_untrusted),
    }
}
