//! Performance goals and their evaluation.
//!
//! Most goals are ratios within one benchmark run, because absolute times depend on the machine.
use crate::{
    guard::Cost,
    load::Sample,
    mass_expiry::MassExpiryResult,
    results::{Load, Metric, Results},
    soak::SoakResult,
    systems::{ON_ONE_CONNECTION, RINGFENCE, Workload},
};
use std::time::Duration;

const NOT_MEASURED: &str = "not measured";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Threshold {
    AtLeast(f64),
    AtMost(f64),
}

/// A goal for the ratio between a ringfence metric and the same metric of another system.
#[derive(Debug, Clone, Copy)]
struct Goal {
    what: &'static str,
    /// The ringfence variant: one connection per client, or one shared connection.
    by: &'static str,
    ours: Load,
    /// The closest equivalent load on the other system.
    theirs: Load,
    figure: Metric,
    than: &'static str,
    bound: Threshold,
}

/// A goal and its measured result.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct GoalResult {
    pub(crate) what: String,
    pub(crate) asked: String,
    pub(crate) seen: String,
    pub(crate) reached: &'static str,
}

const fn load(work: Workload, clients: usize) -> Load {
    Load { work, clients }
}

const fn goal(what: &'static str, at: Load, figure: Metric, than: &'static str, bound: Threshold) -> Goal {
    Goal { what, by: RINGFENCE, ours: at, theirs: at, figure, than, bound }
}

fn all_goals() -> Vec<Goal> {
    use Threshold::{AtLeast, AtMost};
    let (one, some, many) = (load(Workload::Cycle, 1), load(Workload::Cycle, 64), load(Workload::Cycle, 256));
    let hand_offs = load(Workload::HandOff, 32);
    let owners = load(Workload::Owner, 64);
    let renewals = load(Workload::Renew { live: 1_000 }, 64);
    let per_second: Metric = Sample::per_second;
    let p50: Metric = |sample| sample.p50.as_secs_f64();
    let p99: Metric = |sample| sample.p99.as_secs_f64();
    let on_one = |what, at, than, bound| {
        let by = ON_ONE_CONNECTION;
        Goal { by, ..goal(what, at, per_second, than, bound) }
    };
    let together = |what, live| Goal {
        theirs: load(Workload::Renew { live }, 64),
        ..goal(what, load(Workload::RenewTogether { live }, 64), per_second, "etcd", AtLeast(40.0))
    };
    vec![
        goal("lease cycles per second, 64 clients", some, per_second, "etcd", AtLeast(4.0)),
        goal("lease cycles per second, 64 clients", some, per_second, "ZooKeeper", AtLeast(2.0)),
        goal("lease cycles per second, 256 clients", many, per_second, "etcd", AtLeast(4.0)),
        goal("lease cycles per second, 256 clients", many, per_second, "ZooKeeper", AtLeast(2.0)),
        goal("lease cycles per second, 256 clients", many, per_second, "PostgreSQL", AtLeast(1.0)),
        on_one("lease cycles per second, 64 clients on one connection", some, "etcd", AtLeast(10.0)),
        on_one("lease cycles per second, 64 clients on one connection", some, "Redis, fsync", AtLeast(1.0)),
        goal("p50 cycle latency, 1 client", one, p50, "etcd", AtMost(0.45)),
        goal("p99 cycle latency, 64 clients", some, p99, "etcd", AtMost(0.2)),
        goal("single renewals per second", renewals, per_second, "etcd", AtLeast(5.0)),
        goal("single renewals per second", renewals, per_second, "ZooKeeper", AtLeast(1.5)),
        together("renewals per second, 1,000 leases in batches of 16, versus single renewals", 1_000),
        together("renewals per second, 10,000 leases in batches of 156, versus single renewals", 10_000),
        goal("hand-offs per second", hand_offs, per_second, "etcd", AtLeast(6.0)),
        goal("hand-offs per second", hand_offs, per_second, "ZooKeeper", AtLeast(4.0)),
        goal("hand-offs per second", hand_offs, per_second, "PostgreSQL", AtLeast(2.0)),
        goal("owner reads per second", owners, per_second, "etcd", AtLeast(10.0)),
        goal("owner reads per second", owners, per_second, "PostgreSQL", AtLeast(1.5)),
        on_one("owner reads per second, 64 clients on one connection", owners, "etcd", AtLeast(10.0)),
        on_one("owner reads per second, 64 clients on one connection", owners, "PostgreSQL", AtLeast(1.5)),
        goal("server CPU time per cycle, 64 clients", some, Sample::server_cost, "etcd", AtMost(0.2)),
    ]
}

