//! Client construction and request dispatch.
pub(crate) mod created_runs;
pub(crate) mod failed_takes;
pub(crate) mod revocations;
pub(crate) mod waiters;

use crate::{
    build_error::{BuildError, MIN_DEADLINE},
    link::Link,
    token::{Credential, Token},
};
use crate::{
    call::Call,
    clock::{Clock, SystemClock},
    error::Error,
    nodes::{NodeUrl, Ring},
    response::{ApiResponse, Reply, decode},
    sends::Sends,
    transport::{Sharing, Tcp, Transport},
};
use bytes::Bytes;
use created_runs::CreatedRuns;
use failed_takes::FailedTakes;
use revocations::Revocations;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;
use tokio_util::task::TaskTracker;
use waiters::{Poller, WaitObserver};

/// Default deadline for a call.
pub const DEFAULT_DEADLINE: Duration = Duration::from_secs(10);

/// Builder for a [`Client`].
#[derive(Debug, Default)]
#[must_use]
pub struct ClientBuilder {
    urls: Vec<String>,
    token: Option<Token>,
    token_is_bad: bool,
    #[cfg(feature = "tls-no-provider")]
    token_file: Option<std::path::PathBuf>,
    deadline: Option<Duration>,
    clock: Option<Arc<dyn Clock>>,
    transport: Option<Arc<dyn Transport>>,
    sharing: Sharing,
    compact_grants: bool,
    #[cfg(feature = "tls-no-provider")]
    tls: crate::tls::TlsSettings,
}

impl ClientBuilder {
    /// Adds a node, as `http://host:port` or `https://host:port`. Nodes are tried in the order added.
    pub fn node(mut self, url: impl Into<String>) -> Self {
        self.urls.push(url.into());
        self
    }

    /// Adds several nodes.
    pub fn nodes<U: Into<String>>(mut self, urls: impl IntoIterator<Item = U>) -> Self {
        self.urls.extend(urls.into_iter().map(Into::into));
        self
    }

    /// Sets the credential: a token secret or a run credential.
    pub fn token(mut self, token: &str) -> Self {
        match Token::fixed(token) {
            Some(value) => self.token = Some(value),
            None => self.token_is_bad = true,
        }
        self
    }

