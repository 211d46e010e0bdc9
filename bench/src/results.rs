//! Per-round benchmark results and ratios between systems.
use crate::{
    guard::{Cost, PostgresCosts},
    load::Sample,
    mass_expiry::{self, MassExpiryResult},
    soak::SoakResult,
    stages::StageMetrics,
    statistics::Spread,
    systems::{System, Workload},
};
use anyhow::{Context, bail};
use std::{collections::BTreeMap, str::FromStr, time::Duration};

/// The nodes that clients connect to, and the network between the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum Placement {
    /// All clients connect to the leader, or to the only node.
    Leader,
    /// Clients are spread evenly over all nodes, as behind a load balancer.
    Spread,
    /// Like `Spread`, with a round trip of 2 ms between nodes.
    Delayed,
    /// Clients at the leader that pause between requests, with a round trip of 2 ms between nodes.
    Near,
    /// Like `Near`, with a round trip of 10 ms.
    Far,
    /// Like `Near`, with a round trip of 150 ms.
    Remote,
}

impl Placement {
    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Spread => "spread",
            Self::Delayed => "spread, 2 ms",
            Self::Near => "leader, pausing, 2 ms",
            Self::Far => "leader, pausing, 10 ms",
            Self::Remote => "leader, pausing, 150 ms",
        }
    }

    /// Returns the round-trip time that is added between nodes.
    pub(crate) const fn round_trip(self) -> Duration {
        Duration::from_millis(match self {
            Self::Leader | Self::Spread => 0,
            Self::Delayed | Self::Near => 2,
            Self::Far => 10,
            Self::Remote => 150,
        })
    }

    /// Returns the longest pause between a client's steps.
    pub(crate) const fn max_pause(self) -> Duration {
        Duration::from_millis(if matches!(self, Self::Near | Self::Far | Self::Remote) { 50 } else { 0 })
    }

    /// Returns the node of a client, counting from the leader. A single client gets a follower, as two of three do.
    pub(crate) const fn node_of(self, client: usize) -> usize {
        match self {
            Self::Leader | Self::Near | Self::Far | Self::Remote => 0,
            Self::Spread | Self::Delayed => (client + 1) % 3,
        }
    }
}

/// A workload, a number of concurrent clients and their placement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Load {
    pub(crate) work: Workload,
    pub(crate) clients: usize,
    pub(crate) placement: Placement,
}

impl FromStr for Load {
    type Err = anyhow::Error;

    /// Parses `WORKLOAD:CLIENTS[:PLACEMENT]`, such as `cycle:64:spread`.
    fn from_str(text: &str) -> anyhow::Result<Self> {
        let (work, rest) = text.split_once(':').context("expected WORKLOAD:CLIENTS, such as `cycle:64`")?;
        let (clients, placement) = rest.split_once(':').unwrap_or((rest, "leader"));
        let work = match work {
            "cycle" => Workload::Cycle,
            "write" => Workload::Write,
            "hand-off" => Workload::HandOff,
            "owner" => Workload::Owner,
            "renew" => Workload::Renew { live: 1_000 },
            "renew-unsigned" => Workload::RenewUnsigned { live: 1_000 },
            "renew-together" => Workload::RenewTogether { live: 1_000 },
            "renew-together-unsigned" => Workload::RenewTogetherUnsigned { live: 1_000 },
            "verify" => Workload::Verify,
            "operation" => Workload::Operation,
            _ => bail!(
                "unknown workload; use `cycle`, `hand-off`, `owner`, `renew`, `renew-unsigned`, `renew-together`, \
                 `renew-together-unsigned`, `write`, `verify` or `operation`"
            ),
        };
        let Ok(placement) = clap::ValueEnum::from_str(placement, false) else {
            bail!("unknown placement; use `leader`, `spread`, `delayed`, `near`, `far` or `remote`");
        };
        Ok(Self { work, clients: clients.parse()?, placement })
    }
}