impl Goal {
    fn evaluate(&self, results: &Results) -> GoalResult {
        let seen = results.ratio((self.ours, self.by), (self.theirs, self.than), self.figure);
        let (sign, bound) = match self.bound {
            Threshold::AtLeast(bound) => ('≥', bound),
            Threshold::AtMost(bound) => ('≤', bound),
        };
        GoalResult {
            what: self.what.to_owned(),
            asked: format!("{sign} {bound} × {}", self.than),
            seen: seen.map_or_else(|| NOT_MEASURED.to_owned(), |seen| format!("{seen:.2}")),
            reached: self.bound.status_label(seen),
        }
    }
}

impl Threshold {
    /// Returns the label for the report. An unmeasured goal is neither met nor missed.
    fn status_label(self, seen: Option<f64>) -> &'static str {
        seen.map_or("–", |seen| if self.holds(seen) { "yes" } else { "**no**" })
    }

    fn holds(self, seen: f64) -> bool {
        match self {
            Self::AtLeast(bound) => seen >= bound,
            Self::AtMost(bound) => seen <= bound,
        }
    }
}

/// Evaluates every goal. `sync` is the fdatasync latency of the idle disk.
pub(crate) fn evaluate(results: &Results, sync: Duration) -> Vec<GoalResult> {
    all_goals()
        .iter()
        .map(|aim| aim.evaluate(results))
        .chain([write_overhead(results, sync)])
        .chain(failover_goals(results))
        .chain(mass_expiry_goals(results))
        .chain(soak_goals(results))
        .chain(guard_goals(results))
        .collect()
}

fn verdict(what: &str, asked: &str, seen: Option<f64>, unit: &str, bound: Threshold) -> GoalResult {
    GoalResult {
        what: what.to_owned(),
        asked: asked.to_owned(),
        seen: seen.map_or_else(|| NOT_MEASURED.to_owned(), |seen| format!("{seen:.2}{unit}")),
        reached: bound.status_label(seen),
    }
}

/// Evaluates single-client write latency, excluding one fdatasync. A cycle is two writes.
fn write_overhead(results: &Results, sync: Duration) -> GoalResult {
    let cycle = results.spread(load(Workload::Cycle, 1), RINGFENCE, |sample| sample.p50.as_secs_f64());
    let beyond_ms = cycle.map(|cycle| (cycle.median / 2.0 - sync.as_secs_f64()) * 1_000.0);
    verdict(
        "write latency excluding one fdatasync, 1 client",
        "≤ 0.45 ms",
        beyond_ms,
        " ms",
        Threshold::AtMost(0.45),
    )
}

#[expect(clippy::cast_precision_loss, reason = "the election count is small")]
fn soak_goals(results: &Results) -> [GoalResult; 2] {
    let of = results.endurance.as_ref();
    let elections = of.map(|endurance| endurance.elections as f64);
    let slower = of.and_then(SoakResult::snapshot_slowdown);
    [
        verdict("elections in ten minutes of full load", "none", elections, "", Threshold::AtMost(0.0)),
        verdict("p99 cycle latency during a snapshot", "≤ 3 × without", slower, "", Threshold::AtMost(3.0)),
    ]
}

