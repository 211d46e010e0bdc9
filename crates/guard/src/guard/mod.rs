//! The guard's entry points: authentication, admission, writes and store maintenance.
#[cfg(feature = "cluster-no-provider")]
mod activity;
mod events;
mod external;
mod identity;
mod online;
mod outbox;
mod recovery;
mod unstored;
#[cfg(feature = "cluster-no-provider")]
pub(crate) mod work;

use crate::{
    admission::{Admission, Effect, Verdict},
    clock::{Clock, SystemClock},
    effects::{
        outbox::{OutboxMessage, RECEIPTS, UNSIGNED_RECEIPTS},
        receipt::{Receipt, Stage},
    },
    error::GuardError,
    fence::Expiry,
    idempotency::{attempt::Attempt, preview, response::Done},
    realm::Realm,
    refusal::{Reason, Refusal},
    transaction::{InProcess, Transaction, poll_once},
    verify::{VerifiedApproval, VerifiedGrant, Verifier},
};
use ringfence_protocol::{ErrorCode, Problem, api::FenceEvent, jws::Signer25519};
use sha2::{Digest, Sha256};
use std::hash::{BuildHasher, RandomState};
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};
#[cfg(feature = "cluster-no-provider")]
use std::{fmt, pin::Pin, sync::Mutex};
use unstored::Unstored;
#[cfg(feature = "cluster-no-provider")]
use work::{TaskResult, Work};

/// Guards a service's resources for one cluster and tenant.
///
/// Cheap to clone. High-water marks and operation records live in the store passed to each call.
#[derive(Debug, Clone)]
pub struct Guard {
    pub(crate) verifier: Arc<Verifier>,
    pub(crate) unstored: Arc<Unstored>,
    clock: Arc<dyn Clock>,
    pub(crate) expiry: Expiry,
    keeping: RetentionConfig,
    /// Shared by all clones, so that the background task evicts no response that one of them would replay.
    longest_retention_ms: Arc<AtomicU64>,
    pub(crate) has_receipts: bool,
    /// Without one, the receipts are unsigned.
    signer: Option<Arc<Signer25519>>,
    /// A random ID, under which this guard claims outbox messages.
    pub(crate) claimant: u64,
    /// The tasks of [`Guard::connect`], which stop when the last clone is dropped.
    #[cfg(feature = "cluster-no-provider")]
    _tasks: Option<Arc<tokio::task::JoinSet<()>>>,
    #[cfg(feature = "cluster-no-provider")]
    pub(crate) lookups: Option<Arc<Lookups>>,
    #[cfg(feature = "cluster-no-provider")]
    pub(crate) activity: Arc<activity::Activity>,
}

/// Retention limits for stored responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetentionConfig {
    /// Time during which a response is replayed, in milliseconds. Default: 24 hours.
    ///
    /// Must be at least the retry window advertised to clients. A later retry fails with `key_retired` and is
    /// never executed.
    pub retention_ms: u64,
    /// Maximum size of a stored response body, in bytes. Default: 64 KiB.
    ///
    /// If a body is larger, a retry fails with `answer_too_large` and is never executed.
    pub max_answer_bytes: usize,
}

impl Default for RetentionConfig {
    fn default() -> Self {
        Self { retention_ms: 24 * 3_600_000, max_answer_bytes: 64 * 1024 }
    }
}

impl Guard {
    /// Creates a guard that uses the system clock and rejects grants 5 s after they expire.
    #[must_use]
    pub fn new(verifier: Verifier) -> Self {
        #[cfg(feature = "planted")]
        ringfence_protocol::planted::plant_from_environment()
            .expect("the environment must name a known injected bug");
        #[cfg(any(feature = "axum", feature = "cluster-no-provider"))]
        crate::telemetry::describe();

        Self {
            verifier: Arc::new(verifier),
            unstored: Arc::default(),
            clock: Arc::new(SystemClock::default()),
            expiry: Expiry::default(),
            keeping: RetentionConfig::default(),
            longest_retention_ms: Arc::new(RetentionConfig::default().retention_ms.into()),
            has_receipts: false,
            signer: None,
            claimant: RandomState::new().hash_one(std::process::id()),
            #[cfg(feature = "cluster-no-provider")]
            _tasks: None,
            #[cfg(feature = "cluster-no-provider")]
            lookups: None,
            #[cfg(feature = "cluster-no-provider")]
            activity: Arc::default(),
        }
    }