/// A function that extracts one metric from a sample.
pub(crate) type Metric = fn(&Sample) -> f64;

/// Description of a system for the report.
#[derive(Debug, Clone)]
pub(crate) struct SystemInfo {
    pub(crate) name: &'static str,
    pub(crate) about: String,
    /// Description of how the system implements each workload.
    pub(crate) ways: Vec<(Workload, &'static str)>,
    /// Resident memory of the largest node before the first load, in MiB.
    pub(crate) idle_mib: f64,
}

impl SystemInfo {
    pub(crate) fn of(system: &dyn System, loads: &[Load]) -> Self {
        let mut works: Vec<_> = loads.iter().map(|load| load.work).collect();
        works.sort();
        works.dedup();
        works.push(Workload::Failover);
        let ways =
            works.into_iter().filter_map(|work| Some((work, system.describe_workload(work)?))).collect();
        let idle = system.servers().into_iter().filter_map(|node| mass_expiry::memory(&[node]).ok()).max();
        let idle_kib = idle.and_then(|bytes| u32::try_from(bytes >> 10).ok());
        let idle_mib = idle_kib.map_or(f64::NAN, |kib| f64::from(kib) / 1024.0);
        Self { name: system.name(), about: system.about(), ways, idle_mib }
    }
}

/// Downtime after the leader was killed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Outage {
    /// Time until the first client recovered.
    pub(crate) first: Duration,
    /// Time until all clients recovered.
    pub(crate) last: Duration,
}

