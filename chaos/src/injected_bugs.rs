//! Validates the checkers with injected bugs. Each bug runs under faults that trigger it and must be detected
//! by the expected checker.
use crate::{
    faults::Fault,
    suites::{Runner, print_result},
    verdict::{self, RunResult},
};
use anyhow::{Context, Result, bail, ensure};
use ringfence_protocol::planted::{Bug, VARIABLE};
use std::{fs, time::Instant};

/// The message logged by a node that has an injected bug.
const INJECTED_BUG_MESSAGE: &str = "injected bug enabled";
/// Fixed seed of the first try.
const SEED: u64 = 7;
/// Maximum tries per bug, with consecutive seeds. Some bugs trigger only intermittently on a busy machine,
/// so one miss does not imply a faulty checker.
const MAX_TRIES: u64 = 4;

/// An injected bug and the test run that detects it.
#[derive(Debug, Clone, Copy)]
struct BugCase {
    bug: &'static str,
    faults: &'static [Fault],
    /// Duration of the run, in seconds.
    seconds: u64,
    checker: &'static str,
    /// Additional command-line arguments.
    more: &'static [&'static str],
    /// Environment variables that configure the nodes.
    settings: &'static [(&'static str, &'static str)],
}

const fn bug_case(
    bug: &'static str,
    faults: &'static [Fault],
    seconds: u64,
    checker: &'static str,
) -> BugCase {
    BugCase { bug, faults, seconds, checker, more: &[], settings: &[] }
}

/// All test cases. The fastest come first and are part of the smoke suite.
const BUG_CASES: [BugCase; 12] = [
    bug_case(Bug::QueueOvertaking.name(), &[Fault::LostResponses], 8, "no-overtaking"),
    bug_case(Bug::FenceFromRows.name(), &[Fault::LostResponses], 8, "fences-grow"),
    bug_case(Bug::UnconfirmedReads.name(), &[Fault::CutLeader], 12, "fresh-reads"),
    bug_case(Bug::FencesOutsideTransaction.name(), &[Fault::LostResponses], 12, "target-order"),
    bug_case(Bug::PoolMemberTwice.name(), &[Fault::LostResponses], 8, "no-overlap"),
    bug_case(Bug::TakeoverForgetsHistory.name(), &[Fault::LostResponses], 12, "whole-jobs"),
    bug_case(Bug::SecondExecutor.name(), &[Fault::LostResponses], 15, "one-execution"),
    bug_case(Bug::GuardChecksWrittenScopeOnly.name(), &[Fault::LostResponses], 20, "target-order"),
    bug_case(Bug::ForgottenRequestRecords.name(), &[Fault::HandOver], 15, "one-effect"),
    bug_case(Bug::ExpiryByWallClock.name(), &[Fault::ClockJump], 20, "no-early-expiry"),
    bug_case(Bug::AckBeforeFsync.name(), &[Fault::KillAll], 25, "nothing-lost"),
    // This bug is visible only if the latest fence belongs to a lease end and the nodes' own state comparison
    // is disabled.
    BugCase {
        more: &["--dying", "1000"],
        settings: &[("RINGFENCE_RAFT_SNAPSHOT_EVERY", "100"), ("RINGFENCE_RAFT_COMPARE_EVERY_MS", "0")],
        ..bug_case(Bug::SnapshotForgetsCounter.name(), &[Fault::KillAll], 40, "fences-grow")
    },
];

/// Returns `true` if the bug is in the nodes, or `false` if it is in the target.
fn is_in_node(bug: &str) -> bool {
    ![Bug::GuardChecksWrittenScopeOnly, Bug::FencesOutsideTransaction].map(Bug::name).contains(&bug)
}

/// Number of test cases included in the smoke suite.
const SMOKE_CASES: usize = 4;

impl Runner {
    /// Tests the named bugs, or all if `names` is empty. Returns whether the expected checker detected each
    /// one.
    pub(crate) async fn injected_bugs(&self, names: &[String]) -> Result<bool> {
        let named = |hunt: &BugCase| names.is_empty() || names.iter().any(|name| name == hunt.bug);
        let hunts: Vec<_> = BUG_CASES.into_iter().filter(named).collect();
        ensure!(
            hunts.len() >= names.len(),
            "unknown or duplicate bug name; valid names: {}",
            BUG_CASES.map(|hunt| hunt.bug).join(", ")
        );
        self.run_bug_cases(&hunts).await
    }

    /// Tests the bugs that are fastest to detect.
    pub(crate) async fn injected_bugs_smoke(&self) -> Result<bool> {
        self.run_bug_cases(&BUG_CASES[..SMOKE_CASES]).await
    }

    async fn run_bug_cases(&self, hunts: &[BugCase]) -> Result<bool> {
        if !cfg!(feature = "planted") {
            bail!("this build does not support injected bugs; rebuild with `--features planted`");
        }
        print_result("| injected bug | detected by | violations | duration |\n| --- | --- | --- | --- |")?;
        let mut all_found = true;
        for hunt in hunts {
            let started = Instant::now();
            let mut seed = SEED;
            let (judged, said) = loop {
                let played = self.run_with_bug(hunt, seed).await?;
                seed += 1;
                if played.0.violation_count(hunt.checker) > 0 || seed == SEED + MAX_TRIES {
                    break played;
                }
            };
            let seconds = started.elapsed().as_secs();
            let (bug, checker) = (hunt.bug, hunt.checker);
            match judged.violation_count(checker) {
                0 => {
                    all_found = false;
                    print_result(&format!(
                        "| `{bug}` | **not detected** (expected `{checker}`) | 0 | {seconds} s |"
                    ))?;
                    crate::print_progress(&said);
                }
                times => print_result(&format!("| `{bug}` | `{checker}` | {times} | {seconds} s |"))?,
            }
        }
        Ok(all_found)
    }

    /// Runs one case in a child process, because the bug is selected at process startup and the target runs
    /// inside the harness.
    async fn run_with_bug(&self, hunt: &BugCase, seed: u64) -> Result<(RunResult, String)> {
        let out = self.out.join("planted").join(hunt.bug);
        let mut command = tokio::process::Command::new(std::env::current_exe()?);
        command.env(VARIABLE, hunt.bug).env_remove("CARGO").kill_on_drop(true);
        command.arg("--program").arg(&self.program).arg("--out").arg(&out);
        command.arg("run").args(hunt.faults.iter().map(|fault| fault.name()));
        command.args(["--seconds", &hunt.seconds.to_string(), "--seed", &seed.to_string()]);
        command.args(hunt.more).envs(hunt.settings.iter().copied());
        let played = command.output().await.context("failed to start the injected-bug run")?;
        let said = String::from_utf8_lossy(&played.stderr).into_owned();
        // Exit codes 0 and 1 are verdicts. Any other means that the harness failed.
        ensure!(
            matches!(played.status.code(), Some(0 | 1)),
            "the run with injected bug {} failed: {said}",
            hunt.bug
        );
        let run = out.join("play");
        if is_in_node(hunt.bug) {
            let log = fs::read_to_string(run.join("node-1.log")).context("a node's log")?;
            ensure!(
                log.contains(INJECTED_BUG_MESSAGE),
                "{} does not support injected bugs; rebuild it with `--features planted`",
                self.program.display()
            );
        }
        Ok((verdict::check_file(&run.join("history.jsonl"))?, said))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bug_has_exactly_one_test_case() {
        for name in Bug::ALL.map(Bug::name) {
            assert_eq!(BUG_CASES.iter().filter(|hunt| hunt.bug == name).count(), 1, "{name}");
        }
    }
}
