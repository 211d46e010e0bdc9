//! Local state of a held lease: its deadline, or the reason it was lost.
//!
//! [`Shared`] guarantees that a lease is lost at its deadline regardless of the network, and that the loss
//! happens once and is final. This module sends no requests.
use super::{claims::freeze_of, deadline::local_deadline};
use crate::{
    clock::{BootInstant, Clock},
    lost::Lost,
};
use ringfence_protocol::{Fence, LeaseId, RunId, Scope, api::Lease};
use std::{
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Clock polling interval. Timers stop during suspend, but the clock does not.
pub(super) const TICK: Duration = Duration::from_millis(200);
const MAX_GRANT_WAIT: Duration = Duration::from_secs(5);

/// Local status of a lease.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Status {
    /// The lease is held.
    Held,
    /// The lease is held, but renewals are failing. Work can continue until the lease is lost.
    Unreachable,
    /// The lease is held, but renewals do not extend it until progress is
    /// [reported](LeaseView::report_progress).
    Stalling,
    /// The lease is no longer usable.
    Over(Lost),
}

/// Proof of a lease that its holder presents to a target.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Authority {
    /// The lease.
    pub lease: LeaseId,
    /// The lease's fencing token.
    pub fence: Fence,
    /// The latest signed grant, for the `Ringfence-Grant` header.
    pub grant: Arc<str>,
}

impl fmt::Debug for Authority {
    // A grant is a credential and must not be logged.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Authority({}, fence {})", self.lease, self.fence)
    }
}

/// The constraint that determines a lease's deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DeadlineCause {
    /// The TTL, which the next renewal extends.
    Renewal,
    /// The stall timeout, which progress extends.
    Progress,
    /// A limit that cannot be extended.
    Limit,
}

impl DeadlineCause {
    const fn lost(self) -> Lost {
        match self {
            Self::Renewal => Lost::DeadlinePassed,
            Self::Progress => Lost::NoProgress,
            Self::Limit => Lost::LimitReached,
        }
    }

    const fn status(self) -> Status {
        match self {
            Self::Renewal | Self::Limit => Status::Held,
            Self::Progress => Status::Stalling,
        }
    }
}

#[derive(Debug)]
enum LocalState {
    Held {
        deadline: BootInstant,
        bound: DeadlineCause,
        authority: Authority,
        grant_requested: BootInstant,
        frozen: Option<String>,
    },
    Over(Lost),
}

/// Progress counters for the work under a lease.
#[derive(Debug, Default)]
struct Progress {
    /// Highest value reported locally.
    reported: Option<u64>,
    /// Highest value in an acknowledged renewal.
    acknowledged: Option<u64>,
    /// The time of the grant, or of the last renewal whose progress had increased.
    moved_at: BootInstant,
}

/// A successful renewal of one lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LeaseExtension {
    pub(crate) expires_in: Duration,
    pub(crate) grant: Option<String>,
    /// The reason for a freeze, if the response states one beside the grant.
    pub(crate) frozen: Option<String>,
    /// Progress sent in the request.
    pub(crate) progress: Option<u64>,
}

#[derive(Debug)]
struct Shared {
    id: LeaseId,
    run: RunId,
    fence: Fence,
    members: Vec<Scope>,
    margin: Duration,
    /// Remaining time after a renewal that no limit shortens.
    full_ttl: Duration,
    ttl: Duration,
    stall: Option<Duration>,
    clock: Arc<dyn Clock>,
    progress: Mutex<Progress>,
    state: Mutex<LocalState>,
    // Both are updated together with `state`, under its lock.
    status: watch::Sender<Status>,
    grants: watch::Sender<Authority>,
    over: CancellationToken,
    /// Whether a guard has asked for a newer grant, so that the next renewal is due now.
    wants_renewal: AtomicBool,
}

/// A non-owning view of a held lease. Clones share state, and no view keeps the lease alive.
#[derive(Debug, Clone)]
pub struct LeaseView(Arc<Shared>);

impl LeaseView {
    /// Returns the lease ID.
    #[must_use]
    pub fn id(&self) -> LeaseId {
        self.0.id
    }

    /// Returns the run that holds the lease.
    #[must_use]
    pub fn run(&self) -> RunId {
        self.0.run
    }

    /// Returns the lease's fencing token, which never changes.
    #[must_use]
    pub fn fence(&self) -> Fence {
        self.0.fence
    }

    /// Returns the member that the cluster has chosen, if the request or the job has a pool.
    #[must_use]
    pub fn chosen(&self) -> Option<&Scope> {
        self.0.members.first()
    }

    /// Returns all members that the cluster has chosen, in the order of the pool.
    #[must_use]
    pub fn members(&self) -> &[Scope] {
        &self.0.members
    }

