//! Chaos test harness for ringfence. Injects faults into a real cluster under load and checks its guarantees.
//!
//! Workloads use the cluster and a guarded target while faults are injected. Every request and outcome is
//! recorded in a [`history`]. The checkers in [`check`] then verify it, using [`linear`] for linearizability,
//! and the results are written to an HTML report.
//!
//! *Invariant:* the harness drives the `ringfence` binary over HTTP and never imports `ringfence-core`. Its
//! model is implemented independently, so that it does not share the core's bugs.
mod access;
pub mod check;
pub mod cli;
mod digests;
mod faults;
pub mod history;
mod injected_bugs;
mod job_target;
pub mod linear;
mod pressure;
mod program;
mod report;
mod run;
mod suites;
mod target;
mod testbed;
mod verdict;
mod watch;
mod wire;
mod workload;

use std::io::Write;

/// Prints a progress message to standard error.
fn print_progress(text: &str) {
    // A closed terminal must not abort the run.
    drop(writeln!(std::io::stderr(), "{text}"));
}