fn guard_goals(results: &Results) -> Vec<GoalResult> {
    let one = |(connections, costs): &(i64, [Cost; 5])| {
        let ratio = costs[1].half.as_secs_f64() / costs[0].half.as_secs_f64();
        let what = format!("p50 guarded update latency on PostgreSQL, connections: {connections}");
        verdict(&what, "≤ 1.6 × unguarded", Some(ratio), "", Threshold::AtMost(1.6))
    };
    results.guarded.iter().map(one).collect()
}

fn mass_expiry_goals(results: &Results) -> [GoalResult; 4] {
    let of = |system| results.hoards.iter().find(|(name, _)| *name == system).map(|(_, hoard)| hoard);
    let ours = of(RINGFENCE);
    let ratio = |figure: fn(&MassExpiryResult) -> f64| {
        let ratio = figure(ours?) / figure(of("etcd")?);
        ratio.is_finite().then_some(ratio)
    };
    let (made, bytes) = (ratio(MassExpiryResult::per_second), ratio(MassExpiryResult::bytes_per_lease));
    let late = ours.map(|hoard| hoard.late.as_secs_f64());
    let growth = ours.map(MassExpiryResult::throughput_ratio);
    [
        verdict(
            "100,000 live leases: acquisitions per second",
            "≥ 10 × etcd",
            made,
            "",
            Threshold::AtLeast(10.0),
        ),
        verdict("100,000 live leases: memory per lease", "≤ 0.3 × etcd", bytes, "", Threshold::AtMost(0.3)),
        verdict("100,000 live leases: maximum expiry delay", "≤ 1 s", late, " s", Threshold::AtMost(1.0)),
        verdict(
            "100,000 live leases: cycles per second",
            "≥ 0.9 × without",
            growth,
            "",
            Threshold::AtLeast(0.9),
        ),
    ]
}

/// Evaluates the median failover time, both relative to etcd and in seconds.
fn failover_goals(results: &Results) -> [GoalResult; 2] {
    let median = |system| Some(results.outage(system, |outage| outage.first)?.median);
    let (ours, theirs) = (median(RINGFENCE), median("etcd"));
    let ratio = ours.zip(theirs).map(|(ours, theirs)| ours / theirs);
    let what = "failover time after the leader is killed";
    [
        verdict(what, "≤ 0.5 × etcd", ratio, "", Threshold::AtMost(0.5)),
        verdict(what, "≤ 0.6 s", ours, " s", Threshold::AtMost(0.6)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::tests::{CYCLES, sample};

    fn verdicts(ours: u64, theirs: u64) -> Vec<GoalResult> {
        let mut results = Results::default();
        results.add(CYCLES, RINGFENCE, Ok(sample(ours)));
        results.add(CYCLES, "etcd", Ok(sample(theirs)));
        evaluate(&results, Duration::ZERO)
    }

    #[test]
    fn higher_rates_and_lower_costs_meet_goals() {
        // Total CPU time is equal, so five times the operations means a fifth of the cost per operation.
        let reached = |ours, theirs| {
            let verdicts = verdicts(ours, theirs);
            let of =
                |what: &str| verdicts.iter().find(|verdict| verdict.what.starts_with(what)).unwrap().reached;
            (of("lease cycles per second, 64"), of("server CPU time"))
        };
        assert_eq!(reached(500, 100), ("yes", "yes"));
        assert_eq!(reached(400, 100), ("yes", "**no**"));
        assert_eq!(reached(399, 100), ("**no**", "**no**"));
    }

    #[test]
    fn unmeasured_goal_is_neither_met_nor_missed() {
        let verdicts = verdicts(500, 100);
        let hand_offs = verdicts.iter().find(|verdict| verdict.what.starts_with("hand-offs")).unwrap();
        assert_eq!((hand_offs.seen.as_str(), hand_offs.reached), ("not measured", "–"));
    }
}
