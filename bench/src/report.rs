//! Writes the Markdown report and its throughput and latency plots.
use crate::{
    guard::{Cost, PostgresCosts},
    load::Sample,
    machine::Machine,
    mass_expiry::JOBS,
    plot::{self, Series},
    results::{Load, Metric, Placement, Results},
    soak::SoakResult,
    stages::STAGES,
    statistics::Spread,
    summary,
    systems::{RINGFENCE, Workload},
};
use anyhow::Result;
use std::{
    fmt::{self, Write},
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

/// Conditions of a benchmark run.
#[derive(Debug)]
pub(crate) struct RunMetadata {
    /// Date of the run, such as `2026-01-31`.
    pub(crate) day: String,
    /// How the measured program was built.
    pub(crate) build: String,
    pub(crate) passes: usize,
    pub(crate) window: Duration,
    pub(crate) machine: Machine,
}

/// Writes the report into `directory` and returns its path. Replaces an earlier report.
pub(crate) fn write(directory: &Path, terms: &RunMetadata, results: &Results) -> Result<PathBuf> {
    fs::create_dir_all(directory)?;
    fs::write(directory.join("ratios.svg"), ratios(results))?;
    fs::write(directory.join("throughput.svg"), throughput(results))?;
    fs::write(directory.join("latency.svg"), latency(results))?;
    let path = directory.join("README.md");
    fs::write(&path, markdown(terms, results)?)?;
    Ok(path)
}

fn markdown(terms: &RunMetadata, results: &Results) -> Result<String, fmt::Error> {
    let mut out = String::new();
    let RunMetadata { day, build, passes, window, machine } = terms;
    writeln!(
        out,
        "# Benchmark report\n\nWritten by `ringfence-bench compare` on {day}. Build of ringfence: {build}.\n"
    )?;
    writeln!(
        out,
        "{} CPUs ({}), Linux {}, {}. Appending and syncing 4 KiB takes {}. The servers and the \
         load generator share the machine\nand communicate over loopback.",
        machine.processors,
        machine.model,
        machine.kernel,
        machine.file_system,
        milliseconds(machine.sync.as_secs_f64()),
    )?;
    if let Some(ranges) = results.ranges() {
        writeln!(
            out,
            "{} interleaved rounds of {passes} × {:.1} s for every load and system, in turn. Load average after each round: {}.\n\
             The throughput of the rounds has a range of {:.0}% in the median row and {:.0}% in the widest.",
            results.busy.len(),
            window.as_secs_f64(),
            results.busy.iter().map(|load| format!("{load:.1}")).collect::<Vec<_>>().join(", "),
            ranges.median * 100.0,
            ranges.highest * 100.0,
        )?;
    }
    writeln!(out)?;
    for contestant in &results.contestants {
        writeln!(out, "- **{}**: {}", contestant.name, contestant.about)?;
    }
    summary::write(&mut out, results)?;
    writeln!(
        out,
        "\n![Throughput relative to etcd](ratios.svg)\n![Cycle throughput](throughput.svg)\n![Cycle latency](latency.svg)"
    )?;
    writeln!(
        out,
        "\nValues are medians over the rounds, with the range in parentheses. CPU time is in \
         seconds per 1,000 operations.\nThe load generator has one thread: at a client utilization \
         of 1.0, it limits throughput before the server does.\n\nClients connect to the *leader* or are *spread* \
         evenly over all nodes; a single spread client uses a follower. *2 ms*, *10 ms* and *150 ms* are round trips added \
         between nodes. A *pausing* client waits for a random time of up to 50 ms before each request."
    )?;
    let mut works: Vec<_> = results.loads().iter().map(|load| load.work).collect();
    works.dedup();
    works.into_iter().try_for_each(|work| work_table(&mut out, results, work))?;
    stage_table(&mut out, results)?;
    outage_table(&mut out, results)?;
    mass_expiry_table(&mut out, results)?;
    soak_table(&mut out, results)?;
    guard_tables(&mut out, results)?;
    if !results.failures.is_empty() {
        writeln!(out, "\n## Failures\n")?;
        results.failures.iter().try_for_each(|failure| writeln!(out, "- {}", failure.replace('\n', " ")))?;
    }
    Ok(out)
}

fn title(work: Workload) -> (String, &'static str) {
    match work {
        Workload::Cycle => (
            "Lease cycles".to_owned(),
            "Each client acquires and releases an exclusive lease on its own resource, with a TTL \
             of 10 s.",
        ),
        Workload::Write => {
            ("Single writes".to_owned(), "Each of the two writes of a lease cycle is timed on its own.")
        }
        Workload::CycleOfNewLease => (
            "Lease cycles with a new lease per cycle".to_owned(),
            "For systems that normally share one lease across a session: each cycle creates its \
             own lease.",
        ),
        Workload::HandOff => (
            "Handoffs".to_owned(),
            "All clients contend for one resource: each waits, acquires and releases. The TTL of \
             ringfence's leases is 60 s.",
        ),
        Workload::Owner => ("Owner reads".to_owned(), "Linearizable reads of the holder of a resource."),
        Workload::Renew { live } => {
            (format!("Single renewals of {live} live leases"), "One request per renewal.")
        }
        Workload::RenewUnsigned { live } => (
            format!("Unsigned renewals of {live} live leases"),
            "One request per renewal, without a new grant.",
        ),
        Workload::Verify => {
            ("Grant verification".to_owned(), "Each client has the cluster verify the same grant repeatedly.")
        }
        Workload::Operation => {
            ("Operations".to_owned(), "Each client claims, starts and completes operations under one lease.")
        }
        Workload::Failover => (
            "Leader failover".to_owned(),
            "The leader is killed with `kill -9` while 16 clients run lease cycles. Times are in \
             seconds until the first client, and\nthen every client, completes a cycle started \
             after the kill.",
        ),
        Workload::RenewTogether { live } => (
            format!("Batch renewals of {live} live leases"),
            "Each client renews all of its leases at once. Throughput counts renewed leases, and latency is per \
             batch.",
        ),
        Workload::RenewTogetherUnsigned { live } => (
            format!("Unsigned batch renewals of {live} live leases"),
            "As for batch renewals, without new grants.",
        ),
    }
}

/// Writes a workload's description and how each system implements it.
fn heading(out: &mut String, results: &Results, work: Workload) -> fmt::Result {
    let (title, what) = title(work);
    writeln!(out, "\n## {title}\n\n{what}\n")?;
    for contestant in &results.contestants {
        if let Some((_, way)) = contestant.ways.iter().find(|(way, _)| *way == work) {
            writeln!(out, "- {}: {way}", contestant.name)?;
        }
    }
    Ok(())
}

fn work_table(out: &mut String, results: &Results, work: Workload) -> fmt::Result {
    heading(out, results, work)?;
    writeln!(
        out,
        "\n| clients | placement | system | per second | p50 | p99 | server CPU | client CPU | client utilization |"
    )?;
    writeln!(out, "|{}", " --- |".repeat(9))?;
    for load in results.loads().into_iter().filter(|load| load.work == work) {
        for contestant in &results.contestants {
            row(out, results, load, contestant.name)?;
        }
    }
    Ok(())
}

/// Writes ringfence's request latency by stage.
fn stage_table(out: &mut String, results: &Results) -> fmt::Result {
    if !results.accounts.iter().any(|(load, ..)| load.placement == Placement::Leader) {
        return Ok(());
    }
    writeln!(
        out,
        "\n## Latency by stage\n\nMean duration of each stage, from the leader's metrics. A cycle \
         is two writes, one of which signs a grant. Under load, many writes share an fsync.\n"
    )?;
    let names: Vec<_> = STAGES.iter().map(|(stage, _)| *stage).collect();
    writeln!(out, "| work | clients | {} |", names.join(" | "))?;
    writeln!(out, "| --- | --- |{}", " --- |".repeat(names.len()))?;
    results.loads().into_iter().filter(|load| load.placement == Placement::Leader).try_for_each(|load| {
        let micros = |seconds: f64| format!("{:.0} µs", seconds * 1e6);
        let each = names.iter().map(|stage| results.stage(load, stage).map_or("–".to_owned(), micros));
        let each = each.collect::<Vec<_>>().join(" | ");
        writeln!(out, "| {} | {} | {each} |", title(load.work).0, load.clients)
    })
}

fn outage_table(out: &mut String, results: &Results) -> fmt::Result {
    let outages = results.contestants.iter().filter_map(|contestant| {
        let first = results.outage(contestant.name, |outage| outage.first)?;
        let last = results.outage(contestant.name, |outage| outage.last)?;
        Some((contestant.name, first, last))
    });
    let mut outages = outages.peekable();
    if outages.peek().is_none() {
        return Ok(());
    }
    heading(out, results, Workload::Failover)?;
    writeln!(out, "\n| system | first client | every client |\n| --- | --- | --- |")?;
    let seconds = |at: Spread| format!("{:.2} ({:.2}–{:.2})", at.median, at.lowest, at.highest);
    outages.try_for_each(|(name, first, last)| {
        writeln!(out, "| {name} | {} | {} |", seconds(first), seconds(last))
    })
}

fn mass_expiry_table(out: &mut String, results: &Results) -> fmt::Result {
    if results.mass_expiries.is_empty() {
        return Ok(());
    }
    writeln!(
        out,
        "\n## Mass expiry\n\nOn fresh servers, 64 clients acquire up to 100,000 leases on distinct \
         resources within 40 s. All leases expire at the\nsame time. Memory (summed over all \
         nodes) and cycle throughput (64 clients) are shown without and with the leases.\n"
    )?;
    writeln!(out, "| system | leases | acquired per second | memory | last expiry | cycles per second |")?;
    writeln!(out, "| --- | --- | --- | --- | --- | --- |")?;
    for (name, mass_expiry) in &results.mass_expiries {
        let [without, with] = mass_expiry.bytes.map(|bytes| bytes >> 20);
        let [before, beside] =
            mass_expiry.cycles.each_ref().map(|cycles| format_integer(cycles.per_second()));
        let (leases, rate, late) =
            (mass_expiry.leases, format_integer(mass_expiry.per_second()), mass_expiry.late.as_secs_f64());
        writeln!(
            out,
            "| {name} | {leases} | {rate} | {without} → {with} MiB | {late:.1} s late | {before} → {beside} |"
        )?;
    }
    for (name, mass_expiry) in &results.mass_expiries {
        if let Some(plan) = mass_expiry.plan {
            let took = milliseconds(plan.as_secs_f64());
            writeln!(
                out,
                "\nWith these leases live, {name} plans {JOBS} jobs of ten entries each in {took}, \
                 including the round trip."
            )?;
        }
    }
    Ok(())
}

fn soak_table(out: &mut String, results: &Results) -> fmt::Result {
    let Some(soak) = &results.soak else { return Ok(()) };
    let SoakResult { elapsed, cycles, elections, snapshots, p99, peak_bytes, bytes_per_cycle } = soak;
    let growth = bytes_per_cycle.map_or("–".to_owned(), |bytes| format!("{bytes} bytes"));
    let [without, with] =
        p99.map(|time| time.map_or("–".to_owned(), |time| milliseconds(time.as_secs_f64())));
    writeln!(
        out,
        "\n## Soak test\n\nringfence only, with 100,000 live leases. 64 clients run lease cycles \
         for {} s. Memory is the peak of the nodes' mean RSS.\nEach cycle leaves a key that is kept for ten minutes. The \
         last column is the growth of that peak per cycle, after the first {}.\n\n\
         | cycles | elections | snapshots | p99 outside snapshots | p99 during snapshots | memory | per finished lease |\n\
         | --- | --- | --- | --- | --- | --- | --- |\n\
         | {cycles} | {elections} | {snapshots} | {without} | {with} | {} MiB | {growth} |",
        elapsed.as_secs(),
        crate::soak::WARM_UP_CYCLES,
        peak_bytes >> 20
    )
}

fn guard_tables(out: &mut String, results: &Results) -> fmt::Result {
    if results.guard.is_empty() {
        return Ok(());
    }
    writeln!(out, "\n## Guard overhead\n\n| in memory | p5 | p50 |\n| --- | --- | --- |")?;
    for Cost { of, twentieth, half } in &results.guard {
        writeln!(out, "| {of} | {twentieth:.2?} | {half:.2?} |")?;
    }
    for (connections, costs) in &results.guarded {
        writeln!(
            out,
            "\n| versioned `UPDATE` on PostgreSQL, connections: {connections} (round trips) | p5 | \
             p50 |\n| --- | --- | --- |"
        )?;
        let PostgresCosts { baseline, .. } = costs;
        for Cost { of, twentieth, half } in costs.all() {
            let times = |time: &Duration, first: Duration| time.as_secs_f64() / first.as_secs_f64();
            let (least, usual) = (times(twentieth, baseline.twentieth), times(half, baseline.half));
            writeln!(out, "| {of} | {twentieth:.2?}, {least:.2} × | {half:.2?}, {usual:.2} × |")?;
        }
    }
    Ok(())
}

fn row(out: &mut String, results: &Results, load: Load, system: &str) -> fmt::Result {
    let spread = |figure: Metric| results.spread(load, system, figure);
    let median = |figure: Metric| spread(figure).map_or(f64::NAN, |spread| spread.median);
    let Some(Spread { lowest, median: rate, highest }) = spread(Sample::per_second) else { return Ok(()) };
    writeln!(
        out,
        "| {} | {} | {system} | {} ({}–{}) | {} | {} | {:.3} | {:.3} | {:.1} |",
        load.clients,
        load.placement.label(),
        format_integer(rate),
        format_integer(lowest),
        format_integer(highest),
        milliseconds(median(|sample| sample.p50.as_secs_f64())),
        milliseconds(median(|sample| sample.p99.as_secs_f64())),
        median(Sample::server_cost),
        median(Sample::client_cost),
        median(Sample::client_utilization),
    )
}

/// Formats a number as a rounded integer with thousands separators.
fn format_integer(value: f64) -> String {
    let digits = format!("{value:.0}");
    let mut out = String::new();
    for (nth, digit) in digits.chars().enumerate() {
        if nth > 0 && (digits.len() - nth).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

fn milliseconds(seconds: f64) -> String {
    let value = seconds * 1_000.0;
    if value < 10.0 { format!("{value:.2} ms") } else { format!("{value:.0} ms") }
}

/// Returns the lease cycles of each system, spread over all nodes if it has several.
fn lines(results: &Results, figure: Metric) -> Vec<Series> {
    let line = |name, placement| {
        let loads = results
            .loads()
            .into_iter()
            .filter(|load| (load.work, load.placement) == (Workload::Cycle, placement));
        let point = |load: Load| {
            Some((f64::from(u32::try_from(load.clients).ok()?), results.spread(load, name, figure)?.median))
        };
        loads.filter_map(point).collect::<Vec<_>>()
    };
    let series = results.contestants.iter().enumerate().map(|(colour, system)| {
        let spread = line(system.name, Placement::Spread);
        let dashed = spread.is_empty();
        let points = if dashed { line(system.name, Placement::Leader) } else { spread };
        Series { name: system.name.to_owned(), colour, dashed, points }
    });
    series.collect()
}

const CLIENTS_AXIS: &str = "clients (solid: spread over three nodes; dashed: connected to one node)";

fn throughput(results: &Results) -> String {
    plot::lines("Lease cycles per second", CLIENTS_AXIS, &lines(results, Sample::per_second))
}

fn latency(results: &Results) -> String {
    let p99 = lines(results, |sample| sample.p99.as_secs_f64() * 1_000.0);
    plot::lines("p99 latency of a lease cycle (ms)", CLIENTS_AXIS, &p99)
}

fn ratios(results: &Results) -> String {
    let live = 1_000;
    let loads = [
        ("Handoffs", Workload::HandOff, 32),
        ("Lease cycles", Workload::Cycle, 64),
        ("Single renewals", Workload::Renew { live }, 64),
        ("Batch renewals", Workload::RenewTogether { live }, 64),
        ("Unsigned renewals", Workload::RenewUnsigned { live }, 64),
        ("Owner reads", Workload::Owner, 64),
    ];
    let mut placements = vec![Placement::Leader, Placement::Spread, Placement::Delayed];
    placements.retain(|placement| results.loads().iter().any(|load| load.placement == *placement));
    let groups = loads.map(|(name, work, clients)| {
        let ratio = |placement| {
            summary::ratio_to_etcd(results, Load { work, clients, placement }, Sample::per_second)
        };
        (name, Vec::from_iter(placements.iter().copied().map(ratio)))
    });
    let measured =
        Vec::from_iter(groups.iter().filter(|(_, ratios)| ratios.iter().any(Option::is_some)).cloned());
    plot::bars(
        &format!("Throughput of {RINGFENCE} relative to etcd"),
        &Vec::from_iter(placements.into_iter().map(Placement::label)),
        if measured.is_empty() { &groups } else { &measured },
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::{
        SystemInfo,
        tests::{CYCLES, sample},
    };

    #[test]
    fn numbers_are_rounded_and_formatted() {
        assert_eq!(
            (format_integer(999.6), format_integer(1_234_567.0), format_integer(12.0)),
            ("1,000".into(), "1,234,567".into(), "12".into())
        );
        assert_eq!((milliseconds(0.000_5), milliseconds(0.067)), ("0.50 ms".into(), "67 ms".into()));
    }

    #[test]
    fn report_contains_medians_ranges_ratios_and_failures() {
        let mut results = Results::default();
        for name in ["ringfence", "etcd"] {
            let ways = vec![(Workload::Cycle, "somehow")];
            results.contestants.push(SystemInfo { name, about: "1.0".to_owned(), ways, idle_mib: 30.0 });
        }
        for round in [8_000, 7_000, 9_000] {
            results.add(CYCLES, "ringfence", Ok(sample(round)));
            results.add(CYCLES, "etcd", Ok(sample(1_000)));
        }
        results.add(CYCLES, "etcd", Err(anyhow::anyhow!("no answer")));
        results.busy.push(1.25);
        let machine = Machine {
            processors: 2,
            model: "a processor".to_owned(),
            kernel: "6.1".to_owned(),
            file_system: "ext4".to_owned(),
            sync: Duration::from_micros(500),
        };
        let terms = RunMetadata {
            day: "2026-01-31".to_owned(),
            build: "release".to_owned(),
            passes: 1,
            window: Duration::from_secs(1),
            machine,
        };
        let report = markdown(&terms, &results).unwrap();
        for line in [
            "| 64 | spread | ringfence | 8,000 (7,000–9,000) | 2.00 ms | 4.00 ms | 0.062 | 0.031 | 0.2 |",
            "| Lease cycles per second, 64 clients | 8.00 × |",
            "| Handoffs per second, 32 clients | – |",
            "Build of ringfence: release.",
            "and 25% in the widest",
            "- etcd, Cycle, 64 clients, spread: no answer",
        ] {
            assert!(report.contains(line), "{line}\n\n{report}");
        }
    }
}
