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
    let roots = match ca_pem {
        Some(pem) => {
            roots(CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().map_err(io::Error::other)?)
        }
        None => SYSTEM_ROOTS.clone(),
    };
    if ca_pem.is_some() && roots.is_empty() {
        return Err(io::Error::other("the CA file contains no PEM certificate"));
    }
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
