//! What ringfence is meant to reach beside the others, and whether it did: always a ratio within one run, as seconds
//! differ from machine to machine.
use crate::{
    endurance::Endurance,
    guard::Cost,
    hoard::Hoard,
    load::Sample,
    results::{Figure, Load, Results},
    systems::{ON_ONE_CONNECTION, RINGFENCE, Work},
};
use std::time::Duration;

const NOT_MEASURED: &str = "not measured";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Bound {
    AtLeast(f64),
    AtMost(f64),
}

/// One ratio of a figure of ringfence to that of another system.
#[derive(Debug, Clone, Copy)]
struct Aim {
    what: &'static str,
    /// Which ringfence: each client with a connection of its own, or all on one.
    by: &'static str,
    ours: Load,
    /// Where the other has nothing like our work, what comes nearest.
    theirs: Load,
    figure: Figure,
    than: &'static str,
    bound: Bound,
}

/// An aim beside what was seen.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Verdict {
    pub(crate) what: String,
    pub(crate) asked: String,
    pub(crate) seen: String,
    pub(crate) reached: &'static str,
}

const fn load(work: Work, clients: usize) -> Load {
    Load { work, clients }
}

const fn aim(what: &'static str, at: Load, figure: Figure, than: &'static str, bound: Bound) -> Aim {
    Aim { what, by: RINGFENCE, ours: at, theirs: at, figure, than, bound }
}

fn aims() -> Vec<Aim> {
    use Bound::{AtLeast, AtMost};
    let (one, some, many) = (load(Work::Cycle, 1), load(Work::Cycle, 64), load(Work::Cycle, 256));
    let hand_offs = load(Work::HandOff, 32);
    let owners = load(Work::Owner, 64);
    let renewals = load(Work::Renew { live: 1_000 }, 64);
    let per_second: Figure = Sample::per_second;
    let p50: Figure = |sample| sample.p50.as_secs_f64();
    let p99: Figure = |sample| sample.p99.as_secs_f64();
    let on_one = |what, at, than, bound| {
        let by = ON_ONE_CONNECTION;
        Aim { by, ..aim(what, at, per_second, than, bound) }
    };
    let together = |what, live| Aim {
        theirs: load(Work::Renew { live }, 64),
        ..aim(what, load(Work::RenewTogether { live }, 64), per_second, "etcd", AtLeast(40.0))
    };
    vec![
        aim("lease cycles a second, 64 clients", some, per_second, "etcd", AtLeast(4.0)),
        aim("lease cycles a second, 64 clients", some, per_second, "ZooKeeper", AtLeast(2.0)),
        aim("lease cycles a second, 256 clients", many, per_second, "etcd", AtLeast(4.0)),
        aim("lease cycles a second, 256 clients", many, per_second, "ZooKeeper", AtLeast(2.0)),
        aim("lease cycles a second, 256 clients", many, per_second, "PostgreSQL", AtLeast(1.0)),
        on_one("lease cycles a second, 64 clients on one connection", some, "etcd", AtLeast(10.0)),
        on_one("lease cycles a second, 64 clients on one connection", some, "Redis, fsync", AtLeast(1.0)),
        aim("half of the cycles of one client take at most", one, p50, "etcd", AtMost(0.45)),
        aim("99 of 100 cycles at 64 clients take at most", some, p99, "etcd", AtMost(0.2)),
        aim("renewals a second, one by one", renewals, per_second, "etcd", AtLeast(5.0)),
        aim("renewals a second, one by one", renewals, per_second, "ZooKeeper", AtLeast(1.5)),
        together("renewals a second, 1,000 leases in batches of 16, beside one by one", 1_000),
        together("renewals a second, 10,000 leases in batches of 156, beside one by one", 10_000),
        aim("hand-offs a second", hand_offs, per_second, "etcd", AtLeast(6.0)),
        aim("hand-offs a second", hand_offs, per_second, "ZooKeeper", AtLeast(4.0)),
        aim("hand-offs a second", hand_offs, per_second, "PostgreSQL", AtLeast(2.0)),
        aim("owner reads a second", owners, per_second, "etcd", AtLeast(10.0)),
        aim("owner reads a second", owners, per_second, "PostgreSQL", AtLeast(1.5)),
        on_one("owner reads a second, 64 clients on one connection", owners, "etcd", AtLeast(10.0)),
        on_one("owner reads a second, 64 clients on one connection", owners, "PostgreSQL", AtLeast(1.5)),
        aim(
            "processor time of the servers for a cycle, 64 clients",
            some,
            Sample::server_cost,
            "etcd",
            AtMost(0.2),
        ),
    ]
}

impl Aim {
    fn judge(&self, results: &Results) -> Verdict {
        let seen = results.ratio((self.ours, self.by), (self.theirs, self.than), self.figure);
        let (sign, bound) = match self.bound {
            Bound::AtLeast(bound) => ('≥', bound),
            Bound::AtMost(bound) => ('≤', bound),
        };
        Verdict {
            what: self.what.to_owned(),
            asked: format!("{sign} {bound} × {}", self.than),
            seen: seen.map_or_else(|| NOT_MEASURED.to_owned(), |seen| format!("{seen:.2}")),
            reached: self.bound.word(seen),
        }
    }
}

impl Bound {
    /// What is not known is neither reached nor missed.
    fn word(self, seen: Option<f64>) -> &'static str {
        seen.map_or("–", |seen| if self.holds(seen) { "yes" } else { "**no**" })
    }

    fn holds(self, seen: f64) -> bool {
        match self {
            Self::AtLeast(bound) => seen >= bound,
            Self::AtMost(bound) => seen <= bound,
        }
    }
}

