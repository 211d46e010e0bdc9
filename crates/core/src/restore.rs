//! A state that begins a new life of its cluster: from a backup, or from what the last disk has.
//!
//! What was granted between the backup and the loss is unknown here, so nothing that was held is held on: fences jump
//! beyond all that can have been handed out, every live lease ends with a fence of its own behind that jump, and every
//! run is over, as its credential names the life that is gone.
//!
//! Tokens are void unless they are kept on purpose. Idempotency keys stay for as long as they would have: what they
//! name was done, and is over; whoever repeats such a request learns that rather than doing it twice. The numbers of
//! removed nodes are forgotten: no node of an earlier life is let in, whatever its number.
use crate::{
    limits,
    ordered::OrdSet,
    records::Due,
    state::{State, Turn},
};
use alloc::vec::Vec;
use core::fmt;
use ringfence_protocol::{
    Fence, LeaseId, Reason, RunId, Timestamp, TokenId, body::RunState, id::Incarnation, problem::EndReason,
};

/// How far fences jump ahead of the backup's last one where the clock says nothing: more than any cluster hands out between two backups.
pub const FENCE_JUMP: u64 = 1 << 32;
/// No clock that is set says less: the first of January 2025, in seconds.
const PLAUSIBLE: u64 = 1_735_689_600;
/// How many fences the seconds of the wall clock stand for: more than a cluster hands out in one, so that this is beyond
/// all that were handed out, the backup however old.
const FENCES_PER_SECOND: u64 = 1 << 20;
/// What runs that are over say.
const REASON: &str = "restored from a backup";

/// How a cluster begins its new life.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restore {
    /// The new life: random, never one that was used before.
    pub incarnation: Incarnation,
    /// Wall time now.
    pub wall: Timestamp,
    /// Wall time when the backup was taken.
    pub taken: Timestamp,
    /// A fence that is known to have been handed out; 0 where none is.
    pub fence_above: u64,
    /// Whether role tokens stay good.
    pub keep_tokens: bool,
}

/// Why a state is not restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoreError {
    /// The state is one from before a cluster's first command.
    NothingThere,
    /// The clock is wrong, now or then, and fences could go back.
    ClockBehind {
        /// What the clock says.
        now: Timestamp,
        /// What it said when the backup was taken.
        taken: Timestamp,
    },
    /// Fences would begin beyond the greatest.
    NoFencesLeft {
        /// Where they would begin.
        first: u64,
        /// Where they may begin at the latest.
        most: u64,
    },
}

impl fmt::Display for RestoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NothingThere => f.write_str("the backup is of a cluster that had not begun"),
            Self::ClockBehind { now, taken } => write!(
                f,
                "this machine's clock says {now}, but the backup was taken at {taken}: correct the clock, or fences \
                 could be handed out twice"
            ),
            Self::NoFencesLeft { first, most } => {
                write!(f, "fences would begin at {first}, and may at {most} at the latest")
            }
        }
    }
}

impl core::error::Error for RestoreError {}

impl State {
    /// The state with which the cluster's next life begins.
    ///
    /// # Errors
    /// [`RestoreError`]
    pub fn restored(mut self, restore: &Restore) -> Result<Self, RestoreError> {
        let taken = restore.taken.max(self.latest_wall());
        let genesis = self.genesis.as_mut().ok_or(RestoreError::NothingThere)?;
        if restore.wall < taken {
            return Err(RestoreError::ClockBehind { now: restore.wall, taken });
        }
        genesis.incarnation = restore.incarnation;
        let first = first_fence(self.last_fence, taken, restore);
        let most = Fence::MAX - limits::RESERVED_FENCES - self.live_leases;
        if first > most {
            return Err(RestoreError::NoFencesLeft { first, most });
        }
        self.last_fence = first;
        self.retired = OrdSet::default();
        self.end_everything(restore.wall);
        if !restore.keep_tokens {
            self.void_tokens();
        }
        Ok(self)
    }

