//! Mutual TLS between nodes, using certificates issued by the cluster's CA.
use super::status;
use super::{
    PeerName, Source, Stream,
    material::{file_error, identity, now, roots},
};
use crate::config::{ConfigError, PeerTlsFiles};
use ringfence_connect::crypto_provider;
use rustls::{
    ClientConfig, Error, RootCertStore, ServerConfig,
    client::{Resumption, WebPkiServerVerifier, danger::ServerCertVerifier},
    pki_types::{CertificateDer, PrivateKeyDer},
    server::{NoServerSessionStorage, WebPkiClientVerifier, danger::ClientCertVerifier},
    version::TLS13,
};
use std::{io, path::Path, sync::Arc};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// The certificate, key and CA files for peer connections.
#[derive(Debug)]
pub struct PeerSource {
    files: PeerTlsFiles,
    name: PeerName,
}

impl PeerSource {
    /// Creates a source that loads `files`. The certificate must be valid for `name`.
    #[must_use]
    pub const fn new(files: PeerTlsFiles, name: PeerName) -> Self {
        Self { files, name }
    }

    /// Verifies the node's own certificate as a peer would, so that the misconfigured node reports the error.
    fn check(
        &self,
        chain: &[CertificateDer<'static>],
        roots: &Arc<RootCertStore>,
        clients: &dyn ClientCertVerifier,
    ) -> Result<(), String> {
        let Some((leaf, intermediates)) = chain.split_first() else { return Ok(()) };
        let servers = WebPkiServerVerifier::builder_with_provider(Arc::clone(roots), crypto_provider())
            .build()
            .map_err(|error| error.to_string())?;
        let refused = |error: Error| {
            let is_expired = matches!(
                error,
                Error::InvalidCertificate(
                    rustls::CertificateError::Expired | rustls::CertificateError::ExpiredContext { .. }
                )
            );
            let next = if is_expired {
                "; renew it with `ringfence cluster issue --renew`, or correct the clock"
            } else {
                ""
            };
            format!(
                "the certificate failed verification against tls.ca_file ({}) for {}: {error}{next}",
                self.files.ca.display(),
                self.name
            )
        };
        servers
            .verify_server_cert(leaf, intermediates, &self.name.server_name(), &[], now())
            .map_err(refused)?;
        clients.verify_client_cert(leaf, intermediates, now()).map_err(refused)?;
        Ok(())
    }
}

impl Source for PeerSource {
    type Loaded = PeerTls;
    const LISTENER: &'static str = "peer";

    fn files(&self) -> Vec<&Path> {
        vec![&self.files.cert, &self.files.key, &self.files.ca]
    }

    fn load(&self) -> Result<PeerTls, ConfigError> {
        let PeerTlsFiles { cert, key, ca } = &self.files;
        let roots = roots("tls.ca_file", ca)?;
        let (chain, private) = identity(("tls.peer_cert_file", cert), ("tls.peer_key_file", key))?;
        let clients = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), crypto_provider())
            .build()
            .map_err(|error| file_error("tls.ca_file", ca, &error))?;
        let refuse = |reason: String| file_error("tls.peer_cert_file", cert, &reason);
        self.check(&chain, &roots, &*clients).map_err(refuse)?;
        let leaf = chain[0].clone();
        let made = PeerTls::new(roots, clients, chain, private)
            .map_err(|error| refuse(format!("{error} (key file: {})", key.display())))?;
        status::set_authorities(&super::material::certificates("tls.ca_file", ca)?);
        status::set_certificate(Self::LISTENER, &leaf);
        Ok(made)
    }
}

/// The TLS 1.3 configuration for peers. Session resumption is disabled, so every connection is fully
/// authenticated.
#[derive(Debug)]
pub struct PeerTls {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
}

impl PeerTls {
    fn new(
        roots: Arc<RootCertStore>,
        clients: Arc<dyn ClientCertVerifier>,
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
    ) -> Result<Self, Error> {
        let mut server = ServerConfig::builder_with_provider(crypto_provider())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(clients)
            .with_single_cert(chain.clone(), key.clone_key())?;
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        let mut client = ClientConfig::builder_with_provider(crypto_provider())
            .with_protocol_versions(&[&TLS13])?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key)?;
        client.resumption = Resumption::disabled();
        Ok(Self { server: Arc::new(server), client: Arc::new(client) })
    }

    /// Performs the handshake on an incoming connection. The caller must apply a timeout, and check the
    /// peer's name after its hello message.
    pub(crate) async fn accept(&self, stream: TcpStream) -> io::Result<Stream> {
        let stream = TlsAcceptor::from(Arc::clone(&self.server)).accept(stream).await?;
        Ok(Stream::Tls(Box::new(stream.into())))
    }

    /// Performs the handshake on an outgoing connection and verifies that the peer is `name`. The caller must
    /// apply a timeout.
    pub(crate) async fn connect(&self, stream: TcpStream, name: &PeerName) -> io::Result<Stream> {
        let connector = TlsConnector::from(Arc::clone(&self.client));
        let stream = connector.connect(name.server_name(), stream).await?;
        Ok(Stream::Tls(Box::new(stream.into())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, date_time_ymd};
    use std::fs;
    use x509_cert::der::pem::{LineEnding, encode_string};

    /// Loads a certificate that expires at the end of year `until`, as node `1` of the cluster `test`.
    fn made_with(until: i32, name: &str) -> Result<PeerTls, String> {
        let directory = tempfile::tempdir().unwrap();
        let write = |file: &str, label: &str, der: &[u8]| {
            let file = directory.path().join(file);
            fs::write(&file, encode_string(label, LineEnding::LF, der).unwrap()).unwrap();
            file
        };
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        params.not_before = date_time_ymd(2000, 1, 1);
        params.not_after = date_time_ymd(until, 12, 31);
        let key = KeyPair::generate().unwrap();
        let leaf = params.signed_by(&key, &ca).unwrap();
        let files = PeerTlsFiles {
            cert: write("cert", "CERTIFICATE", leaf.der()),
            key: write("key", "PRIVATE KEY", &key.serialize_der()),
            ca: write("ca", "CERTIFICATE", ca.der()),
        };
        let source = PeerSource::new(files, PeerName::new("test", 1).unwrap());
        source.load().map_err(|error| error.to_string())
    }

    #[test]
    fn certificate_that_peers_would_reject_fails_to_load() {
        let name = "node-1.test.ringfence.internal";
        assert!(made_with(4000, name).is_ok());
        let expired = made_with(2001, name).unwrap_err();
        assert!(expired.contains("expired"), "{expired}");
        let others = made_with(4000, "node-2.test.ringfence.internal").unwrap_err();
        assert!(others.contains(name) && others.contains("node-2.test.ringfence.internal"), "{others}");
    }
}
