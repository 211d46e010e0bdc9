//! Black-box tests of the state machine: individual rules, and random histories checked against an
//! independent model.
#![expect(clippy::unwrap_used, reason = "a test that can't go on has failed")]

mod audit;
mod bases;
mod clones;
mod commands;
mod crowds;
mod finished_keys;
mod gateway;
mod histories;
mod jobs;
mod memory;
mod merged_renewals;
mod model;
mod operations;
mod plan;
mod queue;
mod restore;
mod retirement;
mod rules;
mod sessions;
mod streams;
mod transparent;
#[cfg(feature = "planted")]
mod work;

use ringfence_testkit::world;

fn archived_operation(record: &ringfence_core::ArchiveRecord) -> &ringfence_core::ArchivedOperation {
    let ringfence_core::ArchiveRecord::Operation(archived) = record else { panic!("{record:?}") };
    archived
}