    /// Sets the grant expiry policy.
    #[must_use]
    pub fn with_expiry(mut self, expiry: Expiry) -> Self {
        self.expiry = expiry;
        self
    }

    /// Sets the retention limits for stored responses.
    #[must_use]
    pub fn with_retention(mut self, retention: RetentionConfig) -> Self {
        self.longest_retention_ms.fetch_max(retention.retention_ms, Ordering::Relaxed);
        self.keeping = retention;
        self
    }

    /// Enables receipts, signed with the service's key and stored in the same transaction as each decision.
    ///
    /// A guard that is connected to the cluster delivers them. Otherwise the service must, from the [`RECEIPTS`] topic
    /// of the [`outbox`](crate::effects::outbox).
    /// Convert each with [`receipt_for_cluster`](crate::receipt_for_cluster), send it with `Client::add_receipt`, then
    /// call [`Guard::sent`].
    ///
    /// If the database has protected tables, a signature costs each write a further round trip, because it covers the
    /// changed resources.
    #[must_use]
    pub fn with_receipts(mut self, signer: Signer25519) -> Self {
        (self.has_receipts, self.signer) = (true, Some(Arc::new(signer)));
        self
    }

    #[cfg(feature = "cluster-no-provider")]
    pub(crate) fn with_tasks(self, tasks: tokio::task::JoinSet<()>) -> Self {
        Self { _tasks: Some(Arc::new(tasks)), ..self }
    }

