//! Starting a new cluster incarnation from a backup or a surviving data directory.
//!
//! Leases granted after the backup are unknown, so no lease survives. The fence counter jumps past every
//! fence that can have been issued, and each held lease then ends with a new fence. All runs end, because
//! their credentials name the old incarnation.
//!
//! Tokens are revoked unless explicitly kept. Idempotency keys keep their normal retention, so a retry is not
//! executed twice. Retired node IDs are cleared, because nodes of an earlier incarnation are rejected
//! regardless of ID.
use crate::{
    access::state::Access,
    collections::OrdSet,
    freeze::state::Origin,
    limits,
    state::{ApplyContext, State},
    stored::text,
    time::Deadlines,
};
use alloc::vec::Vec;
use core::fmt;
use ringfence_protocol::{
    LeaseId, Reason, RunId, Timestamp, TokenId, api::RunState, id::Incarnation, problem::EndReason,
};

/// The fence counter increment if the clock is not set. It exceeds the number of fences issued between two
/// backups.
pub const FENCE_JUMP: u64 = 1 << 32;
/// The earliest plausible clock reading: 2025-01-01, in Unix seconds.
const MIN_PLAUSIBLE_UNIX_SECS: u64 = 1_735_689_600;
/// Fences skipped per second of wall time. This exceeds any cluster's issue rate, so the jump is safe for a
/// backup of any age.
const FENCES_PER_SECOND: u64 = 1 << 20;

/// The parameters of a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restore {
    /// The new incarnation, which must be random and previously unused.
    pub incarnation: Incarnation,
    /// The current wall time.
    pub wall: Timestamp,
    /// Wall time when the backup was taken.
    pub taken: Timestamp,
    /// The highest fence known to have been issued, or 0 if none is known.
    pub fence_above: u64,
    /// Whether role tokens remain valid.
    pub keep_tokens: bool,
}

/// An error restoring a state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoreError {
    /// The state is from an uninitialized cluster.
    NothingThere,
    /// The clock is earlier than the backup, so fences could decrease.
    ClockBehind {
        /// The current time.
        now: Timestamp,
        /// The time of the backup.
        taken: Timestamp,
    },
    /// The starting fence would exceed the maximum.
    NoFencesLeft {
        /// The computed starting fence.
        first: u64,
        /// The highest allowed starting fence.
        most: u64,
    },
}

impl fmt::Display for RestoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NothingThere => f.write_str(
                "the backup is from an uninitialized cluster; use a later backup or bootstrap a new cluster",
            ),
            Self::ClockBehind { now, taken } => write!(
                f,
                "the system clock ({now}) is earlier than the backup ({taken}), so fences could be \
                 reissued; correct the clock and retry, or, if the clock is right, set --fence-above to the \
                 highest fence that any target has seen"
            ),
            Self::NoFencesLeft { first, most } => {
                write!(
                    f,
                    "the starting fence {first} exceeds the maximum of {most}; check the system clock \
                     and --fence-above"
                )
            }
        }
    }
}

impl core::error::Error for RestoreError {}

/// Exceeds the number of fences or gateway versions that one log segment can issue.
const MIN_SKIP: u64 = 4 * FENCES_PER_SECOND;

impl State {
    /// Returns the initial state of the new incarnation.
    ///
    /// # Errors
    /// [`RestoreError`]
    pub fn restored(mut self, restore: &Restore) -> Result<Self, RestoreError> {
        let first = self.starting_fence(restore)?;
        self.genesis.as_mut().ok_or(RestoreError::NothingThere)?.incarnation = restore.incarnation;
        let most = self.lessor.max_restored_fence();
        if first > most {
            return Err(RestoreError::NoFencesLeft { first, most });
        }
        self.lessor.restore_counter(first);
        self.invalidate_gateway_versions();
        self.retired = OrdSet::default();
        // A session may have ended after the backup, and the new incarnation starts a new audit journal.
        (*self.access.sessions_mut(), self.webhook_cursors) = Default::default();
        self.keeping_run_names(|state| state.end_everything(restore.wall));
        if !restore.keep_tokens {
            self.access.revoke_all_tokens(self.log_ms, &mut self.deadlines);
        }
        Ok(self)
    }

