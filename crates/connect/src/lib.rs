//! The connector for `http://` and `https://` targets.
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::connect::HttpConnector;
use rustls::{
    ClientConfig, RootCertStore,
    crypto::ring,
    pki_types::{CertificateDer, pem::PemObject},
};
use std::{
    io,
    path::PathBuf,
    sync::{Arc, LazyLock},
};

/// A connector for both schemes.
pub type Connector = HttpsConnector<HttpConnector>;

static SYSTEM_ROOTS: LazyLock<Arc<RootCertStore>> =
    LazyLock::new(|| roots(rustls_native_certs::load_native_certs().certs));

fn roots(certificates: Vec<CertificateDer<'static>>) -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    Arc::new(roots)
}

/// Returns a connector that trusts the CAs in `ca_pem`, or else those of the system.
///
/// # Errors
/// If `ca_pem` contains no certificate.
pub fn connector(ca_pem: Option<&[u8]>) -> io::Result<Connector> {
    trusting(ca_pem.map_or_else(|| Ok(SYSTEM_ROOTS.clone()), parse)?)
}

/// Returns a connector that trusts the CAs of the system, and also those in `ca_pem`.
///
/// # Errors
/// If `ca_pem` contains no certificate.
pub fn connector_with_further_ca(ca_pem: Option<&[u8]>) -> io::Result<Connector> {
    let mut roots = RootCertStore::clone(&SYSTEM_ROOTS);
    roots.extend(ca_pem.map(parse).transpose()?.iter().flat_map(|further| further.roots.clone()));
    trusting(Arc::new(roots))
}

/// Returns a connector for `http://` targets, which saves loading any CA.
///
/// # Errors
/// If the TLS library cannot be set up.
pub fn plain_connector() -> io::Result<Connector> {
    trusting(roots(Vec::new()))
}

/// Returns the file in `SSL_CERT_FILE`, or else the system's bundle of CAs.
#[must_use]
pub fn system_ca_file() -> Option<PathBuf> {
    // The library does not look for the file of macOS.
    openssl_probe::probe()
        .cert_file
        .or_else(|| Some(PathBuf::from("/etc/ssl/cert.pem")).filter(|file| file.exists()))
}

fn parse(pem: &[u8]) -> io::Result<Arc<RootCertStore>> {
    let roots =
        roots(CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().map_err(io::Error::other)?);
    if roots.is_empty() {
        Err(io::Error::other("the CA file contains no PEM certificate"))
    } else {
        Ok(roots)
    }
}

fn trusting(roots: Arc<RootCertStore>) -> io::Result<Connector> {
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    Ok(HttpsConnectorBuilder::new()
        .with_tls_config(config)
        .https_or_http()
        .enable_http1()
        .wrap_connector(tcp))
}
