//! Tests with inconsistent records that have valid checksums, as a bug or another program might write.
//! Opening must recover them or return an error.
use std::fs::File;
use std::os::unix::fs::FileExt;

use proptest::prelude::*;
use tempfile::TempDir;

use super::*;
use crate::storage::log::disk::SystemDisk;
use crate::storage::log::record::{Codec, Frame, Kind};
use crate::storage::log::segment::{self, FIRST_SEGMENT, SEGMENT_HEADER};
use crate::storage::log::state::{IndexRange, LogState};

/// An arbitrary combination of kind, index and payload.
type Forged = (Kind, u64, Vec<u8>);

fn record() -> impl Strategy<Value = Forged> {
    let kinds =
        [Kind::Entry, Kind::Truncate, Kind::Vote, Kind::Committed, Kind::Purge, Kind::Checkpoint, Kind::Seal];
    let index = prop_oneof![6 => 0..6_u64, 1 => prop::sample::select(vec![u64::MAX, u64::MAX - 1, 1 << 63])];
    let span = (0..4_u64, 0..4_u64).prop_map(|(first, next)| IndexRange::Set { first, next });
    let checkpoint =
        span.prop_map(|span| LogState { vote: Some(vec![1]), span, ..LogState::default() }.encode());
    let payload = prop_oneof![prop::collection::vec(any::<u8>(), 0..40), checkpoint];
    (prop::sample::select(kinds.to_vec()), index, payload)
}

/// Generates three groups of consecutive entries with occasional forged records.
fn groups() -> impl Strategy<Value = Vec<(u64, Vec<Forged>)>> {
    let group = prop::collection::vec(prop::option::weighted(0.15, record()), 1..4);
    let number = prop::option::weighted(0.05, 0..5_u64);
    prop::collection::vec((number, group), 3).prop_map(|groups| {
        let mut next = 0;
        let mut fill = |forged: Option<Forged>| {
            forged.unwrap_or_else(|| {
                next += 1;
                (Kind::Entry, next, vec![7; 9])
            })
        };
        let groups = (1..).zip(groups);
        groups
            .map(|(usual, (number, group))| {
                (number.unwrap_or(usual), group.into_iter().map(&mut fill).collect())
            })
            .collect()
    })
}

/// Writes a segment with a checkpoint followed by these groups.
fn write(groups: &[(u64, Vec<Forged>)]) -> TempDir {
    let directory = TempDir::new().unwrap();
    let file: File = segment::create(&SystemDisk, directory.path(), FIRST_SEGMENT, 16 << 10, LOG_ID).unwrap();
    let (codec, mut bytes) = (Codec::new(LOG_ID, FIRST_SEGMENT), Vec::new());
    let empty = LogState::default().encode();
    for (at, (number, records)) in groups.iter().enumerate() {
        let first = Frame { kind: Kind::Checkpoint, index: 0, payload: &empty };
        let frame = |(kind, index, payload): &'_ Forged| (*kind, *index, payload.clone());
        let records: Vec<_> = records.iter().map(frame).collect();
        let frames =
            records.iter().map(|(kind, index, payload)| Frame { kind: *kind, index: *index, payload });
        let frames: Vec<_> = (at == 0).then_some(first).into_iter().chain(frames).collect();
        codec.encode_group(*number, &frames, &mut bytes);
    }
    file.write_all_at(&bytes, SEGMENT_HEADER as u64).unwrap();
    directory
}

#[test]
fn inconsistent_records_are_rejected_without_panicking() {
    let (opened, refused) = (std::cell::Cell::new(0), std::cell::Cell::new(0));
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(400) };
    let outcome = proptest::test_runner::TestRunner::new(config).run(&groups(), |groups| {
        let directory = write(&groups);
        match Wal::open(directory.path(), options()) {
            Ok((wal, recovered)) => {
                opened.set(opened.get() + 1);
                let in_order = recovered.entries.windows(2).all(|pair| pair[0].0 + 1 == pair[1].0);
                prop_assert!(in_order, "{:?}", indexes(&recovered));
                wal.close().unwrap();
                // Reopening recovers the same contents.
                prop_assert_eq!(reopen(directory.path()), recovered);
            }
            Err(error) => {
                refused.set(refused.get() + 1);
                prop_assert!(matches!(error, WalError::Corrupt { .. }), "{}", error);
            }
        }
        Ok(())
    });
    outcome.unwrap();
    let seen = (opened.get(), refused.get());
    assert!(seen.0 > 40 && seen.1 > 40, "nearly all were opened, or refused: {seen:?}");
}
