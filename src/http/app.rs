//! State shared by all requests on a node.
use super::{
    auth::{OperatorToken, SecretHash},
    credentials::CredentialCache,
    openapi,
    places::TenantLimiter,
    plan::PlanLimiter,
    rate::RateLimit,
    stream::QuorumCheck,
};
use crate::raft::{Consensus, ReadPoint, Unavailable};
use bytes::Bytes;
use metrics_exporter_prometheus::PrometheusHandle;
use ringfence_protocol::{
    claims::{AUDIT_HEAD_TYPE, AuditHeadClaims},
    id::{ClusterId, Incarnation},
    jws::{Jwk, Jwks, KeySet, Signer25519},
};
use std::{
    num::NonZeroU32,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{sync::Semaphore, time::timeout};
use tokio_util::sync::CancellationToken;

/// Timeout for a linearizable read: longer than an election, but within the request timeout.
const READ_BARRIER_TIMEOUT: Duration = Duration::from_secs(4);

/// Maximum number of concurrent cluster status requests.
const MAX_STATUS_REQUESTS: usize = 64;

/// Configuration of a node's API.
#[derive(Debug)]
pub struct Settings {
    /// Keys for run credentials and grants. The first key that all nodes publish is used for signing, and all
    /// are used for verification. Must not be empty.
    pub signers: Vec<Signer25519>,
    /// SHA-256 of the operator's token.
    pub operator_token: SecretHash,
    /// Whether `/metrics` requires the operator token.
    pub metrics_need_token: bool,
    /// Time without a heartbeat response after which a member is reported unreachable. Equals the maximum
    /// election timeout.
    pub unreachable_after: Duration,
    /// Admission limits and timeouts.
    pub limits: Limits,
}

/// Admission limits and timeouts. Requests over a limit are rejected early.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of API requests in progress. Further requests get `503 overloaded`. Default: 4,096.
    pub requests: usize,
    /// Maximum number of requests waiting for or long-polling a queued lease. Further requests get
    /// `503 overloaded`. Default: 14,000.
    pub waiting: usize,
    /// Maximum number of open event streams. Further requests get `503 overloaded`. Default: 1,024.
    pub streams: usize,
    /// Maximum number of connections. At the limit, a new connection evicts the one that has been inactive
    /// longest. Default: 16,384.
    pub connections: usize,
    /// Maximum total size of a request's header names and values, in bytes. Default: 16 KiB.
    pub header_bytes: usize,
    /// Maximum size of a request body, in bytes. Default: 256 KiB.
    pub body_bytes: usize,
    /// Timeout for the TLS handshake and, separately, for receiving the request headers. Default: 10 s.
    pub head_timeout: Duration,
    /// Timeout for receiving a request body. Default: 10 s.
    pub body_timeout: Duration,
    /// Time after which an idle connection is closed. Default: 75 s.
    pub idle_timeout: Duration,
    /// Maximum time a client may go without reading any of a pending response. Default: 30 s.
    pub stall_timeout: Duration,
    /// Requests per second and burst size allowed for each token or run. Default: `None` (unlimited).
    pub rate: Option<(NonZeroU32, NonZeroU32)>,
    /// Capacity of the cache of verified run credentials. Default: 100,000.
    pub remembered_credentials: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            requests: 4096,
            waiting: 14_000,
            streams: 1024,
            connections: 16_384,
            header_bytes: 16 * 1024,
            body_bytes: 256 * 1024,
            head_timeout: Duration::from_secs(10),
            body_timeout: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(75),
            stall_timeout: Duration::from_secs(30),
            rate: None,
            remembered_credentials: 100_000,
        }
    }
}

/// An error initializing the API.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    /// No signing key is configured.
    #[error("no signing key is configured; add at least one file to signing.key_files")]
    NoSigningKey,
    /// The OpenAPI document could not be generated.
    #[error("failed to generate the OpenAPI document: {0}")]
    Document(String),
}

/// A cluster ID and its incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ClusterIncarnation {
    pub(super) cluster: ClusterId,
    pub(super) incarnation: Incarnation,
}

/// The consensus handle, keys and limits shared by all requests on a node. Holds no replicated state.
pub struct App {
    pub(super) consensus: Consensus,
    pub(super) operator: OperatorToken,
    pub(super) keys: KeySet,
    pub(super) credentials: CredentialCache,
    pub(super) metrics: PrometheusHandle,
    pub(super) metrics_need_token: bool,
    pub(super) unreachable_after: Duration,
    pub(super) slots: Arc<Semaphore>,
    /// Per-tenant shares of the request permits.
    pub(super) working: Arc<TenantLimiter>,
    /// Permits reserved for cluster status requests.
    pub(super) observers: Arc<Semaphore>,
    /// Permits for requests that wait for a lease.
    pub(super) waiting: Arc<TenantLimiter>,
    pub(super) plans: PlanLimiter,
    pub(super) streams: Arc<TenantLimiter>,
    pub(super) quorum: QuorumCheck,
    /// Permits for `/v1/revocations`.
    pub(super) holders: Arc<TenantLimiter>,
    pub(super) limits: Limits,
    pub(super) rate: Option<RateLimit>,
    /// Cancelled when shutdown begins.
    pub(super) draining: CancellationToken,
    /// The OpenAPI document, generated at startup.
    pub(super) document: Bytes,
    signers: Vec<Signer25519>,
    public: Vec<Jwk>,
    life: OnceLock<ClusterIncarnation>,
}

