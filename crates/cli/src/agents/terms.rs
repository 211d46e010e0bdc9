//! Lease options shared by `lease acquire`, `lease exec` and `exec`.
use crate::shared::input::flags::duration_ms;
use clap::Args;
use ringfence_protocol::{
    Reason, RunId,
    api::{AcquireLease, BreakGlass, TakeAssignment, WriteSetEntry},
};
use std::time::Duration;

/// Time limits and purpose of a lease request.
#[derive(Debug, Args)]
pub(crate) struct Terms {
    /// Time until the lease expires unless renewed. Default: 10 s.
    #[arg(long = "ttl", value_name = "DURATION", value_parser = duration_ms)]
    ttl_ms: Option<u64>,
    /// Time to wait in the queue on a conflict, up to 30 days. Default: 0 (do not wait).
    #[arg(long = "wait", value_name = "DURATION", value_parser = duration_ms)]
    wait_ms: Option<u64>,
    /// Maximum time the lease can be held, including renewals. Default: unlimited.
    #[arg(long = "max-hold", value_name = "DURATION", value_parser = duration_ms)]
    max_hold_ms: Option<u64>,
    /// Maximum time without a renewal that reports progress. Default: unlimited.
    #[arg(long = "stall", value_name = "DURATION", value_parser = duration_ms)]
    stall_ms: Option<u64>,
    /// Time for which other runs stay blocked if the lease ends without a release. Use it
    /// for targets that cannot check fencing tokens. Default: 2 s for a command, which takes time to stop; otherwise 0.
    #[arg(long = "lock-delay", value_name = "DURATION", value_parser = duration_ms)]
    lock_delay_ms: Option<u64>,
    /// Purpose of the lease, visible to other runs.
    #[arg(long)]
    purpose: Option<Reason>,
}

impl Terms {
    /// Builds the acquire request.
    pub(crate) fn to_request(
        &self,
        run: Option<RunId>,
        write_set: Vec<WriteSetEntry>,
        pool: Vec<WriteSetEntry>,
        break_glass: Option<Reason>,
    ) -> AcquireLease {
        crate::shared::input::scope::note_parents(write_set.iter().chain(&pool).map(|entry| &entry.scope));
        let mut request = AcquireLease::new(write_set);
        request.pool = pool;
        request.run = run;
        request.ttl_ms = self.ttl_ms;
        request.wait_ms = self.wait_ms;
        request.max_hold_ms = self.max_hold_ms;
        request.stall_ms = self.stall_ms;
        request.lock_delay_ms = self.lock_delay_ms;
        request.break_glass = break_glass.map(|reason| BreakGlass { reason });
        request.purpose = self.purpose.clone();
        request
    }

    pub(crate) fn to_takeover(&self) -> TakeAssignment {
        let mut request = TakeAssignment::default();
        (request.ttl_ms, request.max_hold_ms, request.stall_ms) =
            (self.ttl_ms, self.max_hold_ms, self.stall_ms);
        request
    }

    pub(crate) fn wait(&self) -> Option<Duration> {
        self.wait_ms.map(Duration::from_millis)
    }

    /// Returns whether the request may wait in the queue.
    pub(crate) const fn waits(&self) -> bool {
        matches!(self.wait_ms, Some(1..))
    }

    /// Returns whether renewals must report progress.
    pub(crate) const fn needs_progress(&self) -> bool {
        self.stall_ms.is_some()
    }

    /// Returns whether an option other than the TTL is set.
    pub(crate) fn needs_lease(&self) -> bool {
        self.wait_ms.or(self.max_hold_ms).or(self.stall_ms).or(self.lock_delay_ms).is_some()
            || self.purpose.is_some()
    }

    pub(crate) fn ttl(&self) -> Duration {
        self.ttl_ms.map_or(ringfence_client::DEFAULT_TTL, Duration::from_millis)
    }

    /// Returns the smallest of the TTL, the stall timeout and the maximum hold time.
    pub(crate) fn min_lifetime(&self) -> Duration {
        let others = [self.stall_ms, self.max_hold_ms].into_iter().flatten().map(Duration::from_millis);
        others.fold(self.ttl(), Duration::min)
    }
}
