//! TLS for the API listener.
use super::status;
use super::{
    Source, Stream,
    material::{file_error, identity, roots},
};
use crate::config::{ApiTlsFiles, ConfigError};
use ringfence_connect::crypto_provider;
use rustls::{
    ServerConfig,
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
};
use std::{io, path::Path, sync::Arc};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

/// The certificate and key files of the API listener.
#[derive(Debug)]
pub struct ApiSource(ApiTlsFiles);

impl ApiSource {
    /// Creates a source that loads `files`.
    #[must_use]
    pub const fn new(files: ApiTlsFiles) -> Self {
        Self(files)
    }

    fn client_verifier(&self) -> Result<Arc<dyn ClientCertVerifier>, ConfigError> {
        let key = "tls.client_ca_file";
        let Some(file) = &self.0.client_ca else { return Ok(WebPkiClientVerifier::no_client_auth()) };
        let builder = WebPkiClientVerifier::builder_with_provider(roots(key, file)?, crypto_provider());
        let builder = if self.0.require_client_cert { builder } else { builder.allow_unauthenticated() };
        builder.build().map_err(|error| file_error(key, file, &error))
    }
}

impl Source for ApiSource {
    type Loaded = ApiTls;
    const LISTENER: &'static str = "api";

    fn files(&self) -> Vec<&Path> {
        [Some(&self.0.cert), Some(&self.0.key), self.0.client_ca.as_ref()]
            .into_iter()
            .flatten()
            .map(|file| file.as_path())
            .collect()
    }

    fn load(&self) -> Result<ApiTls, ConfigError> {
        let (chain, key) = identity(("tls.api_cert_file", &self.0.cert), ("tls.api_key_file", &self.0.key))?;
        let verifier = self.client_verifier()?;
        let unusable = |error| file_error("tls.api_cert_file", &self.0.cert, &with_key(&error, &self.0.key));

        let config = ServerConfig::builder_with_provider(crypto_provider())
            .with_safe_default_protocol_versions()
            .and_then(|builder| {
                builder.with_client_cert_verifier(verifier).with_single_cert(chain.clone(), key)
            });
        let mut config = config.map_err(unusable)?;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(ApiTls { config: Arc::new(config), chain })
    }

    fn flaw(&self, loaded: &ApiTls) -> Option<ConfigError> {
        let problem = ringfence_connect::CertificateFacts::of(&loaded.chain[0])?.date_problem()?;
        Some(file_error("tls.api_cert_file", &self.0.cert, &problem))
    }

    fn publish(&self, loaded: &ApiTls) {
        status::set_certificate(Self::LISTENER, &loaded.chain[0]);
        status::set_api_issuers(&loaded.chain);
    }
}

fn with_key(error: &rustls::Error, key: &Path) -> String {
    format!("{error} (key file: {})", key.display())
}

/// The TLS configuration of the API listener. Supports TLS 1.3 and 1.2.
#[derive(Debug)]
pub struct ApiTls {
    config: Arc<ServerConfig>,
    chain: Vec<rustls::pki_types::CertificateDer<'static>>,
}

impl ApiTls {
    /// Performs the handshake with a client. The caller must apply a timeout.
    pub(crate) async fn accept(&self, stream: TcpStream) -> io::Result<Stream> {
        let client = stream.peer_addr()?.ip();
        let stream = TlsAcceptor::from(Arc::clone(&self.config))
            .accept(stream)
            .await
            .inspect_err(|error| status::note_failed_handshake(client, error))?;
        Ok(Stream::Tls(Box::new(stream.into())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::operate::cluster::{NodeHosts, make};
    use rustls::{
        ClientConfig,
        pki_types::{ServerName, pem::PemObject},
    };
    use tempfile::TempDir;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };
    use tokio_rustls::TlsConnector;

    fn certificates() -> TempDir {
        let directory = tempfile::tempdir().unwrap();
        let node: NodeHosts = "1=localhost".parse().unwrap();
        make(directory.path(), "test", &[node], 1).unwrap();
        directory
    }

    /// Returns whether a client that trusts the CA in `server` and presents the certificate in `shown` can
    /// connect.
    async fn gets_through(server: &Path, require_client_cert: bool, shown: Option<&Path>) -> bool {
        let files = ApiTlsFiles {
            cert: server.join("node-1.pem"),
            key: server.join("node-1-key.pem"),
            client_ca: Some(server.join("ca.pem")),
            require_client_cert,
        };
        let tls = ApiSource::new(files).load().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let builder = ClientConfig::builder_with_provider(crypto_provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots("", &server.join("ca.pem")).unwrap());
        let config = match shown {
            Some(directory) => builder
                .with_client_auth_cert(
                    certificates_of(&directory.join("node-1.pem")),
                    rustls::pki_types::PrivateKeyDer::from_pem_file(directory.join("node-1-key.pem"))
                        .unwrap(),
                )
                .unwrap(),
            None => builder.with_no_client_auth(),
        };
        let serve = async {
            let mut stream = tls.accept(listener.accept().await?.0).await?;
            stream.write_all(b"hello").await?;
            stream.flush().await
        };
        let ask = async {
            let name = ServerName::try_from("localhost").unwrap();
            let mut stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
            stream.read_exact(&mut [0; 5]).await
        };
        let (served, asked) = tokio::join!(serve, ask);
        served.is_ok() && asked.is_ok()
    }

    fn certificates_of(file: &Path) -> Vec<rustls::pki_types::CertificateDer<'static>> {
        crate::tls::material::certificates("", file).unwrap()
    }

    #[tokio::test]
    async fn client_certificate_must_be_trusted_and_may_be_omitted_if_optional() {
        let (ours, others) = (certificates(), certificates());
        let (ours, others) = (ours.path(), others.path());
        for required in [false, true] {
            assert!(gets_through(ours, required, Some(ours)).await);
            assert_eq!(gets_through(ours, required, None).await, !required);
            assert!(!gets_through(ours, required, Some(others)).await);
        }
    }

    #[test]
    fn key_that_does_not_match_the_certificate_is_rejected() {
        let (ours, others) = (certificates(), certificates());
        let key = others.path().join("node-1-key.pem");
        let cert = ours.path().join("node-1.pem");
        let files = ApiTlsFiles { cert, key: key.clone(), client_ca: None, require_client_cert: false };
        let said = ApiSource::new(files).load().unwrap_err().to_string();
        assert!(said.contains("tls.api_cert_file") && said.contains(&key.display().to_string()), "{said}");
    }
}