impl App {
    /// Creates the shared state. Cancelling `draining` signals shutdown to requests.
    ///
    /// # Errors
    /// Returns [`SettingsError`] if there is no signing key or the OpenAPI document cannot be generated.
    pub fn new(
        consensus: Consensus,
        metrics: PrometheusHandle,
        draining: CancellationToken,
        settings: Settings,
    ) -> Result<Arc<Self>, SettingsError> {
        let public: Vec<Jwk> = settings.signers.iter().map(Signer25519::verifier).collect();
        let keys = KeySet::new(&Jwks { keys: public.clone(), cluster: None });
        if settings.signers.is_empty() {
            return Err(SettingsError::NoSigningKey);
        }
        Ok(Arc::new(Self {
            consensus,
            operator: OperatorToken::new(settings.operator_token),
            keys,
            credentials: CredentialCache::new(settings.limits.remembered_credentials),
            metrics,
            metrics_need_token: settings.metrics_need_token,
            unreachable_after: settings.unreachable_after,
            slots: Arc::new(Semaphore::new(settings.limits.requests)),
            working: TenantLimiter::new(settings.limits.requests),
            observers: Arc::new(Semaphore::new(MAX_STATUS_REQUESTS)),
            waiting: TenantLimiter::new(settings.limits.waiting),
            plans: PlanLimiter::default(),
            quorum: QuorumCheck::default(),
            holders: TenantLimiter::new(settings.limits.connections.div_ceil(4)),
            streams: TenantLimiter::new(settings.limits.streams),
            limits: settings.limits,
            rate: settings.limits.rate.map(|(per_second, burst)| RateLimit::new(per_second, burst)),
            draining,
            document: openapi::document().map_err(|error| SettingsError::Document(error.to_string()))?.into(),
            signers: settings.signers,
            public,
            life: OnceLock::new(),
        }))
    }

    /// Ends open streams whenever the node loses its quorum. Never returns.
    pub(crate) async fn check_quorum(self: Arc<Self>) {
        self.quorum.run(&self.consensus).await;
    }

    /// Returns the signing key. All nodes publish it, so each accepts the others' signatures.
    pub(super) fn signer(&self) -> &Signer25519 {
        &self.signers[self.consensus.signing_key().min(self.signers.len() - 1)]
    }

    /// Signs a tree head of the audit journal.
    pub(crate) fn sign_audit_head(&self, claims: &AuditHeadClaims) -> Option<String> {
        let signed = self.signer().sign(AUDIT_HEAD_TYPE, claims);
        signed.inspect_err(|error| tracing::error!(%error, "failed to sign the audit tree head")).ok()
    }

    /// Returns all public keys, with the cluster ID once the cluster is bootstrapped.
    pub(super) fn jwks(&self) -> Jwks {
        Jwks { keys: self.public.clone(), cluster: self.cluster_incarnation().map(|life| life.cluster) }
    }

    /// Returns the cluster ID and incarnation, or `None` until the local state has them. They never change
    /// within a process.
    pub(super) fn cluster_incarnation(&self) -> Option<ClusterIncarnation> {
        if let Some(life) = self.life.get() {
            return Some(*life);
        }
        let read = self.consensus.read(|state, _| {
            state.identity().map(|genesis| ClusterIncarnation {
                cluster: genesis.cluster,
                incarnation: genesis.incarnation,
            })
        })?;
        Some(*self.life.get_or_init(|| read))
    }

    /// Waits until the local state includes all previously acknowledged writes.
    ///
    /// The wait has a timeout, because a partitioned leader could wait for a quorum indefinitely.
    pub(super) async fn read_barrier(&self) -> Result<ReadPoint, Unavailable> {
        timeout(READ_BARRIER_TIMEOUT, self.consensus.read_point()).await.unwrap_or(Err(Unavailable::NoLeader))
    }

    /// Returns the revision for a log index, or `None` before bootstrap.
    pub(super) fn revision(&self, index: u64) -> Option<String> {
        self.cluster_incarnation().map(|life| format!("{}-{index}", life.incarnation))
    }
}

impl std::fmt::Debug for App {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("App").field("limits", &self.limits).finish_non_exhaustive()
    }
}