    /// Sets the time source.
    #[must_use]
    pub fn with_clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.clock = clock;
        self
    }

    /// Returns the retention limits for stored responses.
    #[must_use]
    pub const fn retention(&self) -> RetentionConfig {
        self.keeping
    }

    /// Verifies a grant's signature, cluster and tenant, fetching the keys if the signing key is unknown.
    ///
    /// A connected guard that has been idle first checks whether its database has lost revocations, as in a failover. So
    /// call this before you take the write's connection.
    ///
    /// # Errors
    /// Returns [`Reason::Unauthenticated`](crate::Reason::Unauthenticated) if verification fails.
    pub async fn authenticate(&self, token: &str) -> Result<VerifiedGrant, Refusal> {
        let grant = self.verifier.verify(token).await;
        #[cfg(feature = "cluster-no-provider")]
        if grant.is_ok() {
            self.activity.wait_for_store_check().await;
        }
        grant
    }

    /// Verifies a grant synchronously, using only cached keys.
    ///
    /// # Errors
    /// Returns [`Reason::Unauthenticated`](crate::Reason::Unauthenticated) if verification fails.
    pub fn authenticate_cached(&self, token: &str) -> Result<VerifiedGrant, Refusal> {
        self.verifier.verify_cached(token)
    }

    /// Verifies an approval's signature, cluster and tenant. Admission later checks that it matches the
    /// write.
    ///
    /// # Errors
    /// Returns [`Reason::ApprovalMismatch`](crate::Reason::ApprovalMismatch) if verification fails.
    pub async fn authenticate_approval(&self, token: &str) -> Result<VerifiedApproval, Refusal> {
        self.verifier.verify_approval(token).await
    }

    /// Verifies an approval synchronously, using only cached keys.
    ///
    /// # Errors
    /// Returns [`Reason::ApprovalMismatch`](crate::Reason::ApprovalMismatch) if verification fails.
    pub fn authenticate_approval_cached(&self, token: &str) -> Result<VerifiedApproval, Refusal> {
        self.verifier.verify_approval_cached(token)
    }

    /// Commits the high-water marks raised by a rejected attempt, and returns the rejection.
    pub(crate) async fn refuse<S: Transaction>(
        &self,
        transaction: S,
        attempt: &Attempt,
        reason: Reason,
    ) -> Result<Done, GuardError<S::Error>> {
        let refusal = Refusal::from(reason).about(&attempt.command.request().resource);
        if attempt.preview {
            return preview::build_result(attempt, None, Some(refusal.into()));
        }
        let receipt =
            Receipt::of(attempt, Stage::Rejected, self.now_unix_ms()).refused_with(&refusal.clone().into());
        self.commit(transaction, &receipt).await?;
        Err(refusal.into())
    }

    /// Raises the high-water marks for a grant sent with a read, so that the store rejects older conflicting
    /// grants.
    ///
    /// On PostgreSQL, a failed commit of a write loses its high-water marks. With your own transaction or with sqlx,
    /// call this with the write's grant after such an error.
    ///
    /// # Errors
    /// Returns [`GuardError`] if the store fails. The high-water marks may not have been raised.
    pub async fn observe_in<S: Transaction>(
        &self,
        mut transaction: S,
        grant: &VerifiedGrant,
    ) -> Result<(), GuardError<S::Error>> {
        self.verifier.check_realm(grant.claims())?;
        transaction.observe(grant.claims()).await?;
        transaction.commit().await
    }

    /// Raises the high-water marks for a grant in an in-process store.
    ///
    /// # Errors
    /// See [`Guard::observe_in`].
    pub fn observe<S: InProcess>(
        &self,
        transaction: S,
        grant: &VerifiedGrant,
    ) -> Result<(), GuardError<S::Error>> {
        poll_once(self.observe_in(transaction, grant))
    }

    /// Atomically applies events from the fence stream, so that stale holders are rejected even before a
    /// newer holder writes.
    ///
    /// Events are unsigned, so they must be read from this guard's cluster with a token for its tenant.
    /// Duplicate and late events are harmless because high-water marks only increase. Retry a failed batch
    /// before requesting a later revision.
    ///
    /// # Errors
    /// Returns [`GuardError`] if the store fails. The events may not have been applied.
    pub async fn learn_in<S: Transaction>(
        &self,
        mut transaction: S,
        events: &[FenceEvent],
    ) -> Result<(), GuardError<S::Error>> {
        transaction.learn(self.realm(), events, self.clock.unix_ms()).await?;
        transaction.commit().await
    }

    /// Applies events from the fence stream to an in-process store.
    ///
    /// # Errors
    /// See [`Guard::learn_in`].
    pub fn learn<S: InProcess>(
        &self,
        transaction: S,
        events: &[FenceEvent],
    ) -> Result<(), GuardError<S::Error>> {
        poll_once(self.learn_in(transaction, events))
    }

    /// Evicts this cluster's and tenant's responses that are past retention, and returns their number.
    ///
    /// A guard from `Guard::connect` does this in the background, for responses that are at least a day old. Retention
    /// is enforced regardless. Operation records are never deleted, so late retries are still recognized. Unresolved
    /// operations are left intact.
    ///
    /// # Errors
    /// Returns [`GuardError`] if the store fails.
    pub async fn retire<S: Transaction>(&self, mut transaction: S) -> Result<u64, GuardError<S::Error>> {
        let ended_before = self.clock.unix_ms().saturating_sub(self.keeping.retention_ms);
        let retired = transaction.retire_before(self.realm(), ended_before).await?;
        transaction.commit().await?;
        Ok(retired)
    }

    /// Returns a clone with the longest retention that any clone has had.
    #[cfg(feature = "cluster-no-provider")]
    pub(crate) fn with_longest_retention(&self) -> Self {
        let retention_ms = self.longest_retention_ms.load(Ordering::Relaxed);
        self.clone().with_retention(RetentionConfig { retention_ms, ..self.keeping })
    }

    pub(crate) fn realm(&self) -> &Realm {
        self.verifier.realm()
    }

    pub(crate) async fn check_attempt<S: Transaction>(
        &self,
        transaction: &mut S,
        attempt: &Attempt,
        effect: Effect,
    ) -> Result<Verdict, GuardError<S::Error>> {
        // Read first, because an event leaves the memory once the store has it.
        let revocation = self.unstored.rejection(attempt);
        let verdict = transaction.judge(&self.admission(attempt, effect)?).await?;
        // A freeze replaces the errors that would end the write or send it to an approver.
        if let Verdict::Refused(
            Reason::GrantExpired { .. } | Reason::ApprovalRequired | Reason::ApprovalExpired,
        ) = verdict
            && let Some(frozen @ Reason::Frozen { .. }) = revocation
        {
            return Ok(Verdict::Refused(frozen));
        }
        if let (Verdict::Permitted { permit, .. }, Some(reason)) = (&verdict, revocation)
            && (permit.needs_approval() || reason != Reason::ApprovalWithdrawn)
        {
            return Err(Refusal::from(reason).about(&attempt.command.request().resource).into());
        }
        Ok(crate::admission::route::check(verdict, attempt))
    }

    /// Builds the admission request, rejecting a grant that was verified for another cluster or tenant.
    pub(crate) fn admission<'a>(
        &'a self,
        attempt: &'a Attempt,
        effect: Effect,
    ) -> Result<Admission<'a>, Refusal> {
        let resource = &attempt.command.request().resource;
        self.verifier.check_realm(attempt.grant.claims()).map_err(|refusal| refusal.about(resource))?;
        let (expiry, retention_ms) = (self.expiry, self.keeping.retention_ms);
        Ok(Admission { attempt, effect, expiry, retention_ms, clock: &*self.clock })
    }

    /// Commits a decision, with its receipt if receipts are enabled, and emits a `tracing` event.
    pub(crate) async fn commit<S: Transaction>(
        &self,
        mut transaction: S,
        receipt: &Receipt<'_>,
    ) -> Result<(), GuardError<S::Error>> {
        if let Some(message) = self.receipt_message(receipt)? {
            transaction.post(self.realm(), &message).await?;
        }
        self.commit_stored(transaction, receipt).await
    }

    /// Like [`Self::commit`], for a transaction that already has the receipt.
    #[cfg_attr(
        not(feature = "tracing"),
        expect(unused_variables, reason = "only the event needs the receipt")
    )]
    pub(crate) async fn commit_stored<S: Transaction>(
        &self,
        transaction: S,
        receipt: &Receipt<'_>,
    ) -> Result<(), GuardError<S::Error>> {
        let committed = transaction.commit().await;
        self.note_activity();
        #[cfg(feature = "tracing")]
        if committed.is_ok() {
            receipt.emit_event();
        }
        committed
    }

    /// Wakes the background tasks. Even a commit that has failed may have stored a receipt.
    #[cfg_attr(
        not(feature = "cluster-no-provider"),
        expect(clippy::unused_self, reason = "there are no tasks")
    )]
    pub(crate) fn note_activity(&self) {
        #[cfg(feature = "cluster-no-provider")]
        self.activity.note();
    }

    pub(crate) const fn signs_receipts(&self) -> bool {
        self.signer.is_some()
    }

    /// Wraps the receipt in an outbox message, if receipts are enabled.
    pub(crate) fn receipt_message(&self, receipt: &Receipt<'_>) -> Result<Option<OutboxMessage>, Problem> {
        if !self.has_receipts {
            return Ok(None);
        }
        let (topic, body) = match &self.signer {
            Some(signer) => (RECEIPTS, receipt.sign(signer).map_err(|error| error.to_string())),
            None => (UNSIGNED_RECEIPTS, receipt.to_unsigned().map_err(|error| error.to_string())),
        };
        let body = body.map_err(|error| {
            Problem::new(ErrorCode::Internal, format!("failed to encode the receipt: {error}"))
        })?;
        let key = hex::encode(&Sha256::digest(&body)[..16]);
        Ok(Some(OutboxMessage { key, topic: topic.to_owned(), body, sender: None }))
    }

    pub(crate) fn now_unix_ms(&self) -> u64 {
        self.clock.unix_ms()
    }
}

/// Background work that needs one transaction.
#[derive(Debug)]
#[cfg(feature = "cluster-no-provider")]
pub struct StoreTask {
    pub(crate) guard: Guard,
    pub(crate) work: Work,
}

#[cfg(feature = "cluster-no-provider")]
pub(crate) type Runner = dyn Fn(StoreTask) -> Pin<Box<dyn Future<Output = TaskResult> + Send>> + Send + Sync;

/// The store in which a guard answers lookups.
#[cfg(feature = "cluster-no-provider")]
pub(crate) struct Lookups {
    /// Names the database, so that a worker knows which writes and lookups have reached the same one. It is random
    /// unless the store has an ID.
    pub(crate) id: Mutex<String>,
    pub(crate) first_read: tokio::sync::OnceCell<()>,
    pub(crate) run: Box<Runner>,
}

#[cfg(feature = "cluster-no-provider")]
impl fmt::Debug for Lookups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lookups").field("id", &self.id).finish_non_exhaustive()
    }
}
