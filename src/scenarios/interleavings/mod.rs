//! Seeded random interleavings of the real commands in `tests/scenarios/recorded`.
//!
//! Two or three runs take turns, one request at a time, through a real gateway and node. An outside writer changes the fake
//! upstream between their requests, and also between the gateway's check and its write. An oracle that shares no code with
//! the gateway counts lost updates and needless rejections, and accepts only those that [`oracle::Limit`] names.
//!
//! Select seeds with `RINGFENCE_SEEDS=17` or `RINGFENCE_SEEDS=0..200`, and print the counts with `--nocapture`.
mod clients;
mod fakes;
mod oracle;
mod progress;
mod recording;
mod schedule;
mod site;
mod tasks;

use clients::{Workload, git::Clones, objects::Objects};
use fakes::{github::Issue, kubernetes::Deployment, s3::Bucket};
use oracle::{Fault, Verdict};
use std::{collections::BTreeMap, env, ops::Range};

const DEFAULT_SEEDS: Range<u64> = 0..4;

fn selected_seeds() -> Range<u64> {
    let Ok(text) = env::var("RINGFENCE_SEEDS") else { return DEFAULT_SEEDS };
    let number = |text: &str| text.parse::<u64>().expect("RINGFENCE_SEEDS must be a number or a range");
    match text.split_once("..") {
        Some((first, end)) => number(first)..number(end),
        None => number(&text)..number(&text) + 1,
    }
}

fn check<W: Workload>() {
    let (mut counts, mut requests, mut failures) = (BTreeMap::<_, usize>::new(), 0, Vec::new());
    for seed in selected_seeds() {
        let report = schedule::run::<W>(seed, "reject");
        if let Some(fault) = report.fault() {
            failures.push(format!("{fault:?} with RINGFENCE_SEEDS={seed}\n{}", report.trace.join("\n")));
        }
        requests += report.requests;
        for verdict in report.verdicts {
            *counts.entry(verdict).or_default() += 1;
        }
    }
    println!("{requests} requests: {counts:?}");
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    // A single seed, which is selected to reproduce a failure, need not have a conflict.
    if selected_seeds().count() != 1 {
        for verdict in [Verdict::SafeWrite, Verdict::LossPrevented, Verdict::RejectionCleared] {
            assert!(counts.contains_key(&verdict), "no seed exercised {verdict:?}");
        }
    }
}

fn loses_updates_with_warnings<W: Workload>() -> bool {
    (0..20).any(|seed| schedule::run::<W>(seed, "warn").fault() == Some(Fault::LostUpdate))
}

#[test]
fn s3_commands_are_safe_on_a_store_that_enforces_conditions() {
    check::<Objects<Bucket<true>>>();
}

#[test]
fn s3_commands_are_safe_on_a_store_that_ignores_conditions() {
    check::<Objects<Bucket<false>>>();
}

#[test]
fn kubectl_commands_are_safe() {
    check::<Objects<Deployment>>();
}

#[test]
fn gh_commands_are_safe() {
    check::<Objects<Issue>>();
}

#[test]
fn git_commands_are_safe() {
    check::<Clones>();
}

#[test]
fn the_oracle_finds_lost_updates_if_the_gateway_only_warns() {
    assert!(loses_updates_with_warnings::<Objects<Bucket<true>>>());
    assert!(loses_updates_with_warnings::<Objects<Bucket<false>>>());
    assert!(loses_updates_with_warnings::<Objects<Deployment>>());
    assert!(loses_updates_with_warnings::<Objects<Issue>>());
    assert!(loses_updates_with_warnings::<Clones>());
}
