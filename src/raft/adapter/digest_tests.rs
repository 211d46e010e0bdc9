//! Replicas of different builds must store the same bytes for the same log.
//!
//! If a digest of a released level changes, a node of this build would diverge from its peers and stop. Never update
//! it: undo the change, or gate it on an unreleased level.
use super::state_machine::apply_command;
use crate::{
    audit::{AppliedEntry, Journal, JournalConfig},
    raft::pipeline::feed::EntryEffects,
};
use ringfence_core::State;
use ringfence_protocol::{
    refusal::{Cause, Refusal},
    upgrade::sentences,
};
use ringfence_testkit::rejections;
use sha2::{Digest, Sha256};
use std::fs;

/// Returns the digest of all successive states with their archived operations, and that of the audit journal's files.
fn digests(level: u32) -> [String; 2] {
    let directory = tempfile::tempdir().unwrap();
    let journal = Journal::open(directory.path(), JournalConfig::default(), None).unwrap();
    let (mut state, mut states) = (State::new(), Sha256::new());
    for (log_index, command) in (1..).zip(rejections::log(level)) {
        let EntryEffects { command, level, who, came, events, classes, job_names, archived, .. } =
            apply_command(&mut state, command.to_bytes().into()).unwrap().caused;
        journal.record(AppliedEntry { log_index, command, level, who, came, events, classes, job_names });
        let mut chunks = Vec::new();
        state.encode_in_chunks(&mut |chunk| chunks.extend_from_slice(chunk));
        assert_eq!(chunks, state.to_bytes());
        states.update(chunks);
        states.update(postcard::to_vec(&archived).unwrap());
    }
    journal.close();
    let mut files: Vec<_> = fs::read_dir(directory.path()).unwrap().map(|it| it.unwrap().path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "wal"));
    files.sort();
    let segments = files.iter().fold(Sha256::new(), |hash, file| hash.chain_update(fs::read(file).unwrap()));
    [states, segments].map(|hash| hex::encode(&hash.finalize()[..16]))
}

#[test]
fn rejections_at_level_9_are_stored_as_release_0_1_2_stores_them() {
    assert_eq!(digests(9), ["2b7049da790e12f61408ed6a1b62759e", "646362204828f52f364329fc1e0c160c"]);
}

#[test]
fn rejections_at_level_10_are_stored_as_release_0_1_3_stores_them() {
    assert_eq!(digests(10), ["2c42d88d3b0d2abbb9a9eafbdb670285", "6ae6b37a40c970a5719246a69e11e00f"]);
}

#[test]
fn rejections_at_level_11_are_stored_as_release_0_1_4_stores_them() {
    assert_eq!(digests(11), ["a262e8bbf66c8aaffef8168f2a2f45f3", "3da45544c6db816a7792113edf32fc90"]);
}

#[test]
fn rejections_that_a_short_log_cannot_cause_keep_their_code_sentence_and_bytes() {
    let mut digest = Sha256::new();
    for refusal in rejections::rare() {
        let stored = (refusal.code().as_str(), refusal.operation(), sentences::of_refusal(&refusal));
        digest.update(postcard::to_vec(&(stored, Cause::of(refusal))).unwrap());
    }
    assert_eq!(hex::encode(&digest.finalize()[..16]), "4573c12e15018cbe89914febb02b465f");
}

#[test]
fn a_cause_does_not_depend_on_the_wording_of_its_rejection() {
    let [one, other] = ["one", "other"].map(|text| Cause::of(Refusal::Forbidden(text.into())));
    assert_eq!(one, other);
    assert_eq!(ringfence_messages::text::of_cause(&one), "forbidden");
}

#[test]
fn every_rejection_of_a_write_can_be_worded_from_its_stored_cause() {
    let mut state = State::new();
    let applied = rejections::log(10).into_iter().filter_map(|command| state.apply(command).reply.err());
    for refusal in applied.chain(rejections::rare()) {
        let stored = postcard::to_vec(&Cause::of(refusal.clone())).unwrap();
        let worded = ringfence_messages::text::of_cause(&postcard::from_bytes(&stored).unwrap());
        assert_eq!(worded, ringfence_messages::problem(refusal).detail);
    }
}
