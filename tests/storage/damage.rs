//! A log with corrupt acknowledged data fails to open, and the error gives recovery instructions.

use std::fs;
use std::path::Path;

use ringfence::storage::log::{CorruptionKind, Record, RecoveredLog, Wal, WalError};
use tempfile::TempDir;

use crate::support::{
    Image, SEGMENT_BYTES, assert_names_the_way_out, entry, indexes, options, recover, segment,
    submit_and_wait,
};

const SEGMENT_HEADER: usize = 512;

/// A log of several segments with every kind of record, each submission a group of its own.
fn filled() -> (TempDir, RecoveredLog) {
    let directory = TempDir::new().unwrap();
    let wal = Wal::create(directory.path(), options()).unwrap();
    for index in 1..=24 {
        let mut records = vec![entry(index, 200 + usize::try_from(index).unwrap() * 31)];
        match index {
            3 => records.push(Record::Vote(b"vote".to_vec())),
            5 => records.push(Record::Truncate { from_index: 5 }),
            6 => records[0] = entry(5, 300),
            _ if index > 6 => records[0] = entry(index - 1, 350),
            _ => {}
        }
        if index == 9 {
            records.push(Record::Purge { upto_index: 2, bytes: b"two".to_vec() });
            records.push(Record::Committed(b"eight".to_vec()));
        }
        submit_and_wait(&wal, records).unwrap();
    }
    wal.close().unwrap();
    let recovered = recover(directory.path()).unwrap();
    assert_eq!(indexes(&recovered), (3..=23).collect::<Vec<_>>());
    assert!(Image::of(directory.path()).segments().count() >= 4);
    (directory, recovered)
}

fn end_of_written(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1
}

/// The last segment that holds records.
fn last_used(directory: &Path) -> u64 {
    let image = Image::of(directory);
    let used = image.segments().filter(|(_, bytes)| end_of_written(bytes) > SEGMENT_HEADER);
    used.count() as u64
}

