//! Performance goals and their evaluation.
//!
//! Most goals are ratios to etcd within one benchmark run, because absolute times depend on the machine.
use crate::{
    guard::PostgresCosts,
    load::Sample,
    results::{Load, Metric, Placement, Results},
    systems::{ETCD, RINGFENCE, Workload},
};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Threshold {
    AtLeast(f64),
    AtMost(f64),
}

/// A goal and its measured result.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct GoalResult {
    pub(crate) what: String,
    pub(crate) asked: String,
    pub(crate) seen: String,
    /// Whether the goal is met. An unmeasured goal is neither met nor missed.
    pub(crate) reached: &'static str,
}

fn verdict(what: &str, bound: Threshold, unit: &str, seen: Option<f64>) -> GoalResult {
    let (sign, limit, is_met) = match bound {
        Threshold::AtLeast(limit) => ('≥', limit, seen.map(|seen| seen >= limit)),
        Threshold::AtMost(limit) => ('≤', limit, seen.map(|seen| seen <= limit)),
    };
    GoalResult {
        what: what.to_owned(),
        asked: format!("{sign} {limit} {unit}"),
        seen: seen.map_or_else(|| "not measured".to_owned(), |seen| format!("{seen:.2} {unit}")),
        reached: is_met.map_or("–", |is_met| if is_met { "yes" } else { "no" }),
    }
}

/// Returns the ratio of ringfence to etcd. etcd signs nothing, so both kinds of renewal have one counterpart.
pub(crate) fn ratio_to_etcd(results: &Results, ours: Load, metric: Metric) -> Option<f64> {
    let work =
        if let Workload::RenewUnsigned { live } = ours.work { Workload::Renew { live } } else { ours.work };
    results.ratio((ours, RINGFENCE), (Load { work, ..ours }, ETCD), metric)
}

/// Evaluates the goals whose figures open the report. Loads apply to clients that are spread over all nodes.
pub(crate) fn summary(results: &Results) -> Vec<GoalResult> {
    use Threshold::{AtLeast, AtMost};
    let (rate, p99): (Metric, Metric) = (Sample::per_second, |sample| sample.p99.as_secs_f64());
    let (signed, unsigned) = (Workload::Renew { live: 1_000 }, Workload::RenewUnsigned { live: 1_000 });
    let loads = [
        ("Handoffs per second, 32 clients", Workload::HandOff, 32, rate, AtLeast(4.0)),
        ("Lease cycles per second, 64 clients", Workload::Cycle, 64, rate, AtLeast(3.0)),
        ("p99 latency of those cycles", Workload::Cycle, 64, p99, AtMost(0.4)),
        ("Server CPU time per cycle", Workload::Cycle, 64, Sample::server_cost, AtMost(0.33)),
        ("Single renewals per second, signed", signed, 64, rate, AtLeast(1.2)),
        ("Single renewals per second, unsigned", unsigned, 64, rate, AtLeast(2.0)),
        ("Linearizable reads per second, 64 clients", Workload::Owner, 64, rate, AtLeast(6.0)),
    ];
    let loads = loads.map(|(what, work, clients, metric, bound)| {
        let load = Load { work, clients, placement: Placement::Spread };
        verdict(what, bound, "× etcd", ratio_to_etcd(results, load, metric))
    });

    let outage = |system| Some(results.outage(system, |outage| outage.first)?.median);
    let failover = outage(RINGFENCE).zip(outage(ETCD)).map(|(ours, theirs)| ours / theirs);
    let ours = results.contestants.iter().find(|system| system.name == RINGFENCE);
    let others = [
        verdict("Failover after a process crash", AtMost(0.2), "× etcd", failover),
        verdict("Memory of an idle node", AtMost(40.0), "MiB", ours.map(|system| system.idle_mib)),
    ];
    loads.into_iter().chain(others).collect()
}

/// Evaluates every goal.
pub(crate) fn evaluate(results: &Results) -> Vec<GoalResult> {
    use Threshold::AtMost;
    let expiry = results.mass_expiries.iter().find(|(name, _)| *name == RINGFENCE);
    let late = expiry.map(|(_, expiry)| expiry.late.as_secs_f64());
    let expiry = verdict("Delay of the last of 100,000 expiring leases", AtMost(1.0), "s", late);
    let guard = results.guarded.iter().map(|(connections, costs)| {
        let PostgresCosts { baseline, fenced_update, .. } = costs;
        let what = format!("Guarded PostgreSQL write, p50, connections: {connections}");
        verdict(&what, AtMost(1.5), "× baseline", Some(fenced_update.half.div_duration_f64(baseline.half)))
    });
    let bytes = results.soak.as_ref().and_then(|soak| u32::try_from(soak.bytes_per_cycle?).ok());
    let keys = verdict("Memory per finished lease", AtMost(100.0), "bytes", bytes.map(f64::from));
    summary(results).into_iter().chain([expiry, keys]).chain(guard).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::tests::{CYCLES, sample};

    fn verdict_of(what: &str, ours: u64, theirs: u64) -> GoalResult {
        let mut results = Results::default();
        results.add(CYCLES, RINGFENCE, Ok(sample(ours)));
        results.add(CYCLES, ETCD, Ok(sample(theirs)));
        evaluate(&results).into_iter().find(|verdict| verdict.what.starts_with(what)).unwrap()
    }

    #[test]
    fn higher_rates_and_lower_costs_meet_goals() {
        // Total CPU time is equal, so four times the operations means a quarter of the cost per operation.
        let reached = |ours| ["Lease cycles", "Server CPU"].map(|what| verdict_of(what, ours, 100).reached);
        assert_eq!(reached(400), ["yes", "yes"]);
        assert_eq!(reached(300), ["yes", "no"]);
        assert_eq!(reached(299), ["no", "no"]);
    }

    #[test]
    fn unmeasured_goal_is_neither_met_nor_missed() {
        let handoffs = verdict_of("Handoffs", 500, 100);
        assert_eq!((handoffs.seen.as_str(), handoffs.reached), ("not measured", "–"));
    }
}
