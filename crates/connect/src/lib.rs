//! The connector for `http://` and `https://` targets, directly or through a proxy.
mod certificate;
mod client;
mod diagnosis;
mod identity;
mod proxy;
mod rotation;
mod transport;
mod verifier;
mod watched;

pub use axum_core::body::Body;
pub use certificate::CertificateFacts;
pub use client::{HttpClient, handshake};
pub use diagnosis::is_untrusted;
pub use identity::{IdentityError, check_identity};
pub use proxy::{Proxy, ProxyConfig};
pub use rotation::{SystemCas, follow_ca, follow_identity, following_connector};
pub use transport::{Stream, Transport};
pub use watched::Watched;

use base64::{Engine, prelude::BASE64_STANDARD};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, pem::PemObject},
};
use std::{
    io,
    path::PathBuf,
    sync::{Arc, LazyLock},
};
use verifier::Verifier;

/// A connector for both schemes.
pub type Connector = HttpsConnector<Transport>;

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
    connector_via(ca_pem, None)
}

/// Like [`connector`], through a proxy if there is one.
///
/// # Errors
/// If `ca_pem` contains no certificate.
pub fn connector_via(ca_pem: Option<&[u8]>, proxy: Option<&Proxy>) -> io::Result<Connector> {
    connector_as(None, ca_pem, proxy)
}

/// Like [`connector_via`], with a client certificate and its key if there are any.
///
/// # Errors
/// If one of the PEM texts is invalid.
pub fn connector_as(
    identity_pem: Option<(Vec<u8>, Vec<u8>)>,
    ca_pem: Option<&[u8]>,
    proxy: Option<&Proxy>,
) -> io::Result<Connector> {
    let own = ca_pem.map(parse).transpose()?;
    let trusted = own.clone().map_or_else(|| SYSTEM_ROOTS.clone(), roots);
    let mut config = tls(trusted, own.unwrap_or_default())?;
    if let Some(pair) = identity_pem {
        let key = rotation::identity(&<[_; 2]>::from(pair), false)?;
        config.client_auth_cert_resolver = Arc::new(rustls::sign::SingleCertAndKey::from(key));
    }
    Ok(with_tls(config, proxy))
}

/// Returns a connector for `http://` targets, which saves loading any CA.
///
/// # Errors
/// If the TLS library cannot be set up.
pub fn plain_connector() -> io::Result<Connector> {
    Ok(with_tls(tls(roots(Vec::new()), Vec::new())?, None))
}

/// Returns the file in `SSL_CERT_FILE`, or else the system's bundle of CAs.
#[must_use]
pub fn system_ca_file() -> Option<PathBuf> {
    // The library does not look for the file of macOS.
    openssl_probe::probe()
        .cert_file
        .or_else(|| Some(PathBuf::from("/etc/ssl/cert.pem")).filter(|file| file.exists()))
}

/// Returns the usable CAs of the system as PEM, or `None` if it has none.
#[must_use]
pub fn system_ca_pem() -> Option<Vec<u8>> {
    let all = rustls_native_certs::load_native_certs().certs.into_iter();
    let usable = all.filter(|certificate| RootCertStore::empty().add(certificate.clone()).is_ok());
    let block = |der| {
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", BASE64_STANDARD.encode(der))
    };
    Some(usable.map(block).collect::<String>().into_bytes()).filter(|pem| !pem.is_empty())
}

fn parse(pem: &[u8]) -> io::Result<Vec<CertificateDer<'static>>> {
    let certificates: Vec<_> =
        CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().map_err(io::Error::other)?;
    if roots(certificates.clone()).is_empty() {
        return Err(io::Error::other("the CA file contains no PEM certificate"));
    }
    Ok(certificates)
}

/// Returns the TLS settings that trust the CAs of the system.
///
/// # Errors
/// If the TLS library cannot be set up.
pub fn system_tls() -> io::Result<ClientConfig> {
    tls(SYSTEM_ROOTS.clone(), Vec::new())
}

/// Like [`system_tls`], with further CAs.
///
/// # Errors
/// If `ca_pem` contains no certificate.
pub fn system_tls_with(ca_pem: &[u8]) -> io::Result<ClientConfig> {
    let (own, mut trusted) = (parse(ca_pem)?, RootCertStore::clone(&SYSTEM_ROOTS));
    trusted.add_parsable_certificates(own.clone());
    tls(Arc::new(trusted), own)
}

/// `listed` are the certificates that the operator named.
fn tls(roots: Arc<RootCertStore>, listed: Vec<CertificateDer<'static>>) -> io::Result<ClientConfig> {
    let builder = ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?;
    let builder = if roots.is_empty() {
        builder.with_root_certificates(roots)
    } else {
        builder.dangerous().with_custom_certificate_verifier(Arc::new(Verifier::new(roots, listed)?))
    };
    Ok(builder.with_no_client_auth())
}

fn with_tls(config: ClientConfig, proxy: Option<&Proxy>) -> Connector {
    HttpsConnectorBuilder::new()
        .with_tls_config(config)
        .https_or_http()
        .enable_http1()
        .wrap_connector(Transport::new(proxy))
}

/// Returns ring's provider, or without the feature `ring` the default provider of the process.
///
/// # Panics
/// Without that feature, if the application has neither installed a provider nor enabled exactly one in rustls.
#[must_use]
pub fn crypto_provider() -> Arc<rustls::crypto::CryptoProvider> {
    #[cfg(feature = "ring")]
    #[expect(
        deprecated,
        reason = "ring has no post-quantum key exchange, but builds much faster than AWS-LC"
    )]
    return Arc::new(rustls::crypto::ring::default_provider());
    #[cfg(not(feature = "ring"))]
    return Arc::clone(ClientConfig::builder().crypto_provider());
}
