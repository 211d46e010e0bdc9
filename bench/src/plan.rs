//! Selection and duration of the benchmarks.
use crate::{results::Load, systems::Workload};
use std::time::Duration;

/// The benchmarks in a comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Part {
    /// Throughput and latency under each load.
    Loads,
    /// Downtime after the leader is killed.
    Failover,
    /// Mass expiry of live leases.
    Leases,
    /// Soak test of ringfence at full load.
    #[value(alias = "endurance")]
    Soak,
    /// Guard overhead, in memory and on PostgreSQL.
    Guard,
}

#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) loads: Vec<Load>,
    pub(crate) rounds: usize,
    /// Measurement window for each load.
    pub(crate) window: Duration,
    /// Number of failovers per system.
    pub(crate) kills: usize,
    /// Number of leases in the mass-expiry benchmark. Zero skips it.
    pub(crate) hoard: usize,
    /// Duration of the soak test. Zero skips it.
    pub(crate) endurance: Duration,
    pub(crate) guard: bool,
}

impl Plan {
    /// Selects all benchmarks, which take about 30 minutes.
    pub(crate) fn full() -> Self {
        let cycles = [1, 16, 64, 256].map(|clients| Load { work: Workload::Cycle, clients });
        let more = [
            Load { work: Workload::CycleOfNewLease, clients: 64 },
            Load { work: Workload::HandOff, clients: 32 },
            Load { work: Workload::Owner, clients: 64 },
            Load { work: Workload::Renew { live: 1_000 }, clients: 64 },
            Load { work: Workload::Renew { live: 10_000 }, clients: 64 },
            Load { work: Workload::RenewTogether { live: 1_000 }, clients: 64 },
            Load { work: Workload::RenewTogether { live: 10_000 }, clients: 64 },
        ];
        Self {
            loads: [&cycles[..], &more].concat(),
            rounds: 5,
            window: Duration::from_millis(1_500),
            kills: 10,
            hoard: 100_000,
            endurance: Duration::from_secs(600),
            guard: true,
        }
    }

    /// Selects the most informative benchmarks, which take about 4 minutes.
    pub(crate) fn quick() -> Self {
        let tells = |load: &Load| match load.work {
            Workload::Cycle => matches!(load.clients, 1 | 64),
            Workload::Renew { live } | Workload::RenewTogether { live } => live == 1_000,
            Workload::CycleOfNewLease | Workload::Failover => false,
            Workload::HandOff | Workload::Owner => true,
        };
        let loads = Self::full().loads.into_iter().filter(tells).collect();
        Self { loads, rounds: 3, window: Duration::from_secs(1), kills: 3, ..Self::empty() }
    }

    /// Selects one round of the given loads, each measured for `window`. Intended for profiling.
    pub(crate) fn for_loads(loads: Vec<Load>, window: Duration) -> Self {
        Self { loads, rounds: 1, window, ..Self::empty() }
    }

    const fn empty() -> Self {
        Self {
            loads: Vec::new(),
            rounds: 0,
            window: Duration::ZERO,
            kills: 0,
            hoard: 0,
            endurance: Duration::ZERO,
            guard: false,
        }
    }

    /// Restricts the plan to `parts`.
    pub(crate) fn only(mut self, parts: &[Part]) -> Self {
        if !parts.contains(&Part::Loads) {
            self.loads.clear();
        }
        if !parts.contains(&Part::Failover) {
            self.kills = 0;
        }
        if !parts.contains(&Part::Leases) {
            self.hoard = 0;
        }
        if !parts.contains(&Part::Soak) {
            self.endurance = Duration::ZERO;
        }
        self.guard &= parts.contains(&Part::Guard);
        self
    }
}
