//! The report: Markdown for people, with two plots beside it.
use crate::{
    aims,
    endurance::Endurance,
    figures::Spread,
    guard::Cost,
    hoard::JOBS,
    load::Sample,
    machine::Machine,
    plot::{self, Series},
    results::{Figure, Load, Results},
    stages::STAGES,
    systems::Work,
};
use anyhow::Result;
use std::{
    fmt::{self, Write},
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

/// How the measurement was made.
#[derive(Debug)]
pub(crate) struct Terms {
    /// The day, as in `2026-01-31`: the report's name too.
    pub(crate) day: String,
    pub(crate) window: Duration,
    pub(crate) machine: Machine,
}

/// Writes the report into `folder` and gives back where it is. A report of the same day is replaced.
pub(crate) fn write(folder: &Path, terms: &Terms, results: &Results) -> Result<PathBuf> {
    fs::create_dir_all(folder)?;
    let picture = |kind: &str| folder.join(format!("{}-{kind}.svg", terms.day));
    fs::write(picture("throughput"), throughput(results))?;
    fs::write(picture("latency"), latency(results))?;
    let path = folder.join(format!("{}.md", terms.day));
    fs::write(&path, markdown(terms, results)?)?;
    Ok(path)
}

fn markdown(terms: &Terms, results: &Results) -> Result<String, fmt::Error> {
    let mut out = String::new();
    let Terms { day, window, machine } = terms;
    writeln!(out, "# ringfence beside others, {day}\n")?;
    writeln!(
        out,
        "{} processors ({}), Linux {}, {}; 4 KiB are appended and synced in {}. Servers and load share the machine and talk over\n\
         loopback.",
        machine.processors,
        machine.model,
        machine.kernel,
        machine.file_system,
        milliseconds(machine.sync.as_secs_f64()),
    )?;
    if !results.busy.is_empty() {
        writeln!(
            out,
            "{} rounds; in each the systems take turns at every load, {:.1} s each. Load average at the end of each round: {}.",
            results.busy.len(),
            window.as_secs_f64(),
            results.busy.iter().map(|load| format!("{load:.1}")).collect::<Vec<_>>().join(", "),
        )?;
    }
    writeln!(out)?;
    for contestant in &results.contestants {
        writeln!(out, "- **{}**: {}", contestant.name, contestant.about)?;
    }
    aims_table(&mut out, results, machine.sync)?;
    writeln!(out, "\n![throughput]({day}-throughput.svg)\n![latency]({day}-latency.svg)")?;
    writeln!(
        out,
        "\nFigures below are medians of the rounds, with the lowest and the highest. Processor time is in seconds for 1,000 operations.\n\
         The load has one thread for all clients: where it is busy all the time (1.0), it is what limits, and the server could do more."
    )?;
    let mut works: Vec<_> = results.loads().iter().map(|load| load.work).collect();
    works.dedup();
    works.into_iter().try_for_each(|work| work_table(&mut out, results, work))?;
    stage_table(&mut out, results)?;
    outage_table(&mut out, results)?;
    hoard_table(&mut out, results)?;
    endurance_text(&mut out, results)?;
    guard_tables(&mut out, results)?;
    if !results.failures.is_empty() {
        writeln!(out, "\n## What failed\n")?;
        results.failures.iter().try_for_each(|failure| writeln!(out, "- {}", failure.replace('\n', " ")))?;
    }
    Ok(out)
}

fn aims_table(out: &mut String, results: &Results, sync: Duration) -> fmt::Result {
    writeln!(out, "\n## What is to be reached\n\nMedians of the ratios within each round.\n")?;
    writeln!(out, "| what | asked | seen | reached |\n| --- | --- | --- | --- |")?;
    for aims::Verdict { what, asked, seen, reached } in aims::judge(results, sync) {
        writeln!(out, "| {what} | {asked} | {seen} | {reached} |")?;
    }
    Ok(())
}

fn title(work: Work) -> (String, &'static str) {
    match work {
        Work::Cycle => (
            "Lease cycles".to_owned(),
            "Acquire an exclusive lease on a resource of the client's own, ttl 10 s; release it.",
        ),
        Work::CycleOfNewLease => (
            "Lease cycles with a new lease each".to_owned(),
            "For systems in which a session has one lease for all it holds: the same with a lease for each resource.",
        ),
        Work::HandOff => {
            ("Hand-offs".to_owned(), "All clients want one resource: wait for it, acquire it, release it.")
        }
        Work::Owner => {
            ("Owner reads".to_owned(), "Who holds a resource? The answer is no older than the question.")
        }
        Work::Renew { live } => {
            (format!("Renewals of {live} live leases, one by one"), "One request a renewal.")
        }
        Work::Failover => (
            "The leader is killed".to_owned(),
            "`kill -9` while 16 clients acquire and release. Seconds until the first cycle that was begun afterwards is done, and until\n\
             every client has done one.",
        ),
        Work::RenewTogether { live } => (
            format!("Renewals of {live} live leases, all of a client together"),
            "One request for all leases of a client; each counts as one operation, while latencies are those of requests.",
        ),
    }
}

/// What is done, and how each system does it.
fn heading(out: &mut String, results: &Results, work: Work) -> fmt::Result {
    let (title, what) = title(work);
    writeln!(out, "\n## {title}\n\n{what}\n")?;
    for contestant in &results.contestants {
        if let Some((_, way)) = contestant.ways.iter().find(|(way, _)| *way == work) {
            writeln!(out, "- {}: {way}", contestant.name)?;
        }
    }
    Ok(())
}

fn work_table(out: &mut String, results: &Results, work: Work) -> fmt::Result {
    heading(out, results, work)?;
    writeln!(
        out,
        "\n| clients | system | per second | p50 | p99 | servers' time | client's time | client busy |"
    )?;
    writeln!(out, "| --- | --- | --- | --- | --- | --- | --- | --- |")?;
    for load in results.loads().into_iter().filter(|load| load.work == work) {
        for contestant in &results.contestants {
            row(out, results, load, contestant.name)?;
        }
    }
    Ok(())
}

/// Where the time of ringfence's requests went.
fn stage_table(out: &mut String, results: &Results) -> fmt::Result {
    if results.accounts.is_empty() {
        return Ok(());
    }
    writeln!(
        out,
        "\n## Where the time of a request goes\n\n\
         By the leader's own account, on average for each time. A cycle is two changes, of which one is signed; under load many share an fsync.\n"
    )?;
    let names: Vec<_> = STAGES.iter().map(|(stage, _)| *stage).collect();
    writeln!(out, "| work | clients | {} |", names.join(" | "))?;
    writeln!(out, "| --- | --- |{}", " --- |".repeat(names.len()))?;
    results.loads().into_iter().try_for_each(|load| {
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
    heading(out, results, Work::Failover)?;
    writeln!(out, "\n| system | first client | every client |\n| --- | --- | --- |")?;
    let seconds = |at: Spread| format!("{:.2} ({:.2}–{:.2})", at.median, at.lowest, at.highest);
    outages.try_for_each(|(name, first, last)| {
        writeln!(out, "| {name} | {} | {} |", seconds(first), seconds(last))
    })
}

fn hoard_table(out: &mut String, results: &Results) -> fmt::Result {
    if results.hoards.is_empty() {
        return Ok(());
    }
    writeln!(
        out,
        "\n## Many live leases\n\n\
         New servers. 64 clients make 100,000 leases, each on a resource of its own, or as many as they can in 40 s; all end at the\n\
         same moment. Memory is that of all nodes together; cycles are those of 64 clients, without and with these leases.\n"
    )?;
    writeln!(out, "| system | leases | made per second | memory | last one gone | cycles per second |")?;
    writeln!(out, "| --- | --- | --- | --- | --- | --- |")?;
    for (name, hoard) in &results.hoards {
        let [without, with] = hoard.bytes.map(|bytes| bytes >> 20);
        let [before, beside] = hoard.cycles.each_ref().map(|cycles| whole(cycles.per_second()));
        let (leases, rate, late) = (hoard.leases, whole(hoard.per_second()), hoard.late.as_secs_f64());
        writeln!(
            out,
            "| {name} | {leases} | {rate} | {without} → {with} MiB | {late:.1} s late | {before} → {beside} |"
        )?;
    }
    for (name, hoard) in &results.hoards {
        if let Some(plan) = hoard.plan {
            let took = milliseconds(plan.as_secs_f64());
            writeln!(
                out,
                "\n{name} plans {JOBS} jobs of ten entries each beside them in {took}, request and answer included."
            )?;
        }
    }
    Ok(())
}

fn endurance_text(out: &mut String, results: &Results) -> fmt::Result {
    let Some(endurance) = &results.endurance else { return Ok(()) };
    let Endurance { elapsed, cycles, elections, snapshots, p99 } = endurance;
    let [without, with] =
        p99.map(|time| time.map_or("–".to_owned(), |time| milliseconds(time.as_secs_f64())));
    writeln!(
        out,
        "\n## Full load for long\n\n\
         ringfence alone, with 100,000 live leases; 64 clients acquire and release for {} s.\n\n\
         | cycles | changes of leader | snapshots | p99 without one | p99 while one is written |\n\
         | --- | --- | --- | --- | --- |\n\
         | {cycles} | {elections} | {snapshots} | {without} | {with} |",
        elapsed.as_secs()
    )
}

fn guard_tables(out: &mut String, results: &Results) -> fmt::Result {
    if results.guard.is_empty() {
        return Ok(());
    }
    writeln!(out, "\n## What the guard costs\n\n| in memory | a twentieth | half |\n| --- | --- | --- |")?;
    for Cost { of, twentieth, half } in &results.guard {
        writeln!(out, "| {of} | {twentieth:.2?} | {half:.2?} |")?;
    }
    for (connections, costs) in &results.guarded {
        writeln!(
            out,
            "\n| a versioned `UPDATE` on PostgreSQL, connections: {connections} (round trips) | a twentieth | half |\n\
             | --- | --- | --- |"
        )?;
        for Cost { of, twentieth, half } in costs {
            let times = |time: &Duration, first: Duration| time.as_secs_f64() / first.as_secs_f64();
            let (least, usual) = (times(twentieth, costs[0].twentieth), times(half, costs[0].half));
            writeln!(out, "| {of} | {twentieth:.2?}, {least:.2} × | {half:.2?}, {usual:.2} × |")?;
        }
    }
    Ok(())
}

fn row(out: &mut String, results: &Results, load: Load, system: &str) -> fmt::Result {
    let spread = |figure: Figure| results.spread(load, system, figure);
    let median = |figure: Figure| spread(figure).map_or(f64::NAN, |spread| spread.median);
    let Some(Spread { lowest, median: rate, highest }) = spread(Sample::per_second) else { return Ok(()) };
    writeln!(
        out,
        "| {} | {system} | {} ({}–{}) | {} | {} | {:.3} | {:.3} | {:.1} |",
        load.clients,
        whole(rate),
        whole(lowest),
        whole(highest),
        milliseconds(median(|sample| sample.p50.as_secs_f64())),
        milliseconds(median(|sample| sample.p99.as_secs_f64())),
        median(Sample::server_cost),
        median(Sample::client_cost),
        median(Sample::client_share),
    )
}

/// A number without its fraction, its thousands apart.
fn whole(value: f64) -> String {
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

fn lines(results: &Results, figure: Figure, dashed: bool, suffix: &str) -> Vec<Series> {
    let loads: Vec<_> = results.loads().into_iter().filter(|load| load.work == Work::Cycle).collect();
    let named = results.contestants.iter().enumerate();
    let series = named.map(|(colour, contestant)| {
        let points = loads.iter().filter_map(|load| {
            let clients = f64::from(u32::try_from(load.clients).ok()?);
            Some((clients, results.spread(*load, contestant.name, figure)?.median))
        });
        Series { name: format!("{}{suffix}", contestant.name), colour, dashed, points: points.collect() }
    });
    series.collect()
}

fn throughput(results: &Results) -> String {
    plot::svg("Lease cycles a second", "clients", &lines(results, Sample::per_second, false, ""))
}

fn latency(results: &Results) -> String {
    let half = lines(results, |sample| sample.p50.as_secs_f64() * 1_000.0, false, " p50");
    let most = lines(results, |sample| sample.p99.as_secs_f64() * 1_000.0, true, " p99");
    plot::svg("Milliseconds a lease cycle takes", "clients", &[half, most].concat())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::{
        Contestant,
        tests::{CYCLES, sample},
    };

    #[test]
    fn numbers_are_written_for_people() {
        assert_eq!(
            (whole(999.6), whole(1_234_567.0), whole(12.0)),
            ("1,000".into(), "1,234,567".into(), "12".into())
        );
        assert_eq!((milliseconds(0.000_5), milliseconds(0.067)), ("0.50 ms".into(), "67 ms".into()));
    }

    #[test]
    fn a_report_has_medians_spreads_aims_and_failures() {
        let mut results = Results::default();
        for name in ["ringfence", "etcd"] {
            let ways = vec![(Work::Cycle, "somehow")];
            results.contestants.push(Contestant { name, about: "1.0".to_owned(), ways });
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
        let terms = Terms { day: "2026-01-31".to_owned(), window: Duration::from_secs(1), machine };
        let report = markdown(&terms, &results).unwrap();
        for line in [
            "| 64 | ringfence | 8,000 (7,000–9,000) | 2.00 ms | 4.00 ms | 0.062 | 0.031 | 0.2 |",
            "| lease cycles a second, 64 clients | ≥ 4 × etcd | 8.00 | yes |",
            "- etcd, Cycle, 64 clients: no answer",
        ] {
            assert!(report.contains(line), "{line}\n\n{report}");
        }
    }
}
