//! TLS configuration: the trusted CA and the client certificate.
use crate::build_error::BuildError;
use ringfence_connect::{SystemCas, follow_ca, follow_identity};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use std::fmt;
use std::path::{Path, PathBuf};

/// Raw PEM data, parsed when the client is built.
#[derive(Default)]
pub(crate) struct TlsSettings {
    pub(crate) ca: Option<Vec<u8>>,
    pub(crate) identity: Option<(Vec<u8>, Vec<u8>)>,
    pub(crate) ca_file: Option<PathBuf>,
    pub(crate) identity_files: Option<(PathBuf, PathBuf)>,
}

impl fmt::Debug for TlsSettings {
    /// Formats the settings without the private key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsSettings").field("has_ca", &self.ca.is_some()).finish_non_exhaustive()
    }
}

fn unusable(what: &'static str, error: impl fmt::Display) -> BuildError {
    BuildError::Certificate { what, reason: error.to_string() }
}

pub(crate) fn in_file(what: &'static str, file: &Path) -> impl Fn(std::io::Error) -> BuildError {
    move |error| unusable(what, format_args!("{error} ({})", file.display()))
}

fn certificates(what: &'static str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, BuildError> {
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let read = read.map_err(|error| unusable(what, error))?;
    if read.is_empty() { Err(unusable(what, "no PEM certificate found")) } else { Ok(read) }
}

impl TlsSettings {
    /// Builds a configuration that trusts only the given CA. System roots are excluded because public CAs
    /// issue certificates to anyone.
    pub(crate) fn config(&self) -> Result<ClientConfig, BuildError> {
        let mut config = self.fixed()?;
        if let Some(file) = &self.ca_file {
            follow_ca(&mut config, file, SystemCas::Ignored).map_err(in_file("the CA certificate", file))?;
        }
        if let Some((chain, key)) = &self.identity_files {
            follow_identity(&mut config, chain, key).map_err(in_file("the client certificate", chain))?;
        }
        Ok(config)
    }

    fn fixed(&self) -> Result<ClientConfig, BuildError> {
        let mut roots = RootCertStore::empty();
        if let Some(pem) = &self.ca {
            let what = "the CA certificate";
            for certificate in certificates(what, pem)? {
                roots.add(certificate).map_err(|error| unusable(what, error))?;
            }
        }
        let builder = ClientConfig::builder_with_provider(ringfence_connect::crypto_provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| unusable("the TLS crypto provider", error))?
            .with_root_certificates(roots);
        let Some((chain, key)) = &self.identity else { return Ok(builder.with_no_client_auth()) };
        let key = PrivateKeyDer::from_pem_slice(key)
            .map_err(|error| unusable("the client certificate's key", error))?;
        let what = "the client certificate";
        builder.with_client_auth_cert(certificates(what, chain)?, key).map_err(|error| unusable(what, error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_certificate_error_names_the_input() {
        let error = |settings: TlsSettings| settings.config().unwrap_err().to_string();
        let ca = TlsSettings {
            ca_file: None,
            identity_files: None,
            ca: Some(b"nonsense".to_vec()),
            identity: None,
        };
        assert!(error(ca).contains("the CA certificate"));
        let identity = TlsSettings {
            ca_file: None,
            identity_files: None,
            ca: None,
            identity: Some((Vec::new(), b"hunter2".to_vec())),
        };
        assert!(!format!("{identity:?}").contains("hunter2"));
        assert!(error(identity).contains("the client certificate's key"));
        assert!(TlsSettings::default().config().is_ok());
    }
}
