//! State shared by all requests on a node.
use super::{
    handlers::{cluster_health::HealthCache, plan::PlanLimiter, stream::QuorumCheck},
    middleware::{
        auth::{OperatorToken, SecretHash},
        credential_cache::{CredentialCache, VerifiedCredential},
        rate_limit::RateLimit,
        tenant_limit::TenantLimiter,
    },
};
use crate::{
    config::limits::Limits,
    raft::{Consensus, ReadPoint, Unavailable},
};
use bytes::Bytes;
use metrics_exporter_prometheus::PrometheusHandle;
use ringfence_console::Console;
use ringfence_protocol::{
    claims::{AUDIT_HEAD_TYPE, AuditHeadClaims, GrantClaims},
    id::{ClusterId, Incarnation},
    jws::{Jwk, Jwks, KeySet, Signer25519},
};
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{
    sync::{OnceCell, Semaphore},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

/// Timeout for a linearizable read: longer than an election, but within the request timeout.
const READ_BARRIER_TIMEOUT: Duration = Duration::from_secs(4);

/// Maximum number of grants whose signature check is cached.
const MAX_CACHED_GRANTS: usize = 8192;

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
    /// The web console, unless it is disabled.
    pub console: Option<Console>,
}

/// An error initializing the API.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    /// No signing key is configured.
    #[error("no signing key is configured; add at least one file to signing.key_files")]
    NoSigningKey,
}

/// A cluster ID and its incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClusterIncarnation {
    pub(crate) cluster: ClusterId,
    pub(crate) incarnation: Incarnation,
}

/// The consensus handle, keys and limits shared by all requests on a node. Holds no replicated state.
pub struct App {
    pub(crate) consensus: Consensus,
    pub(crate) operator: OperatorToken,
    pub(crate) keys: KeySet,
    pub(crate) credentials: CredentialCache<VerifiedCredential>,
    /// The claims of the grants that `/v1/verify` has authenticated, without their scopes.
    pub(crate) grants: CredentialCache<Arc<GrantClaims>>,
    pub(crate) metrics: PrometheusHandle,
    pub(crate) metrics_need_token: bool,
    pub(crate) unreachable_after: Duration,
    pub(crate) slots: Arc<Semaphore>,
    /// Per-tenant shares of the request permits.
    pub(crate) working: Arc<TenantLimiter>,
    /// Permits reserved for cluster status requests.
    pub(crate) observers: Arc<Semaphore>,
    /// Permits for requests that wait for a lease.
    pub(crate) waiting: Arc<TenantLimiter>,
    pub(crate) plans: PlanLimiter,
    pub(crate) streams: Arc<TenantLimiter>,
    pub(crate) quorum: QuorumCheck,
    /// Permits for `/v1/revocations`.
    pub(crate) holders: Arc<TenantLimiter>,
    pub(crate) limits: Limits,
    pub(crate) rate: Option<RateLimit>,
    /// Cancelled when shutdown begins.
    pub(crate) draining: CancellationToken,
    /// The OpenAPI document. It is generated on first use, which takes about 10 MiB.
    pub(crate) document: OnceCell<Bytes>,
    pub(crate) console: Option<Arc<Console>>,
    pub(crate) health: HealthCache,
    signers: Vec<Signer25519>,
    public: Vec<Jwk>,
    cluster: OnceLock<ClusterIncarnation>,
    revision_prefix: OnceLock<String>,
}

impl App {
    /// Creates the shared state. Cancelling `draining` signals shutdown to requests.
    ///
    /// # Errors
    /// Returns [`SettingsError`] if there is no signing key.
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
            grants: CredentialCache::new(MAX_CACHED_GRANTS),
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
            document: OnceCell::new(),
            console: settings.console.map(Arc::new),
            health: HealthCache::default(),
            signers: settings.signers,
            public,
            cluster: OnceLock::new(),
            revision_prefix: OnceLock::new(),
        }))
    }

    /// Ends open streams whenever the node loses its quorum. Never returns.
    pub(crate) async fn check_quorum(self: Arc<Self>) {
        self.quorum.run(&self.consensus).await;
    }

    /// Returns the signing key. All nodes publish it, so each accepts the others' signatures.
    pub(crate) fn signer(&self) -> &Signer25519 {
        &self.signers[self.consensus.signing_key().min(self.signers.len() - 1)]
    }

    /// Signs a tree head of the audit journal.
    pub(crate) fn sign_audit_head(&self, claims: &AuditHeadClaims) -> Option<String> {
        let signed = self.signer().sign(AUDIT_HEAD_TYPE, claims);
        signed.inspect_err(|error| tracing::error!(%error, "failed to sign the audit tree head")).ok()
    }

    /// Returns all public keys, with the cluster ID once the cluster is bootstrapped.
    pub(crate) fn jwks(&self) -> Jwks {
        Jwks {
            keys: self.public.clone(),
            cluster: self.cluster_incarnation().map(|incarnation| incarnation.cluster),
        }
    }

    /// Returns the cluster ID and incarnation, or `None` until the local state has them. They never change
    /// within a process.
    pub(crate) fn cluster_incarnation(&self) -> Option<ClusterIncarnation> {
        if let Some(cluster) = self.cluster.get() {
            return Some(*cluster);
        }
        let read = self.consensus.read(|state, _| {
            state.identity().map(|genesis| ClusterIncarnation {
                cluster: genesis.cluster,
                incarnation: genesis.incarnation,
            })
        })?;
        Some(*self.cluster.get_or_init(|| read))
    }

    /// Waits until the local state includes all previously acknowledged writes.
    ///
    /// The wait has a timeout, because a partitioned leader could wait for a quorum indefinitely.
    pub(crate) async fn read_barrier(&self) -> Result<ReadPoint, Unavailable> {
        timeout(READ_BARRIER_TIMEOUT, self.consensus.read_point()).await.unwrap_or(Err(Unavailable::NoLeader))
    }

    /// Returns the revision for a log index, or `None` before bootstrap.
    pub(crate) fn revision(&self, index: u64) -> Option<String> {
        let cluster = self.cluster_incarnation()?;
        let prefix = self.revision_prefix.get_or_init(|| format!("{}-", cluster.incarnation));
        Some([prefix.as_str(), itoa::Buffer::new().format(index)].concat())
    }
}

impl std::fmt::Debug for App {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("App").field("limits", &self.limits).finish_non_exhaustive()
    }
}
