//! Loading of certificates and keys from PEM files.
use crate::{clock, config::ConfigError};
use ringfence_connect::IdentityError;
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject},
};
use std::{path::Path, sync::Arc, time::Duration};

/// Builds the error for an unreadable or invalid file.
pub(super) fn file_error(key: &'static str, file: &Path, reason: &impl ToString) -> ConfigError {
    ConfigError::File { key, file: file.to_owned(), reason: reason.to_string() }
}

/// Reads the certificates in a file, which must contain at least one.
pub(super) fn certificates(
    key: &'static str,
    file: &Path,
) -> Result<Vec<CertificateDer<'static>>, ConfigError> {
    let pem = ringfence_input::file::read_pem(file).map_err(|error| file_error(key, file, &error))?;
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    let certificates = read.map_err(|error| file_error(key, file, &error))?;
    if certificates.is_empty() {
        return Err(file_error(key, file, &"the file contains no PEM-encoded certificate"));
    }
    Ok(certificates)
}

/// Reads a certificate chain, and its private key in PKCS#8, PKCS#1 or SEC1 format. Each file comes with its setting.
pub(super) fn identity(
    chain: (&'static str, &Path),
    key: (&'static str, &Path),
) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), ConfigError> {
    let read =
        |(name, file)| ringfence_input::file::read_pem(file).map_err(|error| file_error(name, file, &error));
    let (certificates, pem) = (certificates(chain.0, chain.1)?, read(key)?);
    ringfence_connect::check_identity(&read(chain)?, &pem).map_err(|error| match error {
        IdentityError::Key(_) => file_error(key.0, key.1, &error),
        IdentityError::Chain(_) => file_error(chain.0, chain.1, &error),
    })?;
    Ok((certificates, PrivateKeyDer::from_pem_slice(&pem).map_err(|error| file_error(key.0, key.1, &error))?))
}

/// Reads the certificates in a file as trust anchors.
pub(super) fn roots(key: &'static str, file: &Path) -> Result<Arc<RootCertStore>, ConfigError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(key, file)? {
        roots.add(certificate).map_err(|error| file_error(key, file, &error))?;
    }
    Ok(Arc::new(roots))
}

/// Returns a connector for a service outside the cluster that trusts the CAs in `file`, or else the system's.
pub(crate) fn outbound_connector(
    key: &'static str,
    file: Option<&Path>,
    proxy: Option<&ringfence_connect::Proxy>,
) -> Result<ringfence_connect::Connector, ConfigError> {
    let failed = |error| file_error(key, file.unwrap_or(Path::new("the system's CA certificates")), &error);
    ringfence_connect::following_connector(file, ringfence_connect::SystemCas::Ignored, proxy).map_err(failed)
}

/// Returns the current time for certificate verification.
pub(super) fn now() -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_millis(clock::wall().unix_ms()))
}
