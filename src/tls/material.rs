//! What PEM files hold.
use crate::{clock, config::ConfigError};
use rustls::{
    RootCertStore,
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject},
};
use std::{path::Path, sync::Arc, time::Duration};
use x509_cert::{Certificate, der::Decode};

/// The one provider of cryptography.
pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// A file can't be used.
pub(super) fn unusable(key: &'static str, file: &Path, reason: &impl ToString) -> ConfigError {
    ConfigError::File { key, file: file.to_owned(), reason: reason.to_string() }
}

/// The certificates of a file, at least one.
pub(super) fn certificates(
    key: &'static str,
    file: &Path,
) -> Result<Vec<CertificateDer<'static>>, ConfigError> {
    let pem = ringfence_input::file::read_pem(file).map_err(|error| unusable(key, file, &error))?;
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    let certificates = read.map_err(|error| unusable(key, file, &error))?;
    if certificates.is_empty() {
        return Err(unusable(key, file, &"it has no certificate as PEM"));
    }
    Ok(certificates)
}

/// The private key of a file: PKCS#8, PKCS#1 or SEC1.
pub(super) fn private_key(key: &'static str, file: &Path) -> Result<PrivateKeyDer<'static>, ConfigError> {
    let pem = ringfence_input::file::read_pem(file).map_err(|error| unusable(key, file, &error))?;
    PrivateKeyDer::from_pem_slice(&pem).map_err(|error| unusable(key, file, &error))
}

/// The certificates of a file as those that may sign others.
pub(super) fn roots(key: &'static str, file: &Path) -> Result<Arc<RootCertStore>, ConfigError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(key, file)? {
        roots.add(certificate).map_err(|error| unusable(key, file, &error))?;
    }
    Ok(Arc::new(roots))
}

/// Now, for verifying certificates.
pub(super) fn now() -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_millis(clock::wall().unix_ms()))
}

/// Exports until when a certificate is good, in seconds since 1970.
pub(super) fn export_expiry(listener: &'static str, certificate: &CertificateDer<'_>) {
    match Certificate::from_der(certificate) {
        Ok(parsed) => {
            let not_after = parsed.tbs_certificate().validity().not_after.to_unix_duration();
            metrics::gauge!("ringfence_tls_certificate_expiry_seconds", "listener" => listener)
                .set(not_after.as_secs_f64());
        }
        Err(error) => tracing::warn!(listener, %error, "can't tell until when a certificate is good"),
    }
}