    /// Sets the total time allowed for a call, including retries. Default: [`DEFAULT_DEADLINE`].
    pub const fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = Some(deadline);
        self
    }

    /// Sets the clock for lease deadlines. Default: [`SystemClock`].
    pub fn clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.clock = Some(clock);
        self
    }

    /// Sets the PEM certificate of the CA that signs the node certificates. Required for `https://` nodes. No
    /// other CA is trusted.
    #[cfg(feature = "tls-no-provider")]
    pub fn ca_certificate(mut self, pem: impl Into<Vec<u8>>) -> Self {
        self.tls.ca = Some(pem.into());
        self
    }

    /// Sets the PEM certificate and key for mutual TLS (`tls.client_ca_file`). The token still determines
    /// permissions.
    #[cfg(feature = "tls-no-provider")]
    pub fn client_certificate(mut self, pem: impl Into<Vec<u8>>, key_pem: impl Into<Vec<u8>>) -> Self {
        self.tls.identity = Some((pem.into(), key_pem.into()));
        self
    }

    /// Like [`Self::ca_certificate`], from a file that is read again for each new connection, so that the CA can be
    /// replaced without a restart. Unusable content leaves the previous one in use.
    #[cfg(feature = "tls-no-provider")]
    pub fn ca_file(mut self, file: impl Into<std::path::PathBuf>) -> Self {
        self.tls.ca_file = Some(file.into());
        self
    }

    /// Like [`Self::client_certificate`], from files that are read again for each new connection.
    #[cfg(feature = "tls-no-provider")]
    pub fn client_certificate_files(
        mut self,
        chain: impl Into<std::path::PathBuf>,
        key: impl Into<std::path::PathBuf>,
    ) -> Self {
        self.tls.identity_files = Some((chain.into(), key.into()));
        self
    }

    /// Like [`Self::token`], from a file whose changes take effect without a restart.
    #[cfg(feature = "tls-no-provider")]
    pub fn token_file(mut self, file: impl Into<std::path::PathBuf>) -> Self {
        self.token_file = Some(file.into());
        self
    }

    /// Multiplexes all calls to a node over one connection, using [`ringfence_protocol::frames`].
    ///
    /// By default, each concurrent call has its own HTTP connection. For processes with many agents,
    /// multiplexing reduces load on both the client and the nodes.
    ///
    /// The protocol is not HTTP, so a proxy must forward TCP. Streams, exports, backups and requests too
    /// large for a frame still use HTTP.
    pub const fn multiplexed(mut self) -> Self {
        self.sharing = Sharing::AtOnce;
        self
    }

    /// Requests grants that group their scopes by parent, so that a large write set fits an 8 KiB header.
    pub const fn compact_grants(mut self) -> Self {
        self.compact_grants = true;
        self
    }

    /// Sets the transport. Default: HTTP/1.1 over TCP or TLS.
    pub fn transport(mut self, transport: Arc<dyn Transport>) -> Self {
        self.transport = Some(transport);
        self
    }

    /// Builds the client, which connects on first use.
    ///
    /// # Errors
    /// [`BuildError`] if no node is configured, the deadline is too short, or a URL, token or certificate is
    /// malformed.
    pub fn build(mut self) -> Result<Client, BuildError> {
        let given = self.deadline.unwrap_or(DEFAULT_DEADLINE);
        if given < MIN_DEADLINE {
            return Err(BuildError::Deadline { given });
        }
        #[cfg(feature = "tls-no-provider")]
        if let Some(file) = &self.token_file {
            self.token = Some(Token::file(file).map_err(crate::tls::in_file("the token", file))?);
        }
        if self.token_is_bad {
            return Err(BuildError::Token);
        }
        if self.urls.is_empty() {
            return Err(BuildError::NoNodes);
        }
        let urls: Vec<NodeUrl> = self.urls.iter().map(|url| url.parse()).collect::<Result<_, _>>()?;
        // A path prefix implies an HTTP proxy, which cannot forward frames.
        if urls.iter().any(NodeUrl::has_prefix) {
            self.sharing = Sharing::InTurn;
        }
        let transport = match self.transport.take() {
            Some(transport) => transport,
            None => self.tcp(&urls)?,
        };
        let link = Link {
            ring: Ring::new(urls),
            transport,
            clock: self.clock.unwrap_or_else(|| Arc::new(SystemClock)),
        };
        Ok(Client {
            link: Arc::new(link),
            credential: Credential { token: self.token, compact_grants: self.compact_grants },
            deadline: given,
            stale_reads: false,
            revocations: Arc::default(),
            failed_takes: Arc::default(),
            poller: Arc::default(),
            created_runs: Arc::default(),
            wait_observer: None,
            tasks: TaskTracker::new(),
        })
    }
}

impl ClientBuilder {
    #[cfg(feature = "tls-no-provider")]
    fn tcp(&self, urls: &[NodeUrl]) -> Result<Arc<dyn Transport>, BuildError> {
        match urls.iter().find(|url| url.is_https()) {
            Some(node) if self.tls.ca.is_none() && self.tls.ca_file.is_none() => {
                Err(BuildError::NoCa { node: node.clone() })
            }
            Some(_) | None => Ok(Arc::new(Tcp::with_tls(&self.tls.config()?, self.sharing))),
        }
    }

    #[cfg(not(feature = "tls-no-provider"))]
    #[expect(clippy::unnecessary_wraps, reason = "the TLS version of this function can fail")]
    fn tcp(&self, _: &[NodeUrl]) -> Result<Arc<dyn Transport>, BuildError> {
        Ok(Arc::new(Tcp::new(self.sharing)))
    }
}

/// A client for one cluster.
///
/// Cloning is cheap. Clones share connections, the preferred node and background tasks. Both current-thread
/// and multi-threaded tokio runtimes are supported.
///
/// A call tries one node after another with the same `Idempotency-Key` until one responds or the deadline
/// passes. Later calls start with the node that last responded. A definitive rejection, such as a conflict or
/// stale version, is never retried.
#[derive(Debug, Clone)]
pub struct Client {
    pub(crate) link: Arc<Link>,
    pub(crate) credential: Credential,
    pub(crate) deadline: Duration,
    pub(crate) stale_reads: bool,
    pub(crate) revocations: Arc<Revocations>,
    pub(crate) failed_takes: Arc<FailedTakes>,
    pub(crate) poller: Arc<Poller>,
    pub(crate) created_runs: Arc<CreatedRuns>,
    pub(crate) wait_observer: Option<WaitObserver>,
    pub(crate) tasks: TaskTracker,
}