    /// Applies [`Request::SkipFences`](crate::Request::SkipFences).
    pub(crate) fn skip_fences(&mut self, wall: Timestamp) {
        self.allow_fence_skips();
        // The clock covers the case in which the lost tail itself held a skip.
        self.lessor.skip_fences(self.lessor.last_fence().saturating_add(MIN_SKIP).max(fence_at(wall)));
        self.invalidate_gateway_versions();
    }

    /// Applies [`Request::AdvanceFences`](crate::Request::AdvanceFences). Unlike a skip, it leaves open reads valid.
    pub(crate) fn advance_fences(&mut self, wall: Timestamp) {
        // Only the clock tells two starts from one copy apart.
        let (last, by_clock) = (self.lessor.last_fence(), fence_at(wall));
        self.lessor.advance_fences(if by_clock > last {
            by_clock
        } else {
            last.saturating_add(FENCES_PER_SECOND)
        });
    }

    /// A lost entry may have started a write to any resource.
    fn invalidate_gateway_versions(&mut self) {
        if self.features().has_gateway() {
            self.gateway.invalidate_versions(MIN_SKIP, self.lessor.last_fence());
        }
    }

    /// Returns a fence above all that can have been issued, if the restoring clock can be trusted.
    ///
    /// The times in records play no part: they come from whichever node led, and no fence derives from them. If the
    /// backup itself is dated in the future, one of two clocks is wrong, and the cluster's age tells which. A guess in
    /// either direction would be unsafe. Too low a fence is below an earlier restore, and too high a fence is above the
    /// next one.
    fn starting_fence(&self, restore: &Restore) -> Result<u64, RestoreError> {
        let genesis = self.identity().ok_or(RestoreError::NothingThere)?;
        // Log time never runs faster than real time.
        let earliest = genesis.founded_at().plus_ms(self.log_ms).max(genesis.began_at());
        match [restore.taken, earliest].into_iter().filter(|taken| *taken <= restore.wall).max() {
            Some(taken) => Ok(first_fence(self.lessor.last_fence(), taken, restore)),
            None if restore.fence_above == 0 => {
                Err(RestoreError::ClockBehind { now: restore.wall, taken: restore.taken })
            }
            None => Ok(restore
                .fence_above
                .max(self.lessor.last_fence())
                .max(fence_of(restore.taken))
                .saturating_add(FENCE_JUMP)),
        }
    }

    /// Freezes every tenant of a restored state, as far as its level allows. An existing freeze keeps its reason.
    pub fn freeze_all(&mut self, reason: &Reason, wall: Timestamp) {
        let of_tokens = self.access.tokens().values().map(|token| &token.tenant);
        for tenant in self.lessor.tenants().iter().map(|(tenant, _)| tenant).chain(of_tokens) {
            if self.features().keeps_each_freeze() {
                // That of an earlier restore is replaced, because only a new number stops the grants from after the backup.
                let origin = Origin { reason, created_by: None, since: wall };
                self.freezes.lift(tenant, |it| {
                    it.scope.is_none() && origin.repeats(&it.reason, it.created_by.as_ref())
                });
                self.freezes.begin(tenant, None, origin);
                continue;
            }

            let reason = self.freeze_reason(tenant).unwrap_or(reason).clone();
            if self.features().freezes_agents() {
                // The freeze needs a new number, or it would not stop the grants from after the backup.
                self.freezes.lift(tenant, |freeze| freeze.scope.is_none());
                self.freezes.begin(tenant, None, Origin { reason: &reason, created_by: None, since: wall });
            } else if self.features().has_gateway() {
                self.gateway.freeze(tenant.clone(), reason);
            }
        }
    }

