//! Replicas of different builds must store the same bytes for the same log.
//!
//! If a digest of a released level changes, a node of this build would diverge from its peers and stop. Never update
//! it: undo the change, or gate it on the unreleased level.
use super::state_machine::apply_command;
use crate::{
    audit::{AppliedEntry, Journal, JournalConfig},
    raft::pipeline::feed::EntryEffects,
};
use ringfence_audit::hex;
use ringfence_core::State;
use sha2::{Digest, Sha256};
use std::fs;

/// Returns the digest of all successive states with their archived operations, and that of the audit journal's files.
fn digests(level: u32) -> [String; 2] {
    let directory = tempfile::tempdir().unwrap();
    let journal = Journal::open(directory.path(), JournalConfig::default(), None).unwrap();
    let (mut state, mut states) = (State::new(), Sha256::new());
    for (log_index, command) in (1..).zip(ringfence_testkit::rejections::log(level)) {
        let EntryEffects { command, level, who, came, events, classes, archived, .. } =
            apply_command(&mut state, command.to_bytes().into()).unwrap().caused;
        journal.record(AppliedEntry { log_index, command, level, who, came, events, classes });
        states.update(state.to_bytes());
        states.update(postcard::to_allocvec(&archived).unwrap());
    }
    journal.close();
    let mut files: Vec<_> = fs::read_dir(directory.path()).unwrap().map(|it| it.unwrap().path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "wal"));
    files.sort();
    let segments = files.iter().fold(Sha256::new(), |hash, file| hash.chain_update(fs::read(file).unwrap()));
    [states, segments].map(|hash| hex(&hash.finalize()[..16]))
}

#[test]
fn rejections_at_level_9_are_stored_as_release_0_1_2_stores_them() {
    assert_eq!(digests(9), ["2b7049da790e12f61408ed6a1b62759e", "646362204828f52f364329fc1e0c160c"]);
}
