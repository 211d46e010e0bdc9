//! Opening and creating a log: stray files, directory locking and invalid submissions.

use std::fs;

use ringfence::storage::lock::LockError;
use ringfence::storage::log::{MAX_META_BYTES, Record, RecoveredLog, Wal, WalError};
use tempfile::TempDir;

use crate::support::{Image, SEGMENT_BYTES, entry, indexes, options, recover, segment, submit_and_wait};

fn created() -> (TempDir, Wal) {
    let directory = TempDir::new().unwrap();
    let wal = Wal::create(directory.path(), options()).unwrap();
    (directory, wal)
}

#[test]
fn missing_log_is_not_treated_as_empty() {
    let directory = TempDir::new().unwrap();
    for path in [directory.path().to_owned(), directory.path().join("absent")] {
        let error = Wal::open(&path, options()).unwrap_err();
        assert!(matches!(error, WalError::Missing { .. }));
        assert!(error.to_string().contains("rejoin the cluster under a new node id"));
        assert!(!path.join("absent").exists());
    }
}

#[test]
fn log_is_created_once_but_interrupted_creation_can_be_retried() {
    let (directory, wal) = created();
    drop(wal);
    let wal = Wal::create(directory.path(), options()).unwrap();
    submit_and_wait(&wal, vec![entry(1, 10)]).unwrap();
    drop(wal);
    let error = Wal::create(directory.path(), options()).unwrap_err();
    assert!(matches!(error, WalError::AlreadyStarted { .. }));
    assert_eq!(indexes(&recover(directory.path()).unwrap()), [1]);
}

#[test]
fn a_log_without_records_opens_empty() {
    let (directory, wal) = created();
    drop(wal);
    assert_eq!(recover(directory.path()).unwrap(), RecoveredLog::default());
}

#[test]
fn second_open_reports_that_the_directory_is_in_use() {
    let (directory, wal) = created();
    for second in [
        Wal::open(directory.path(), options()).map(|_| ()),
        Wal::create(directory.path(), options()).map(drop),
    ] {
        assert!(matches!(second, Err(WalError::Lock(LockError::InUse { .. }))), "{second:?}");
    }
    wal.close().unwrap();
    recover(directory.path()).unwrap();
}

#[test]
fn leftovers_are_removed_and_foreign_files_left_alone() {
    let (directory, wal) = created();
    submit_and_wait(&wal, vec![entry(1, 10)]).unwrap();
    wal.close().unwrap();
    let leftover = directory.path().join("0000000000000002.tmp");
    let foreign = directory.path().join("notes.txt");
    fs::write(&leftover, "half a segment").unwrap();
    fs::write(&foreign, "not ours").unwrap();
    assert_eq!(indexes(&recover(directory.path()).unwrap()), [1]);
    assert!(!leftover.exists());
    assert!(foreign.exists());
}

#[test]
fn unknown_format_is_named_in_the_error() {
    let (directory, wal) = created();
    wal.close().unwrap();
    let path = segment(directory.path(), 1);
    let mut bytes = fs::read(&path).unwrap();
    bytes[8..12].copy_from_slice(&2_u32.to_le_bytes());
    let crc = crc32c::crc32c(&bytes[..508]);
    bytes[508..512].copy_from_slice(&crc.to_le_bytes());
    fs::write(&path, bytes).unwrap();
    let error = recover(directory.path()).unwrap_err();
    assert!(matches!(error, WalError::UnknownFormat { found: 2, known: 1, .. }));
    assert!(error.to_string().contains("start the version that wrote it"));
}

#[test]
fn purged_segments_are_removed_and_the_rest_stays_readable() {
    let (directory, wal) = created();
    submit_and_wait(&wal, vec![Record::Vote(b"vote".to_vec())]).unwrap();
    for index in 1..=100 {
        submit_and_wait(&wal, vec![entry(index, 300)]).unwrap();
    }
    assert!(Image::of(directory.path()).segments().count() > 8);
    submit_and_wait(&wal, vec![Record::Purge { upto_index: 95, bytes: b"95".to_vec() }]).unwrap();
    wal.close().unwrap();
    assert!(Image::of(directory.path()).segments().count() <= 3);
    let recovered = recover(directory.path()).unwrap();
    assert_eq!(indexes(&recovered), [96, 97, 98, 99, 100]);
    assert_eq!((recovered.vote, recovered.purged), (Some(b"vote".to_vec()), Some((95, b"95".to_vec()))));
}

#[test]
fn a_submission_larger_than_a_segment_gets_its_own() {
    let (directory, wal) = created();
    submit_and_wait(&wal, vec![entry(1, 10 * SEGMENT_BYTES), entry(2, SEGMENT_BYTES)]).unwrap();
    submit_and_wait(&wal, vec![entry(3, 10)]).unwrap();
    submit_and_wait(&wal, vec![entry(4, 3 * SEGMENT_BYTES)]).unwrap();
    wal.close().unwrap();
    let recovered = recover(directory.path()).unwrap();
    assert_eq!(indexes(&recovered), [1, 2, 3, 4]);
    assert_eq!(recovered.entries[0].1.len(), 10 * SEGMENT_BYTES);
}

#[test]
fn invalid_submission_is_rejected_atomically_and_the_log_stays_usable() {
    let (directory, wal) = created();
    submit_and_wait(&wal, vec![entry(1, 10)]).unwrap();
    let gap = submit_and_wait(&wal, vec![Record::Vote(b"no".to_vec()), entry(2, 10), entry(4, 10)]);
    assert!(matches!(gap, Err(WalError::OutOfOrder { expected: Some(3), found: 4 })), "{gap:?}");
    let large = submit_and_wait(&wal, vec![Record::Vote(vec![0; MAX_META_BYTES + 1])]);
    assert!(matches!(large, Err(WalError::TooLarge { .. })), "{large:?}");
    submit_and_wait(&wal, vec![entry(2, 10)]).unwrap();
    wal.close().unwrap();
    let recovered = recover(directory.path()).unwrap();
    assert_eq!((indexes(&recovered), recovered.vote), (vec![1, 2], None));
}
