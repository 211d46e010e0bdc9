//! Evaluates a run: checks its history, writes the report and builds a summary.
use crate::{
    check::{self, Counts, HistoryIndex, Verdict},
    history::{self, Entry, Event, Outcome},
    report,
    run::{RunConfig, run},
};
use anyhow::{Context, Result, ensure};
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

/// Maximum number of violations printed per checker.
const MAX_PRINTED_VIOLATIONS: usize = 3;

/// CPU pressure at which the machine counts as overloaded.
const BUSY_PERCENT: u64 = 80;

/// The evaluated result of a run.
#[derive(Debug)]
pub(crate) struct RunResult {
    pub(crate) verdicts: Vec<Verdict>,
    pub(crate) counts: Counts,
    /// Number of operations that received a response, per workload.
    pub(crate) workloads: BTreeMap<String, usize>,
    pub(crate) report: PathBuf,
    waited_percent: Option<u64>,
}

impl RunResult {
    fn of(entries: &[Entry], out: &Path) -> Result<Self> {
        let facts = HistoryIndex::of(entries);
        let verdicts = check::all(&facts);
        let report = out.join("report.html");
        fs::write(&report, report::html(&facts, &verdicts)?)?;
        let mut workloads = BTreeMap::new();
        for operation in &facts.operations {
            let responded =
                !matches!(operation.outcome, None | Some(Outcome::Unknown { .. } | Outcome::Failed { .. }));
            *workloads.entry(operation.workload.to_owned()).or_default() += usize::from(responded);
        }
        Ok(Self {
            verdicts,
            counts: Counts::of(&facts),
            workloads,
            report,
            waited_percent: facts.waited_percent,
        })
    }

    /// Returns whether every guarantee held and the run had enough activity.
    pub(crate) fn holds(&self) -> bool {
        self.verdicts.iter().all(Verdict::holds)
    }

    /// Returns the number of violations found by a checker.
    pub(crate) fn violation_count(&self, checker: &str) -> usize {
        let verdict = self.verdicts.iter().find(|verdict| verdict.checker == checker);
        verdict.map_or(0, |verdict| verdict.violations.len())
    }

    /// Formats the event counts and any failed checks.
    pub(crate) fn summary(&self) -> String {
        let Counts { operations, grants, refusals, stale_fences, unknown, faults, leader_changes } =
            self.counts;
        let counts = format!(
            "{operations} operations, {grants} grants, {refusals} rejections ({stale_fences} for a \
             stale fence), {unknown} unknown, {faults} faults, {leader_changes} leader changes"
        );
        let broken = self.verdicts.iter().filter(|verdict| !verdict.holds()).flat_map(format_failure);
        let busy = self.waited_percent.filter(|percent| *percent >= BUSY_PERCENT && !self.holds());
        let busy = busy.map(|percent| {
            format!(
                "  CPU pressure was {percent} %, so timing violations may be caused by load on this \
                 machine."
            )
        });
        std::iter::once(counts).chain(broken).chain(busy).collect::<Vec<_>>().join("\n")
    }
}

/// Formats a failed check and its first violations.
fn format_failure(
    Verdict { checker, promise, looked_at, violations }: &Verdict,
) -> impl Iterator<Item = String> {
    let times = violations.len();
    let head = format!("  BROKEN {checker}: {promise} ({looked_at} cases checked, {times} violations)");
    let first = violations.iter().take(MAX_PRINTED_VIOLATIONS);
    std::iter::once(head).chain(first.map(|it| format!("    at {} ms: {}", it.at_us / 1000, it.what)))
}

/// Executes a run and checks its history.
pub(crate) async fn run_and_check(config: &RunConfig, program: &Path, out: &Path) -> Result<RunResult> {
    let entries = run(config, program, out).await.with_context(|| {
        format!(
            "the test harness failed, so there is no verdict; see the partial output in {}",
            out.display()
        )
    })?;
    RunResult::of(&entries, out)
}

/// Checks a recorded history and writes the report to the same directory.
pub(crate) fn check_file(file: &Path) -> Result<RunResult> {
    let entries =
        history::read(file).with_context(|| format!("failed to read history {}", file.display()))?;
    let finished = entries.last().is_some_and(|last| matches!(last.event, Event::Finished { .. }));
    ensure!(
        finished,
        "history {} is incomplete because its run did not finish; repeat the run",
        file.display()
    );
    RunResult::of(&entries, file.parent().unwrap_or_else(|| Path::new("")))
}