impl Client {
    /// Returns a client builder.
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    /// Creates a client with default settings.
    ///
    /// # Errors
    /// See [`ClientBuilder::build`].
    pub fn new<U: Into<String>>(urls: impl IntoIterator<Item = U>, token: &str) -> Result<Self, BuildError> {
        Self::builder().nodes(urls).token(token).build()
    }

    /// Returns a clone that uses another credential, such as that of a new run.
    ///
    /// # Errors
    /// [`BuildError::Token`] if the token is not a valid header value.
    pub fn with_token(&self, token: &str) -> Result<Self, BuildError> {
        let mut client = self.clone();
        client.credential.token = Some(Token::fixed(token).ok_or(BuildError::Token)?);
        client.revocations = Arc::default();
        client.poller = Arc::default();
        Ok(client)
    }

    /// Returns a value from which the cluster can tell that it was made with this client's token.
    #[doc(hidden)]
    #[must_use]
    pub fn gateway_proof(&self, challenge: &[u8]) -> Option<String> {
        let header = self.credential.token.as_ref()?.header();
        let hash = Sha256::digest(header.as_bytes().strip_prefix(b"Bearer ")?);
        Some(ringfence_protocol::gateway::GatewayProof::compute(&hash.into(), challenge))
    }

    /// Returns a clone whose reads are served from a node's local state, without contacting the leader.
    #[must_use]
    pub fn with_stale_reads(&self) -> Self {
        let mut client = self.clone();
        client.stale_reads = true;
        client
    }

    /// Sends a call and returns the raw response body.
    ///
    /// # Errors
    /// See [`Error`]. A timeout or broken connection returns [`Error::Unknown`] if the request may have taken
    /// effect.
    pub async fn send(&self, call: Call) -> Result<ApiResponse<Bytes>, Error> {
        self.exchange(call).await.map(|reply| reply.response)
    }

    /// Sends a call and deserializes the response body as `T`.
    ///
    /// # Errors
    /// See [`send`](Self::send). Returns [`Error::Unreadable`] if the body is not a valid `T`.
    pub async fn ask<T: DeserializeOwned>(&self, call: Call) -> Result<ApiResponse<T>, Error> {
        self.send(call).await.and_then(decode)
    }

    /// Waits for background tasks to finish, including the release of dropped leases.
    ///
    /// Call this before exiting, or those releases may never be sent. It does not return while a lease is
    /// held.
    pub async fn settled(&self) {
        self.tasks.close();
        self.tasks.wait().await;
        self.tasks.reopen();
    }

    /// Sends a call and returns the response with its request's send time.
    pub(crate) async fn exchange(&self, call: Call) -> Result<Reply, Error> {
        let until = Instant::now() + call.time(self.deadline);
        self.sends(call)?.outcome(until).await
    }

    /// Prepares a call for sending.
    pub(crate) fn sends(&self, call: Call) -> Result<Sends, Error> {
        let request = self.credential.prepare(call)?;
        Ok(Sends::new(self.link.clone(), Arc::new(request)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_settings_are_rejected_at_build_time() {
        let none: [&str; 0] = [];
        assert_eq!(Client::new(none, "t").unwrap_err(), BuildError::NoNodes);
        assert!(matches!(Client::new(["a:1"], "t").unwrap_err(), BuildError::Node(_)));
        assert_eq!(Client::new(["http://a:1"], "t\nu").unwrap_err(), BuildError::Token);
        let given = Duration::from_millis(99);
        let short = Client::builder().node("http://a:1").deadline(given).build();
        let error = short.unwrap_err();
        assert_eq!(error, BuildError::Deadline { given });
        assert!(error.to_string().contains("99ms") && error.to_string().contains("100ms"), "{error}");
    }

    #[test]
    fn debug_output_omits_the_token() {
        let client = Client::new(["http://a:1"], "hunter2").unwrap();
        assert!(!format!("{client:?} {:?}", Client::builder().token("hunter2")).contains("hunter2"));
    }
}
