//! The ratios that open the report. Absolute times depend on the machine, so each ratio is from one run.
use crate::{
    load::Sample,
    results::{Load, Metric, Placement, Results},
    systems::{ETCD, RINGFENCE, Workload},
};
use std::fmt::{self, Write};

/// The main loads, with their numbers of spread clients.
pub(crate) const LOADS: [(&str, Workload, usize); 6] = [
    ("Lease cycles", Workload::Cycle, 64),
    ("Lease cycles", Workload::Cycle, 256),
    ("Handoffs", Workload::HandOff, 32),
    ("Linearizable reads", Workload::Owner, 64),
    ("Single renewals", Workload::Renew { live: 1_000 }, 64),
    ("Leases renewed in batches", Workload::RenewTogether { live: 1_000 }, 64),
];

/// Writes to a cluster that spans continents.
pub(crate) const REMOTE_WRITES: Load =
    Load { work: Workload::Write, clients: 8, placement: Placement::Remote };

/// Returns the loads that show whether a request waits for those of other clients.
pub(crate) fn network_loads(placement: Placement) -> impl Iterator<Item = Load> {
    [Workload::Write, Workload::Owner]
        .into_iter()
        .flat_map(move |work| [1, 8].map(|clients| Load { work, clients, placement }))
}

pub(crate) const fn spread(work: Workload, clients: usize) -> Load {
    Load { work, clients, placement: Placement::Spread }
}

/// Returns the ratio of ringfence to etcd. etcd signs nothing, so both kinds of renewal have one counterpart.
pub(crate) fn ratio_to_etcd(results: &Results, ours: Load, metric: Metric) -> Option<f64> {
    let work =
        if let Workload::RenewUnsigned { live } = ours.work { Workload::Renew { live } } else { ours.work };
    results.ratio((ours, RINGFENCE), (Load { work, ..ours }, ETCD), metric)
}

/// Returns each row's title, and ringfence's figure divided by that of `system`.
fn column(results: &Results, system: &'static str) -> Vec<(String, Option<f64>)> {
    let ratio = |load, metric: Metric| results.ratio((load, RINGFENCE), (load, system), metric);
    let rates = LOADS.map(|(what, work, clients)| {
        (format!("{what} per second, {clients} clients"), ratio(spread(work, clients), Sample::per_second))
    });
    let cycles = spread(Workload::Cycle, 64);
    let outage = |system| Some(results.outage(system, |outage| outage.first)?.median);
    let p50 = |load| ratio(load, |sample| sample.p50.as_secs_f64());
    let far = |work| p50(Load { work, clients: 8, placement: Placement::Far });
    let costs = [
        ("p50 latency of a write, 8 clients, 10 ms between nodes", far(Workload::Write)),
        ("p50 latency of a read, 8 clients, 10 ms between nodes", far(Workload::Owner)),
        ("p50 latency of a write, 8 clients, 150 ms between nodes", p50(REMOTE_WRITES)),
        ("p99 latency of a cycle, 64 clients", ratio(cycles, |sample| sample.p99.as_secs_f64())),
        ("Server CPU time per cycle, 64 clients", ratio(cycles, Sample::server_cost)),
        (
            "Failover after a process crash",
            outage(RINGFENCE).zip(outage(system)).map(|(ours, theirs)| ours / theirs),
        ),
    ];
    rates.into_iter().chain(costs.map(|(what, ratio)| (what.to_owned(), ratio))).collect()
}

/// Writes the summary, with a column for each system that has a figure to compare.
pub(crate) fn write(out: &mut String, results: &Results) -> fmt::Result {
    writeln!(out, "\n## Summary\n")?;
    let others = results.contestants.iter().filter(|system| system.name != RINGFENCE);
    let (names, columns): (Vec<_>, Vec<_>) = others
        .map(|system| (system.name, column(results, system.name)))
        .filter(|(_, column)| column.iter().any(|(_, ratio)| ratio.is_some()))
        .unzip();
    if let Some(first) = columns.first() {
        writeln!(
            out,
            "Clients are spread over all nodes, except that they use the leader and pause in the rows with a delay.\n\
             Ratios are computed per round, and their median is reported. It can differ from the ratio of the medians below.\n"
        )?;
        writeln!(
            out,
            "| ringfence relative to | {} |\n| --- |{}",
            names.join(" | "),
            " --- |".repeat(names.len())
        )?;
        for (row, (what, _)) in first.iter().enumerate() {
            let cells = columns
                .iter()
                .map(|column| column[row].1.map_or("–".to_owned(), |ratio| format!("{ratio:.2} ×")));
            writeln!(out, "| {what} | {} |", Vec::from_iter(cells).join(" | "))?;
        }
        writeln!(out)?;
    }
    let mut ours = results.contestants.iter().filter(|system| system.name == RINGFENCE);
    ours.try_for_each(|system| writeln!(out, "An idle node uses {:.0} MiB of memory.", system.idle_mib))
}
