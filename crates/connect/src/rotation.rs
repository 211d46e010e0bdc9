//! TLS settings that read their files again for each new connection.
use crate::{CertificateFacts, Connector, Proxy, SYSTEM_ROOTS, Watched, verifier::Verifier};
use rustls::{
    ClientConfig, RootCertStore, SignatureScheme,
    client::ResolvesClientCert,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::CertifiedKey,
};
use std::{io, path::Path, sync::Arc};

/// Whether the CAs of the system are trusted beside those in a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SystemCas {
    /// Only the file counts.
    Ignored,
    /// Both count.
    Trusted,
}

/// Makes `config` trust the CAs that are in `file` when it connects.
///
/// # Errors
/// If the file is unreadable or contains no certificate.
pub fn follow_ca(config: &mut ClientConfig, file: &Path, system: SystemCas) -> io::Result<()> {
    let verifier = Watched::pem(
        &[file],
        Box::new(move |content, _| {
            let listed = crate::parse(&content[0])?;
            let mut roots = if system == SystemCas::Trusted {
                RootCertStore::clone(&SYSTEM_ROOTS)
            } else {
                RootCertStore::empty()
            };
            roots.add_parsable_certificates(listed.clone());
            Verifier::new(Arc::new(roots), listed)
        }),
    )?;
    // A resumed session is not verified.
    config.resumption = rustls::client::Resumption::disabled();
    config.dangerous().set_certificate_verifier(Arc::new(verifier));
    Ok(())
}

/// Makes `config` present the certificate that is in the files when it connects.
///
/// # Errors
/// If a file is unreadable, or the key does not belong to the certificate.
pub fn follow_identity(config: &mut ClientConfig, chain: &Path, key: &Path) -> io::Result<()> {
    config.resumption = rustls::client::Resumption::disabled();
    config.client_auth_cert_resolver = Arc::new(Watched::pem(&[chain, key], Box::new(identity))?);
    Ok(())
}

pub(crate) fn identity(content: &[Vec<u8>], is_reload: bool) -> io::Result<CertifiedKey> {
    let leaf = CertificateFacts::of_pem(&content[0]).into_iter().next();
    if let Some(problem) = leaf.filter(|_| is_reload).and_then(|leaf| leaf.date_problem()) {
        return Err(io::Error::other(problem));
    }
    let chain =
        CertificateDer::pem_slice_iter(&content[0]).collect::<Result<_, _>>().map_err(io::Error::other)?;
    let key = PrivateKeyDer::from_pem_slice(&content[1]).map_err(io::Error::other)?;
    CertifiedKey::from_der(chain, key, &crate::crypto_provider()).map_err(io::Error::other)
}

impl ResolvesClientCert for Watched<CertifiedKey> {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.get())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Returns a connector that follows `ca_file`. Without one, it trusts the CAs of the system.
///
/// # Errors
/// If the file is unreadable or contains no certificate.
pub fn following_connector(
    ca_file: Option<&Path>,
    system: SystemCas,
    proxy: Option<&Proxy>,
) -> io::Result<Connector> {
    let Some(file) = ca_file else { return crate::connector_via(None, proxy) };
    let mut config = crate::tls(Arc::new(RootCertStore::empty()), Vec::new())?;
    follow_ca(&mut config, file, system)?;
    Ok(crate::with_tls(config, proxy))
}