    /// Applies [`Request::SkipFences`](crate::Request::SkipFences).
    pub(crate) fn skip_fences(&mut self, wall: Timestamp) {
        /// More than one log segment can issue.
        const MIN_SKIP: u64 = 4 * FENCES_PER_SECOND;
        self.raise_level(crate::level::RECOVERY);
        // The clock covers the case in which the lost tail itself held a skip.
        let by_clock = wall.unix_ms().saturating_mul(FENCES_PER_SECOND) / 1000;
        let next = self.last_fence.saturating_add(MIN_SKIP).max(by_clock);
        self.last_fence = self.last_fence.max(next.min(Fence::MAX - limits::RESERVED_FENCES));
        self.extensions.fence_skips += 1;
    }

    /// The latest wall time that is written down anywhere.
    fn latest_wall(&self) -> Timestamp {
        let runs = self.runs.values().map(|run| run.created_at);
        let leases = self.leases.values().map(|lease| lease.granted_at);
        let tokens = self.tokens.values().map(|token| token.created_at);
        runs.chain(leases)
            .chain(tokens)
            .chain(self.intents.latest_wall())
            .max()
            .unwrap_or(Timestamp::from_unix_ms(0))
    }

    /// Nobody watches yet: the events of these ends go nowhere. What becomes free is granted to nobody: all who wait
    /// leave the queue with their runs.
    fn end_everything(&mut self, wall: Timestamp) {
        let mut turn = Turn::at(wall);
        let live = self.leases.iter().filter(|(_, record)| record.is_held());
        let leases: Vec<LeaseId> = live.map(|(id, _)| *id).collect();
        for lease in leases {
            self.end_lease(lease, EndReason::Restored, None, &mut turn);
            turn.events.clear();
            turn.freed.clear();
        }
        let active = self.runs.iter().filter(|(_, record)| record.state == RunState::Active);
        let runs: Vec<RunId> = active.map(|(id, _)| *id).collect();
        let reason: Reason = REASON.parse().expect("it is short and has no control characters");
        for run in runs {
            self.run_over(run, RunState::Ended, Some(&reason), &mut turn);
            turn.events.clear();
        }
        self.restore_intents(&mut turn);
    }

    fn void_tokens(&mut self) {
        let forget_ms = self.log_ms.saturating_add(limits::REMEMBER_MS);
        let good = self.tokens.iter().filter(|(_, record)| !record.revoked);
        let good: Vec<TokenId> = good.map(|(id, _)| *id).collect();
        for id in good {
            if let Some(record) = self.tokens.get_mut(&id) {
                record.revoked = true;
                self.deadlines.insert((forget_ms, Due::ForgetToken(id)));
            }
        }
    }
}

/// Beyond all that was handed out. Two restores of one backup that are a second apart differ too, whatever decides.
///
/// Never far ahead of the clock, unless `fence_above` is: a later restore of an older backup goes by that alone, and has to be ahead of this one.
fn first_fence(last: u64, taken: Timestamp, restore: &Restore) -> u64 {
    let seconds = |at: Timestamp| at.unix_ms() / 1000;
    let now = seconds(restore.wall);
    let elapsed = now.saturating_sub(seconds(taken));
    let jump = if now >= PLAUSIBLE { FENCES_PER_SECOND } else { FENCE_JUMP };
    let since = elapsed.saturating_mul(FENCES_PER_SECOND);
    let by_itself = last.saturating_add(jump).saturating_add(since).max(fence_of(restore.wall));
    // A fence that was seen a moment ago has the age of the backup in it already: added once more, that would be days ahead.
    if restore.fence_above <= by_itself { by_itself } else { restore.fence_above.saturating_add(since) }
}

/// Where a restore at this time begins at least.
const fn fence_of(wall: Timestamp) -> u64 {
    (wall.unix_ms() / 1000).saturating_mul(FENCES_PER_SECOND)
}

/// From when on a restore begins above this fence by the clock alone, whichever backup it is of.
#[must_use]
pub const fn overtaken_at(fence: u64) -> Timestamp {
    Timestamp::from_unix_ms((fence / FENCES_PER_SECOND + 1) * 1000)
}
