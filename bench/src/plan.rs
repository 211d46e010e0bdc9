//! Selection and duration of the benchmarks.
use crate::{
    results::{Load, Placement},
    summary,
    systems::Workload,
};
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
    /// Number of times that a round measures each load. The rounds take turns, one pass each, so a slow change in
    /// the machine's speed affects all rounds, and a short one affects only one pass.
    pub(crate) passes: usize,
    /// Measurement window of one pass.
    pub(crate) window: Duration,
    /// Number of failovers per system.
    pub(crate) kills: usize,
    /// Number of leases in the mass-expiry benchmark. Zero skips it.
    pub(crate) mass_expiry: usize,
    /// Duration of the soak test. Zero skips it.
    pub(crate) soak: Duration,
    pub(crate) guard: bool,
}

impl Plan {
    /// Selects all benchmarks, which take about 100 minutes.
    pub(crate) fn full() -> Self {
        let live = 1_000;
        let everywhere = [
            (Workload::Cycle, 1),
            (Workload::Cycle, 64),
            (Workload::HandOff, 32),
            (Workload::Owner, 64),
            (Workload::Renew { live }, 64),
            (Workload::RenewUnsigned { live }, 64),
            (Workload::Verify, 64),
            (Workload::Operation, 64),
        ];
        let without_delay = [
            (Workload::Cycle, 16),
            (Workload::Cycle, 256),
            (Workload::CycleOfNewLease, 64),
            (Workload::RenewTogether { live }, 64),
            (Workload::RenewTogetherUnsigned { live }, 64),
        ];
        let place = |(work, clients), placement| Load { work, clients, placement };
        let both = |load| [place(load, Placement::Leader), place(load, Placement::Spread)];
        let mut loads: Vec<_> = everywhere.into_iter().chain(without_delay).flat_map(both).collect();
        loads.extend(everywhere.map(|load| place(load, Placement::Delayed)));
        loads.extend([Placement::Near, Placement::Far].into_iter().flat_map(summary::network_loads));
        loads.push(summary::REMOTE_WRITES);
        Self {
            loads,
            rounds: 3,
            passes: 10,
            window: Duration::from_secs(1),
            kills: 5,
            mass_expiry: 100_000,
            soak: Duration::from_secs(600),
            guard: true,
        }
    }

    /// Selects the main rows, which take about fifteen minutes with etcd and ZooKeeper.
    pub(crate) fn quick() -> Self {
        let loads = summary::LOADS.map(|(_, work, clients)| summary::spread(work, clients));
        let loads = loads
            .into_iter()
            .chain(summary::network_loads(Placement::Far))
            .chain([summary::REMOTE_WRITES])
            .collect();
        Self { loads, rounds: 3, passes: 4, window: Duration::from_secs(1), kills: 3, ..Self::empty() }
    }

    /// Selects the given loads, each measured for `window` in every round.
    pub(crate) fn for_loads(loads: Vec<Load>, window: Duration, rounds: usize) -> Self {
        Self { loads, rounds, window, ..Self::empty() }
    }

    const fn empty() -> Self {
        Self {
            loads: Vec::new(),
            rounds: 0,
            passes: 1,
            window: Duration::ZERO,
            kills: 0,
            mass_expiry: 0,
            soak: Duration::ZERO,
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
            self.mass_expiry = 0;
        }
        if !parts.contains(&Part::Soak) {
            self.soak = Duration::ZERO;
        }
        self.guard &= parts.contains(&Part::Guard);
        self
    }
}