/// Every aim, reached or not. `sync` is what one fdatasync takes on the idle disk.
pub(crate) fn judge(results: &Results, sync: Duration) -> Vec<Verdict> {
    aims()
        .iter()
        .map(|aim| aim.judge(results))
        .chain([beyond_the_disk(results, sync)])
        .chain(outages(results))
        .chain(hoards(results))
        .chain(endurance(results))
        .chain(guarded(results))
        .collect()
}

fn verdict(what: &str, asked: &str, seen: Option<f64>, unit: &str, bound: Bound) -> Verdict {
    Verdict {
        what: what.to_owned(),
        asked: asked.to_owned(),
        seen: seen.map_or_else(|| NOT_MEASURED.to_owned(), |seen| format!("{seen:.2}{unit}")),
        reached: bound.word(seen),
    }
}

/// What a change of one client takes beside an fdatasync. A cycle is two changes.
fn beyond_the_disk(results: &Results, sync: Duration) -> Verdict {
    let cycle = results.spread(load(Work::Cycle, 1), RINGFENCE, |sample| sample.p50.as_secs_f64());
    let beyond_ms = cycle.map(|cycle| (cycle.median / 2.0 - sync.as_secs_f64()) * 1_000.0);
    verdict(
        "a change of one client takes one fdatasync and",
        "≤ 0.45 ms",
        beyond_ms,
        " ms",
        Bound::AtMost(0.45),
    )
}

#[expect(clippy::cast_precision_loss, reason = "a few elections")]
fn endurance(results: &Results) -> [Verdict; 2] {
    let of = results.endurance.as_ref();
    let elections = of.map(|endurance| endurance.elections as f64);
    let slower = of.and_then(Endurance::slower);
    [
        verdict("elections in ten minutes of full load", "none", elections, "", Bound::AtMost(0.0)),
        verdict(
            "99 of 100 cycles while a snapshot is written take at most",
            "≤ 3 × without",
            slower,
            "",
            Bound::AtMost(3.0),
        ),
    ]
}

fn guarded(results: &Results) -> Vec<Verdict> {
    let one = |(connections, costs): &(i64, [Cost; 5])| {
        let ratio = costs[1].half.as_secs_f64() / costs[0].half.as_secs_f64();
        let what = format!("half of the guarded updates on PostgreSQL, connections: {connections}");
        verdict(&what, "≤ 1.6 × unguarded", Some(ratio), "", Bound::AtMost(1.6))
    };
    results.guarded.iter().map(one).collect()
}

fn hoards(results: &Results) -> [Verdict; 4] {
    let of = |system| results.hoards.iter().find(|(name, _)| *name == system).map(|(_, hoard)| hoard);
    let ours = of(RINGFENCE);
    let ratio = |figure: fn(&Hoard) -> f64| {
        let ratio = figure(ours?) / figure(of("etcd")?);
        ratio.is_finite().then_some(ratio)
    };
    let (made, bytes) = (ratio(Hoard::per_second), ratio(Hoard::bytes_each));
    let late = ours.map(|hoard| hoard.late.as_secs_f64());
    let growth = ours.map(Hoard::growth);
    [
        verdict("100,000 live leases: made each second", "≥ 10 × etcd", made, "", Bound::AtLeast(10.0)),
        verdict("100,000 live leases: memory for each", "≤ 0.3 × etcd", bytes, "", Bound::AtMost(0.3)),
        verdict("100,000 live leases: the last ends too late by", "≤ 1 s", late, " s", Bound::AtMost(1.0)),
        verdict("100,000 live leases: cycles a second", "≥ 0.9 × without", growth, "", Bound::AtLeast(0.9)),
    ]
}

/// The median of the time until somebody is served again: beside that of etcd, and in itself.
fn outages(results: &Results) -> [Verdict; 2] {
    let median = |system| Some(results.outage(system, |outage| outage.first)?.median);
    let (ours, theirs) = (median(RINGFENCE), median("etcd"));
    let ratio = ours.zip(theirs).map(|(ours, theirs)| ours / theirs);
    let what = "nobody is served after the leader was killed for";
    [
        verdict(what, "≤ 0.5 × etcd", ratio, "", Bound::AtMost(0.5)),
        verdict(what, "≤ 0.6 s", ours, " s", Bound::AtMost(0.6)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::tests::{CYCLES, sample};

    fn verdicts(ours: u64, theirs: u64) -> Vec<Verdict> {
        let mut results = Results::default();
        results.add(CYCLES, RINGFENCE, Ok(sample(ours)));
        results.add(CYCLES, "etcd", Ok(sample(theirs)));
        judge(&results, Duration::ZERO)
    }

    #[test]
    fn more_is_better_for_rates_and_less_for_costs() {
        // Both took the same processor time: a fifth as much for an operation where five times as many were done.
        let reached = |ours, theirs| {
            let verdicts = verdicts(ours, theirs);
            let of =
                |what: &str| verdicts.iter().find(|verdict| verdict.what.starts_with(what)).unwrap().reached;
            (of("lease cycles a second, 64"), of("processor time"))
        };
        assert_eq!(reached(500, 100), ("yes", "yes"));
        assert_eq!(reached(400, 100), ("yes", "**no**"));
        assert_eq!(reached(399, 100), ("**no**", "**no**"));
    }

    #[test]
    fn what_was_not_measured_is_neither_reached_nor_missed() {
        let verdicts = verdicts(500, 100);
        let hand_offs = verdicts.iter().find(|verdict| verdict.what.starts_with("hand-offs")).unwrap();
        assert_eq!((hand_offs.seen.as_str(), hand_offs.reached), ("not measured", "–"));
    }
}