fn change(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

/// Returns the corruption reason and asserts that the error gives recovery instructions.
fn reason(directory: &Path) -> CorruptionKind {
    let error = recover(directory).unwrap_err();
    assert_names_the_way_out(&error);
    let WalError::Corrupt { reason, .. } = error else { panic!("{error}") };
    reason
}

#[test]
fn flipped_byte_mid_log_is_rejected_with_rejoin_instructions() {
    let (directory, expected) = filled();
    let image = Image::of(directory.path());
    let work = TempDir::new().unwrap();
    image.restore_to(work.path());
    let (mut refused, mut harmless) = (0, 0);
    for (name, good) in image.segments() {
        let path = work.path().join(name);
        let end = end_of_written(good);
        for position in 0..end {
            // Apply one of six corruption patterns to each byte. Every second pattern is zeroing, the worst
            // case.
            let pattern = [0, 0x01, 0, 0x80, 0, 0xFF][(position + position / 6) % 6];
            let mut bad = good.clone();
            bad[position] = if pattern == 0 { 0 } else { good[position] ^ pattern };
            if bad[position] == good[position] {
                bad[position] ^= 0x10;
            }
            fs::write(&path, &bad).unwrap();
            match recover(work.path()) {
                Ok(recovered) => {
                    assert!(
                        recovered == expected,
                        "{name}, byte {position} of {end}: {:?}",
                        indexes(&recovered)
                    );
                    harmless += 1;
                    image.restore_to(work.path());
                }
                Err(error) => {
                    assert_names_the_way_out(&error);
                    refused += 1;
                }
            }
        }
        fs::write(&path, good).unwrap();
    }
    // Only changes to end markers are harmless: 8 to 15 bytes per record, out of at least 250 on average.
    assert!(refused > 8 * harmless, "{refused} refused, {harmless} harmless");
}

#[test]
fn flipped_byte_after_the_last_group_is_ignored() {
    let (directory, expected) = filled();
    let number = last_used(directory.path());
    let image = Image::of(directory.path());
    let path = segment(directory.path(), number);
    let end = end_of_written(&fs::read(&path).unwrap());
    for position in (end..SEGMENT_BYTES).step_by(61) {
        change(&path, |bytes| bytes[position] = 0xFF);
        match recover(directory.path()) {
            Ok(recovered) => assert!(recovered == expected, "byte {position}"),
            Err(error) => assert_names_the_way_out(&error),
        }
        image.restore_to(directory.path());
    }
}

#[test]
fn corrupt_length_does_not_hide_later_records() {
    let (directory, _) = filled();
    // The first record of the first segment; its length is at byte 8 of its header.
    change(&segment(directory.path(), 1), |bytes| {
        bytes[SEGMENT_HEADER + 8..SEGMENT_HEADER + 12].fill(0xFF);
    });
    assert_eq!(reason(directory.path()), CorruptionKind::BadRecord);
}

#[test]
fn corrupt_last_group_is_not_mistaken_for_a_torn_write() {
    let directory = TempDir::new().unwrap();
    let wal = Wal::create(directory.path(), options()).unwrap();
    // The payload has whole sectors of zeros, which look unwritten.
    submit_and_wait(&wal, vec![Record::Entry { index: 1, bytes: vec![0; 3000] }]).unwrap();
    wal.close().unwrap();
    change(&segment(directory.path(), 1), |bytes| {
        let end = end_of_written(bytes);
        bytes[end - 100] ^= 1;
    });
    assert_eq!(reason(directory.path()), CorruptionKind::BadLastGroup);
}

#[test]
fn lost_segment_tail_is_detected_from_the_next_segment() {
    let (directory, _) = filled();
    let last = last_used(directory.path());
    fs::remove_file(segment(directory.path(), last + 1)).unwrap();
    let path = segment(directory.path(), last - 1);
    let length = end_of_written(&fs::read(&path).unwrap());
    for start in [SEGMENT_HEADER, length - 600, length - 48] {
        change(&path, |bytes| bytes[start..].fill(0));
        assert_eq!(reason(directory.path()), CorruptionKind::BadRecord, "from {start}");
    }
}

#[test]
fn missing_group_is_detected() {
    let directory = TempDir::new().unwrap();
    let wal = Wal::create(directory.path(), options()).unwrap();
    let path = segment(directory.path(), 1);
    let mut ends = Vec::new();
    for vote in [b"one", b"two", b"thr"] {
        submit_and_wait(&wal, vec![Record::Vote(vote.to_vec())]).unwrap();
        ends.push(end_of_written(&fs::read(&path).unwrap()));
    }
    wal.close().unwrap();
    change(&path, |bytes| {
        bytes.copy_within(ends[1]..ends[2], ends[0]);
        bytes[ends[1]..].fill(0);
    });
    assert_eq!(reason(directory.path()), CorruptionKind::GroupGap { expected: 2, found: 3 });
}

#[test]
fn zeroed_sectors_before_the_last_group_are_rejected() {
    let (directory, expected) = filled();
    let image = Image::of(directory.path());
    let (mut refused, mut harmless) = (0, 0);
    for number in 1..last_used(directory.path()) {
        let path = segment(directory.path(), number);
        let length = end_of_written(&fs::read(&path).unwrap());
        for start in (0..length).step_by(512) {
            for end in [start + 512, SEGMENT_BYTES] {
                change(&path, |bytes| bytes[start..end].fill(0));
                match recover(directory.path()) {
                    // The range held only the end marker of the segment's last record.
                    Ok(recovered) => {
                        assert!(recovered == expected, "{start} to {end}");
                        harmless += 1;
                    }
                    Err(error) => {
                        assert_names_the_way_out(&error);
                        refused += 1;
                    }
                }
                image.restore_to(directory.path());
            }
        }
    }
    assert!(refused > 20 && harmless <= 2, "{refused} refused, {harmless} harmless");
}

#[test]
fn truncated_or_extended_segment_is_rejected() {
    let (directory, _) = filled();
    let path = segment(directory.path(), last_used(directory.path()));
    let good = fs::read(&path).unwrap();
    for length in (0..good.len()).rev().step_by(127).chain([0]) {
        fs::write(&path, &good[..length]).unwrap();
        let reason = reason(directory.path());
        assert!(
            matches!(reason, CorruptionKind::SegmentSize { .. } | CorruptionKind::SegmentHeader),
            "{length}: {reason}"
        );
    }
    fs::write(&path, [good.as_slice(), &[0]].concat()).unwrap();
    let expected = CorruptionKind::SegmentSize { expected: good.len() as u64, found: good.len() as u64 + 1 };
    assert_eq!(reason(directory.path()), expected);
}

#[test]
fn any_missing_segment_is_detected() {
    let (directory, _) = filled();
    let image = Image::of(directory.path());
    let last = last_used(directory.path());
    for number in 1..=last {
        fs::remove_file(segment(directory.path(), number)).unwrap();
        let reason = reason(directory.path());
        if number == 1 {
            assert_eq!(reason, CorruptionKind::EntriesMissing { first: 3, last: 7 });
        } else if number < last {
            assert_eq!(reason, CorruptionKind::SegmentMissing);
        }
        image.restore_to(directory.path());
    }
    // Remove the last two segments: the active one and the preallocated one.
    fs::remove_file(segment(directory.path(), last)).unwrap();
    fs::remove_file(segment(directory.path(), last + 1)).unwrap();
    assert_eq!(reason(directory.path()), CorruptionKind::SegmentMissing);
}

#[test]
fn renamed_or_foreign_segment_is_rejected() {
    let (directory, _) = filled();
    let image = Image::of(directory.path());
    fs::copy(segment(directory.path(), 1), segment(directory.path(), 2)).unwrap();
    assert_eq!(reason(directory.path()), CorruptionKind::SegmentName { found: 1 });
    image.restore_to(directory.path());
    fs::rename(segment(directory.path(), 2), directory.path().join("2.wal")).unwrap();
    assert_eq!(reason(directory.path()), CorruptionKind::NotASegment);
    image.restore_to(directory.path());
    let mut other = options();
    other.log_id += 1;
    let error = Wal::open(directory.path(), other).unwrap_err();
    assert!(matches!(error, WalError::Corrupt { reason: CorruptionKind::ForeignSegment, .. }), "{error}");
}

#[test]
fn random_bytes_are_rejected_without_a_panic() {
    use rand::{Rng, SeedableRng};
    let (directory, expected) = filled();
    let image = Image::of(directory.path());
    let mut random = rand::rngs::StdRng::seed_from_u64(1);
    for round in 0..200_usize {
        let number = 1 + round as u64 % last_used(directory.path());
        change(&segment(directory.path(), number), |bytes| {
            let start = round * 67 % bytes.len();
            let end = (start + 1 + round * 13 % 700).min(bytes.len());
            random.fill_bytes(&mut bytes[start..end]);
        });
        if let Ok(recovered) = recover(directory.path()) {
            assert!(recovered == expected, "round {round}: {:?}", indexes(&recovered));
        }
        image.restore_to(directory.path());
    }
}