    /// Returns the grant to present to a target, if the lease is still valid and is not frozen.
    ///
    /// This reads the clock directly, so it is correct even if the runtime is delayed. After a loss it
    /// always fails. A freeze shows with the next renewal.
    ///
    /// The lease can still end before a write arrives. Only the target's fence check rejects a late write.
    ///
    /// # Errors
    /// [`Lost`] with the reason. After [`Lost::Frozen`], call [`wait_while_frozen`](Self::wait_while_frozen) to continue.
    pub fn check(&self) -> Result<Authority, Lost> {
        let authority = self.authority()?;
        self.freeze_reason().map_or(Ok(authority), |reason| Err(Lost::Frozen(reason)))
    }

    /// Like [`Self::check`], for the client's own requests, which a freeze only delays.
    pub(crate) fn authority(&self) -> Result<Authority, Lost> {
        self.current_authority().map(|(authority, _)| authority)
    }

    /// Returns the reason for the freeze that keeps a held lease from writing.
    pub(super) fn freeze_reason(&self) -> Option<String> {
        let mut state = self.lock();
        self.end_if_due(&mut state);
        if let LocalState::Held { frozen, .. } = &*state { frozen.clone() } else { None }
    }

    /// Returns the time until the local deadline, or zero if the lease is lost.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.current_authority().map_or(Duration::ZERO, |(_, remaining)| remaining)
    }

    /// Returns the reason the lease was lost, if any.
    #[must_use]
    pub fn lost(&self) -> Option<Lost> {
        self.authority().err()
    }

    /// Waits until the lease is no longer usable.
    pub async fn cancelled(&self) {
        self.0.over.cancelled().await;
    }

    /// Returns a token that is cancelled when the lease is no longer usable.
    #[must_use]
    pub fn cancellation(&self) -> CancellationToken {
        self.0.over.child_token()
    }

    /// Subscribes to the lease's status.
    #[must_use]
    pub fn status(&self) -> watch::Receiver<Status> {
        self.0.status.subscribe()
    }

    /// Subscribes to the latest grant.
    #[must_use]
    pub fn grants(&self) -> watch::Receiver<Authority> {
        self.0.grants.subscribe()
    }

    /// Returns whether the lease has `stall_ms` and so requires [progress reports](Self::report_progress).
    #[must_use]
    pub fn needs_progress(&self) -> bool {
        self.0.stall.is_some()
    }

    /// Reports progress as an increasing counter. Lower values are ignored.
    ///
    /// The value is sent with the next renewal. A lease with `stall_ms` stays alive only while it increases.
    /// Other leases ignore it.
    pub fn report_progress(&self, progress: u64) {
        let mut known = self.progress_lock();
        known.reported = known.reported.max(Some(progress));
    }

    /// Reports progress without a counter of the caller's.
    pub(crate) fn increment_progress(&self) {
        let mut known = self.progress_lock();
        known.reported = Some(known.reported.unwrap_or(0).saturating_add(1));
    }

    /// Renews the lease now, because a guard finds this grant outdated. Returns whether a newer one has come in time.
    pub(crate) async fn renew_grant(&self, rejected: &str) -> bool {
        let mut grants = self.grants();
        self.0.wants_renewal.fetch_or(*grants.borrow().grant == *rejected, Ordering::Relaxed);
        let has_newer = async { grants.wait_for(|authority| *authority.grant != *rejected).await.is_ok() };
        tokio::select! {
            has_newer = has_newer => has_newer,
            () = self.cancelled() => false,
            () = tokio::time::sleep(MAX_GRANT_WAIT) => false,
        }
    }

    /// Waits for `delay`, unless the lease is lost first.
    pub(crate) async fn sleep(&self, delay: Duration) -> Result<(), Lost> {
        tokio::time::timeout(delay, self.cancelled()).await.ok();
        self.authority().map(drop)
    }

    /// Makes the next renewal due now.
    pub(super) fn request_renewal(&self) {
        self.0.wants_renewal.store(true, Ordering::Relaxed);
    }

    /// Returns whether a renewal has been requested since the last call of this.
    pub(super) fn take_renewal_request(&self) -> bool {
        self.0.wants_renewal.swap(false, Ordering::Relaxed)
    }

    /// Returns the progress to send with a renewal.
    pub(crate) fn progress(&self) -> Option<u64> {
        self.progress_lock().reported.filter(|_| self.needs_progress())
    }

    /// Creates the view for the response to a request that was sent at `sent`, and was queued for `waited`. Returns
    /// `None` if the response lacks a fence or grant. `first_margin` replaces `margin` until the first renewal.
    pub(crate) fn granted(
        lease: &Lease,
        stall: Option<Duration>,
        (sent, waited): (BootInstant, Duration),
        margin: Duration,
        first_margin: Option<Duration>,
        clock: Arc<dyn Clock>,
    ) -> Option<Self> {
        let fence = lease.fence?;
        let authority = Authority { lease: lease.id, fence, grant: lease.grant.as_deref()?.into() };
        let expires_in = Duration::from_millis(lease.expires_in_ms);
        let deadline = local_deadline(sent, waited, expires_in, first_margin.unwrap_or(margin));
        let ttl = Duration::from_millis(lease.ttl_ms);
        let held = LocalState::Held {
            deadline,
            bound: DeadlineCause::Renewal,
            authority: authority.clone(),
            grant_requested: sent,
            frozen: freeze_of(&authority.grant),
        };
        Some(Self(Arc::new(Shared {
            id: lease.id,
            run: lease.run,
            fence,
            members: lease.chosen_members().to_vec(),
            margin,
            full_ttl: stall.map_or(ttl, |stall| stall.min(ttl)),
            ttl,
            stall,
            clock,
            progress: Mutex::new(Progress { moved_at: sent.plus(waited), ..Progress::default() }),
            state: Mutex::new(held),
            status: watch::Sender::new(Status::Held),
            grants: watch::Sender::new(authority),
            over: CancellationToken::new(),
            wants_renewal: AtomicBool::new(false),
        })))
    }

    /// Applies an acknowledged renewal. After the deadline this has no effect, because loss is final.
    pub(crate) fn renewed(&self, prolonged: LeaseExtension, sent: BootInstant) {
        let renewed = local_deadline(sent, Duration::ZERO, prolonged.expires_in, self.0.margin);
        let now_bound = self.deadline_cause(&prolonged, sent);
        let mut state = self.lock();
        self.end_if_due(&mut state);
        let LocalState::Held { deadline, bound, authority, grant_requested, frozen } = &mut *state else {
            return;
        };
        *bound = now_bound;
        // Acknowledgements can arrive out of order. Each is valid independently, so keep the latest deadline.
        // Near the end of its run, a renewal brings a newer grant but no later deadline.
        if renewed > *deadline || sent > *grant_requested {
            *grant_requested = sent;
            *frozen = prolonged.grant.as_deref().map_or(prolonged.frozen, freeze_of);
            if let Some(grant) = prolonged.grant {
                authority.grant = grant.into();
                self.0.grants.send_replace(authority.clone());
            }
        }
        *deadline = renewed.max(*deadline);
        self.publish_status(now_bound.status());
    }

    /// Determines the constraint on a renewed lease. At least 90% of the full lifetime counts as a full
    /// renewal, to allow for latency.
    fn deadline_cause(&self, prolonged: &LeaseExtension, sent: BootInstant) -> DeadlineCause {
        let mut known = self.progress_lock();
        let moved = prolonged.progress > known.acknowledged;
        known.acknowledged = known.acknowledged.max(prolonged.progress);
        if moved {
            known.moved_at = sent;
        }

        // The run's end can come long before the stall timeout. The cluster may count that from up to a TTL earlier.
        let latest_end = self.0.clock.now().plus(prolonged.expires_in).plus(self.0.ttl);
        let may_stall = !moved && self.0.stall.is_some_and(|stall| known.moved_at.plus(stall) <= latest_end);
        let curtailed = prolonged.expires_in < self.0.full_ttl * 9 / 10;
        match (curtailed, may_stall) {
            (false, _) => DeadlineCause::Renewal,
            (true, true) => DeadlineCause::Progress,
            (true, false) => DeadlineCause::Limit,
        }
    }

    /// Records that renewals are failing.
    pub(crate) fn unreachable(&self) {
        let state = self.lock();
        if matches!(&*state, LocalState::Held { .. }) {
            self.publish_status(Status::Unreachable);
        }
    }

    /// Publishes the status. The caller must hold the `state` lock.
    fn publish_status(&self, now: Status) {
        self.0.status.send_if_modified(|status| {
            let changed = *status != now;
            *status = now;
            changed
        });
    }

    /// Records the lease as lost. Only the first reason is kept.
    pub(crate) fn end(&self, lost: Lost) {
        self.end_locked(&mut self.lock(), lost);
    }

    /// Waits until the lease is lost, and ends it at its deadline.
    pub(crate) async fn until_lost(&self) {
        while !self.remaining().is_zero() {
            tokio::select! {
                () = self.0.over.cancelled() => return,
                () = tokio::time::sleep(self.remaining().min(TICK)) => {}
            }
        }
    }

    fn current_authority(&self) -> Result<(Authority, Duration), Lost> {
        let mut state = self.lock();
        let now = self.end_if_due(&mut state);
        match &*state {
            LocalState::Held { deadline, authority, .. } => Ok((authority.clone(), deadline.since(now))),
            LocalState::Over(lost) => Err(lost.clone()),
        }
    }

    fn end_if_due(&self, state: &mut LocalState) -> BootInstant {
        let now = self.0.clock.now();
        if let LocalState::Held { deadline, bound, .. } = state
            && *deadline <= now
        {
            let lost = bound.lost();
            self.end_locked(state, lost);
        }
        now
    }

    fn end_locked(&self, state: &mut LocalState, lost: Lost) {
        if let LocalState::Held { .. } = state {
            tracing::info!(lease = %self.0.id, %lost, "lease is no longer usable");
            *state = LocalState::Over(lost.clone());
            self.0.status.send_replace(Status::Over(lost));
            self.0.over.cancel();
        }
    }

    fn progress_lock(&self) -> MutexGuard<'_, Progress> {
        self.0.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, LocalState> {
        // Every update is a single assignment, so the state is consistent after a panic.
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
