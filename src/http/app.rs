//! What all requests of a node share.
use super::{
    auth::{OperatorToken, SecretHash},
    credentials::Credentials,
    openapi,
    places::Places,
    plan::Plans,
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

/// How long the newest state is waited for: longer than any election, and within what a request may take.
const CONFIRM_LIMIT: Duration = Duration::from_secs(4);

/// How many may ask at once how the cluster is.
const OBSERVERS: usize = 64;

/// What a node's API is told.
#[derive(Debug)]
pub struct Settings {
    /// The keys of run credentials and grants: the first that all nodes publish signs, all verify. Not empty.
    pub signers: Vec<Signer25519>,
    /// SHA-256 of the operator's token.
    pub operator_token: SecretHash,
    /// Whether `/metrics` wants the operator's token.
    pub metrics_need_token: bool,
    /// After how long without an answer to a heartbeat a member is called unreachable: the longest election.
    pub unreachable_after: Duration,
    /// Bounds of what is taken at once.
    pub limits: Limits,
}

/// Bounds of what is taken at once; beyond them a request is refused before it costs anything.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Requests of the API that are being worked on; more are answered with `503 overloaded`.
    pub requests: usize,
    /// Requests that wait in the queue for a lease, or follow one that does; more are answered with `503 overloaded`.
    pub waiting: usize,
    /// Streams that are open; more are answered with `503 overloaded`.
    pub streams: usize,
    /// Connections. Where there are as many, the one that has been silent longest makes room for a new one.
    pub connections: usize,
    /// The most bytes of all header names and values of a request.
    pub header_bytes: usize,
    /// The most bytes of a body.
    pub body_bytes: usize,
    /// How long a TLS handshake, and then the head of a request, may take to arrive.
    pub head_timeout: Duration,
    /// How long a body may take to arrive.
    pub body_timeout: Duration,
    /// How long a connection is kept on which nothing is asked.
    pub idle_timeout: Duration,
    /// How long a client may take nothing of an answer that is ready for it.
    pub stall_timeout: Duration,
    /// Requests a second of one token or run, and how many of them may come at once; `None`: no limit.
    pub rate: Option<(NonZeroU32, NonZeroU32)>,
    /// Run credentials whose signatures are remembered as checked.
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

/// Why an API can't be served with these settings.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    /// Nothing to sign with.
    #[error("there is no signing key: name at least one file in signing.key_files")]
    NoSigningKey,
    /// The description of the API can't be written.
    #[error("the OpenAPI document can't be written: {0}")]
    Document(String),
}

/// One life of one cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Life {
    pub(super) cluster: ClusterId,
    pub(super) incarnation: Incarnation,
}

/// What all requests of a node share: consensus, keys, limits. It holds no state of the cluster.
pub struct App {
    pub(super) consensus: Consensus,
    pub(super) operator: OperatorToken,
    pub(super) keys: KeySet,
    pub(super) credentials: Credentials,
    pub(super) metrics: PrometheusHandle,
    pub(super) metrics_need_token: bool,
    pub(super) unreachable_after: Duration,
    pub(super) slots: Arc<Semaphore>,
    /// Which tenants have them.
    pub(super) working: Arc<Places>,
    /// Places of their own for those who ask how the cluster is.
    pub(super) observers: Arc<Semaphore>,
    /// One for each request that may wait for somebody else.
    pub(super) waiting: Arc<Places>,
    pub(super) plans: Plans,
    pub(super) streams: Arc<Places>,
    pub(super) quorum: QuorumCheck,
    /// Permits for `/v1/revocations`.
    pub(super) holders: Arc<Places>,
    pub(super) limits: Limits,
    pub(super) rate: Option<RateLimit>,
    /// Cancelled when the node begins to stop.
    pub(super) draining: CancellationToken,
    /// The OpenAPI document, written once.
    pub(super) document: Bytes,
    signers: Vec<Signer25519>,
    public: Vec<Jwk>,
    life: OnceLock<Life>,
}

impl App {
    /// Puts together what requests share. `draining` tells them that the node is about to stop.
    ///
    /// # Errors
    /// [`SettingsError`]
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
            credentials: Credentials::new(settings.limits.remembered_credentials),
            metrics,
            metrics_need_token: settings.metrics_need_token,
            unreachable_after: settings.unreachable_after,
            slots: Arc::new(Semaphore::new(settings.limits.requests)),
            working: Places::new(settings.limits.requests),
            observers: Arc::new(Semaphore::new(OBSERVERS)),
            waiting: Places::new(settings.limits.waiting),
            plans: Plans::default(),
            quorum: QuorumCheck::default(),
            holders: Places::new(settings.limits.connections.div_ceil(4)),
            streams: Places::new(settings.limits.streams),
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

    /// The key that signs: one that all nodes publish, so that none of them refuses what another one has signed.
    pub(super) fn signer(&self) -> &Signer25519 {
        &self.signers[self.consensus.signing_key().min(self.signers.len() - 1)]
    }

    /// Signs a head of the audit journal.
    pub(crate) fn sign_audit_head(&self, claims: &AuditHeadClaims) -> Option<String> {
        let signed = self.signer().sign(AUDIT_HEAD_TYPE, claims);
        signed
            .inspect_err(|error| tracing::error!(%error, "a head of the audit journal can't be signed"))
            .ok()
    }

    /// The public halves of all keys, with the cluster whose they are, once it has begun.
    pub(super) fn jwks(&self) -> Jwks {
        Jwks { keys: self.public.clone(), cluster: self.life().map(|life| life.cluster) }
    }

    /// The cluster's present life; `None` before this node's state has it. It never changes within a process.
    pub(super) fn life(&self) -> Option<Life> {
        if let Some(life) = self.life.get() {
            return Some(*life);
        }
        let read = self.consensus.read(|state, _| {
            state
                .identity()
                .map(|genesis| Life { cluster: genesis.cluster, incarnation: genesis.incarnation })
        })?;
        Some(*self.life.get_or_init(|| read))
    }

    /// Waits until this node's state is as new as everything acknowledged before; not for longer than a caller would.
    ///
    /// A leader that has lost the others may wait for their confirmation for good.
    pub(super) async fn confirm(&self) -> Result<ReadPoint, Unavailable> {
        timeout(CONFIRM_LIMIT, self.consensus.read_point()).await.unwrap_or(Err(Unavailable::NoLeader))
    }

    /// The revision of the state at a log index; `None` before the cluster has begun.
    pub(super) fn revision(&self, index: u64) -> Option<String> {
        self.life().map(|life| format!("{}-{index}", life.incarnation))
    }
}

impl std::fmt::Debug for App {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("App").field("limits", &self.limits).finish_non_exhaustive()
    }
}
