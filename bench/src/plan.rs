//! What is measured, and for how long.
use crate::{results::Load, systems::Work};
use std::time::Duration;

/// The parts of a comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Part {
    /// Systems take turns at each load.
    Loads,
    /// Leaders are killed.
    Failover,
    /// Very many leases live at once.
    Leases,
    /// ringfence works at full load for long.
    Endurance,
    /// What the guard costs, in memory and on PostgreSQL.
    Guard,
}

#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) loads: Vec<Load>,
    pub(crate) rounds: usize,
    /// How long each load is measured.
    pub(crate) window: Duration,
    /// How often each leader is killed.
    pub(crate) kills: usize,
    /// How many leases live at once in the end; 0: that isn't measured.
    pub(crate) hoard: usize,
    /// How long ringfence works at full load; zero: that isn't measured.
    pub(crate) endurance: Duration,
    pub(crate) guard: bool,
}

impl Plan {
    /// Everything; half an hour.
    pub(crate) fn full() -> Self {
        let cycles = [1, 16, 64, 256].map(|clients| Load { work: Work::Cycle, clients });
        let more = [
            Load { work: Work::CycleOfNewLease, clients: 64 },
            Load { work: Work::HandOff, clients: 32 },
            Load { work: Work::Owner, clients: 64 },
            Load { work: Work::Renew { live: 1_000 }, clients: 64 },
            Load { work: Work::Renew { live: 10_000 }, clients: 64 },
            Load { work: Work::RenewTogether { live: 1_000 }, clients: 64 },
            Load { work: Work::RenewTogether { live: 10_000 }, clients: 64 },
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

    /// What tells most; four minutes.
    pub(crate) fn quick() -> Self {
        let tells = |load: &Load| match load.work {
            Work::Cycle => matches!(load.clients, 1 | 64),
            Work::Renew { live } | Work::RenewTogether { live } => live == 1_000,
            Work::CycleOfNewLease | Work::Failover => false,
            Work::HandOff | Work::Owner => true,
        };
        let loads = Self::full().loads.into_iter().filter(tells).collect();
        Self { loads, rounds: 3, window: Duration::from_secs(1), kills: 3, ..Self::nothing() }
    }

    /// These loads and nothing else, once, each measured for so long: for whoever looks at one with a profiler.
    pub(crate) fn just(loads: Vec<Load>, window: Duration) -> Self {
        Self { loads, rounds: 1, window, ..Self::nothing() }
    }

    const fn nothing() -> Self {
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

    /// Leaves out all other parts.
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
        if !parts.contains(&Part::Endurance) {
            self.endurance = Duration::ZERO;
        }
        self.guard &= parts.contains(&Part::Guard);
        self
    }
}
