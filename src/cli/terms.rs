//! What is asked for with a lease: options that acquiring and executing share.
use clap::Args;
use ringfence_protocol::{
    Reason, RunId,
    body::{AcquireLease, BreakGlass, WriteSetEntry},
};
use std::time::Duration;

/// How long a lease lives, and how long it is waited for.
#[derive(Debug, Args)]
pub(crate) struct Terms {
    /// How long it lives without a renewal. Absent: 10 s.
    #[arg(long)]
    ttl_ms: Option<u64>,
    /// How long to wait in the queue where somebody else is in the way. Absent: not at all.
    #[arg(long)]
    wait_ms: Option<u64>,
    /// After how long renewals stop helping. Absent: never.
    #[arg(long)]
    max_hold_ms: Option<u64>,
    /// How long it lives without a renewal that reports progress. Absent: renewals need none.
    #[arg(long)]
    stall_ms: Option<u64>,
    /// How long nobody else gets it after any end but a release, for targets that can't check fences. Absent: 0.
    #[arg(long)]
    lock_delay_ms: Option<u64>,
    /// What it is for.
    #[arg(long)]
    purpose: Option<Reason>,
}

impl Terms {
    /// The request.
    pub(crate) fn wish(
        &self,
        run: Option<RunId>,
        write_set: Vec<WriteSetEntry>,
        break_glass: Option<Reason>,
    ) -> AcquireLease {
        super::input::scope::note_parents(write_set.iter().map(|entry| &entry.scope));
        AcquireLease {
            run,
            write_set,
            ttl_ms: self.ttl_ms,
            wait_ms: self.wait_ms,
            max_hold_ms: self.max_hold_ms,
            stall_ms: self.stall_ms,
            lock_delay_ms: self.lock_delay_ms,
            break_glass: break_glass.map(|reason| BreakGlass { reason }),
            purpose: self.purpose.clone(),
        }
    }

    /// Whether it may be waited for.
    pub(crate) const fn waits(&self) -> bool {
        matches!(self.wait_ms, Some(1..))
    }

    /// Whether it lives only while progress is reported.
    pub(crate) const fn needs_progress(&self) -> bool {
        self.stall_ms.is_some()
    }

    /// The shortest that it may live after a grant or a renewal.
    pub(crate) fn shortest_life(&self) -> Duration {
        let ttl = self.ttl_ms.map_or(ringfence_client::DEFAULT_TTL, Duration::from_millis);
        let others = [self.stall_ms, self.max_hold_ms].into_iter().flatten().map(Duration::from_millis);
        others.fold(ttl, Duration::min)
    }
}