    /// Ends all leases and runs. Events are discarded because there are no watchers yet. Freed scopes are not
    /// granted, because all waiters end with their runs.
    fn end_everything(&mut self, wall: Timestamp) {
        let mut apply = ApplyContext::at(wall);
        let live = self.lessor.leases().iter().filter(|(_, record)| record.is_held());
        let leases: Vec<LeaseId> = live.map(|(id, _)| *id).collect();
        for lease in leases {
            self.end_lease(lease, EndReason::Restored, None, &mut apply);
            apply.events.clear();
            apply.rechecks.discard_freed();
        }
        let active = self.lessor.runs().iter().filter(|(_, record)| record.state == RunState::Active);
        let runs: Vec<RunId> = active.map(|(id, _)| *id).collect();
        let reason: Reason =
            text::RESTORED.parse().expect("the reason is short and has no control characters");
        for run in runs {
            self.terminate_run(run, RunState::Ended, Some(&reason), &mut apply);
            apply.events.clear();
        }
        self.restore_operations(&mut apply);
        self.restore_jobs();
    }
}

/// Returns a starting fence above all issued fences. Two restores of one backup at least a second apart get
/// different values.
///
/// The result is never far ahead of the clock unless `fence_above` is, because a later restore of an older
/// backup must exceed it using the clock alone.
fn first_fence(last: u64, taken: Timestamp, restore: &Restore) -> u64 {
    let seconds = |at: Timestamp| at.unix_ms() / 1000;
    let now = seconds(restore.wall);
    let elapsed = now.saturating_sub(seconds(taken));
    let jump = if now >= MIN_PLAUSIBLE_UNIX_SECS { FENCES_PER_SECOND } else { FENCE_JUMP };
    let since = elapsed.saturating_mul(FENCES_PER_SECOND);
    let by_itself = last.saturating_add(jump).saturating_add(since).max(fence_of(restore.wall));
    // A recently observed fence already reflects the backup's age. Adding the age again could put it days
    // ahead.
    if restore.fence_above <= by_itself { by_itself } else { restore.fence_above.saturating_add(since) }
}

/// Returns a fence above any that a cluster can have issued before `wall`.
const fn fence_at(wall: Timestamp) -> u64 {
    wall.unix_ms().saturating_mul(FENCES_PER_SECOND) / 1000
}

/// Returns the minimum starting fence of a restore at `wall`.
const fn fence_of(wall: Timestamp) -> u64 {
    (wall.unix_ms() / 1000).saturating_mul(FENCES_PER_SECOND)
}

/// Returns the time from which a restore of any backup starts above `fence`, based on the clock alone.
#[must_use]
pub const fn clock_passes_fence_at(fence: u64) -> Timestamp {
    Timestamp::from_unix_ms((fence / FENCES_PER_SECOND + 1) * 1000)
}

/// An ID begins with the time at which it was drawn.
const fn drawn_at(bits: u128) -> Timestamp {
    Timestamp::from_unix_ms((bits >> 80) as u64)
}

impl crate::command::Genesis {
    const fn founded_at(&self) -> Timestamp {
        drawn_at(self.cluster.bits())
    }

    /// Returns the time of the latest restore, or else of the founding.
    #[must_use]
    pub const fn began_at(&self) -> Timestamp {
        drawn_at(self.incarnation.bits())
    }

    /// Whether a restore began this incarnation. A founder draws both IDs at once.
    #[must_use]
    pub const fn is_restored(&self) -> bool {
        self.began_at().unix_ms().abs_diff(self.founded_at().unix_ms()) > 100
    }
}

impl Access {
    fn revoke_all_tokens(&mut self, log_ms: u64, deadlines: &mut Deadlines) {
        let evict_at_ms = log_ms.saturating_add(limits::RECORD_RETENTION_MS);
        let good = self.tokens().iter().filter(|(_, record)| !record.revoked);
        let good: Vec<TokenId> = good.map(|(id, _)| *id).collect();
        for id in good {
            self.revoke_token(id, evict_at_ms, deadlines);
        }
    }
}