/// All results of a comparison. Systems are interleaved within a round, so that background load affects them
/// equally.
#[derive(Debug, Default)]
pub(crate) struct Results {
    pub(crate) contestants: Vec<SystemInfo>,
    /// One sample per round, or `None` if the measurement failed.
    samples: BTreeMap<(Load, &'static str), Vec<Option<Sample>>>,
    outages: Vec<(&'static str, Outage)>,
    pub(crate) mass_expiries: Vec<(&'static str, MassExpiryResult)>,
    pub(crate) soak: Option<SoakResult>,
    /// Guard overhead in memory. `guarded` holds the overhead on PostgreSQL, by connection count.
    pub(crate) guard: Vec<Cost>,
    pub(crate) guarded: Vec<(i64, PostgresCosts)>,
    /// Stage metrics reported by ringfence before and after each load of each round.
    pub(crate) accounts: Vec<(Load, StageMetrics, StageMetrics)>,
    pub(crate) failures: Vec<String>,
    /// Load average at the end of each round.
    pub(crate) busy: Vec<f64>,
}

impl Results {
    pub(crate) fn add(&mut self, load: Load, system: &'static str, sample: anyhow::Result<Sample>) {
        if let Err(error) = &sample {
            let Load { work, clients, placement } = load;
            self.failures
                .push(format!("{system}, {work:?}, {clients} clients, {}: {error:#}", placement.label()));
        }
        self.samples.entry((load, system)).or_default().push(sample.ok());
    }

    pub(crate) fn add_outage(&mut self, system: &'static str, outage: anyhow::Result<Option<Outage>>) {
        match outage {
            Ok(outage) => self.outages.extend(outage.map(|outage| (system, outage))),
            Err(error) => self.failures.push(format!("{system}, failover: {error:#}")),
        }
    }

    pub(crate) fn add_mass_expiry(
        &mut self,
        system: &'static str,
        mass_expiry: anyhow::Result<Option<MassExpiryResult>>,
    ) {
        match mass_expiry {
            Ok(mass_expiry) => {
                self.mass_expiries.extend(mass_expiry.map(|mass_expiry| (system, mass_expiry)));
            }
            Err(error) => self.failures.push(format!("{system}, mass expiry: {error:#}")),
        }
    }

    /// Summarizes a system's outages, in seconds. Returns `None` if none was measured.
    pub(crate) fn outage(&self, system: &str, which: fn(&Outage) -> Duration) -> Option<Spread> {
        let outages = self.outages.iter().filter(|(name, _)| *name == system);
        Spread::of(outages.map(|(_, outage)| which(outage).as_secs_f64()))
    }

    pub(crate) fn loads(&self) -> Vec<Load> {
        let mut loads: Vec<_> = self.samples.keys().map(|(load, _)| *load).collect();
        loads.dedup();
        loads
    }

    /// Summarizes a metric over all rounds. Returns `None` if there are no samples.
    pub(crate) fn spread(&self, load: Load, system: &str, figure: Metric) -> Option<Spread> {
        Spread::of(self.rounds(load, system).iter().flatten().map(figure))
    }

    /// Summarizes the relative ranges of the throughput over all loads and systems.
    pub(crate) fn ranges(&self) -> Option<Spread> {
        let rates =
            self.samples.keys().filter_map(|(load, system)| self.spread(*load, system, Sample::per_second));
        Spread::of(rates.map(Spread::relative_range))
    }

    /// Returns the median over all rounds of a stage's mean duration, in seconds.
    pub(crate) fn stage(&self, load: Load, stage: &str) -> Option<f64> {
        let of_load = self.accounts.iter().filter(|(at, ..)| *at == load);
        let each = of_load.filter_map(|(_, before, after)| after.mean_since(before, stage));
        Spread::of(each.map(|each| each.as_secs_f64())).map(|spread| spread.median)
    }

    fn rounds(&self, load: Load, system: &str) -> &[Option<Sample>] {
        let found = self.samples.iter().find(|((at, name), _)| *at == load && *name == system);
        found.map_or(&[], |(_, rounds)| rounds)
    }

    /// Returns the median of the per-round ratios of `one` to `other`. Samples are paired by round because
    /// conditions vary more between rounds than within one.
    pub(crate) fn ratio(&self, one: (Load, &str), other: (Load, &str), figure: Metric) -> Option<f64> {
        let both = self.rounds(one.0, one.1).iter().zip(self.rounds(other.0, other.1));
        let ratios = both.filter_map(|(one, other)| Some(figure(one.as_ref()?) / figure(other.as_ref()?)));
        Spread::of(ratios.filter(|ratio| ratio.is_finite())).map(|spread| spread.median)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) const CYCLES: Load = Load { work: Workload::Cycle, clients: 64, placement: Placement::Spread };

    pub(crate) fn sample(operations: u64) -> Sample {
        let took = |milliseconds| Duration::from_millis(milliseconds);
        Sample {
            operations,
            elapsed: took(1_000),
            p50: took(2),
            p99: took(4),
            server_cpu: took(500),
            client_cpu: took(250),
        }
    }

    #[test]
    fn a_ratio_is_taken_within_a_round() {
        let mut results = Results::default();
        for (ours, theirs) in [(400, 100), (40, 20), (900, 300)] {
            results.add(CYCLES, "a", Ok(sample(ours)));
            results.add(CYCLES, "b", Ok(sample(theirs)));
        }
        // The ratio of the medians would be 4.
        assert_eq!(results.ratio((CYCLES, "a"), (CYCLES, "b"), Sample::per_second), Some(3.0));
        assert_eq!(results.ratio((CYCLES, "a"), (CYCLES, "c"), Sample::per_second), None);
    }

    #[test]
    fn failed_round_is_reported_and_other_rounds_are_kept() {
        let mut results = Results::default();
        results.add(CYCLES, "a", Err(anyhow::anyhow!("no answer")));
        results.add(CYCLES, "a", Ok(sample(100)));
        results.add(CYCLES, "b", Ok(sample(1)));
        results.add(CYCLES, "b", Ok(sample(50)));
        assert_eq!(results.failures, ["a, Cycle, 64 clients, spread: no answer"]);
        assert_eq!(results.spread(CYCLES, "a", Sample::per_second).unwrap().lowest, 100.0);
        assert_eq!(results.ratio((CYCLES, "a"), (CYCLES, "b"), Sample::per_second), Some(2.0));
    }
}
