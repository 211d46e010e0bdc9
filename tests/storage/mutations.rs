//! Fuzzing of log and snapshot files: each is rejected or yields the data that was written.
use ringfence_testkit::mutation;

use std::fs;

use mutation::{mutated, try_for_a_while};
use proptest::prelude::*;
use ringfence::storage::{
    log::{Record, RecoveredLog, Wal},
    snapshot::{SnapshotFile, SnapshotStore},
};
use tempfile::TempDir;

use crate::support::{Image, entry, options, recover, submit_and_wait};

/// Returns the log's contents without the group number, which advances independently.
fn content(recovered: RecoveredLog) -> RecoveredLog {
    RecoveredLog { group: 0, ..recovered }
}

#[test]
fn accepted_segment_contains_a_prefix_of_the_written_groups() {
    let directory = TempDir::new().unwrap();
    Wal::create(directory.path(), options()).unwrap().close().unwrap();
    let groups = [
        vec![Record::Vote(b"vote".to_vec()), entry(1, 60)],
        vec![entry(2, 200), entry(3, 20)],
        vec![entry(4, 300), Record::Committed(b"three".to_vec())],
    ];
    // Trailing zeros look unwritten, so the segment alone cannot reveal groups lost that way.
    let mut states = vec![content(recover(directory.path()).unwrap())];
    for group in groups {
        let (wal, _) = Wal::open(directory.path(), options()).unwrap();
        submit_and_wait(&wal, group).unwrap();
        wal.close().unwrap();
        states.push(content(recover(directory.path()).unwrap()));
    }

    let image = Image::of(directory.path());
    let (name, good) = image.segments().next().unwrap().clone();
    let end = good.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    let (written, rest) = good.split_at(end);
    let work = TempDir::new().unwrap();
    try_for_a_while(&mutated(vec![written.to_vec()]), |mut bytes| {
        // Usually keep the file size valid, to exercise more than the size check.
        if bytes.len() <= good.len() {
            bytes.extend_from_slice(rest);
            bytes.resize(good.len(), 0);
        }
        image.restore_to(work.path());
        fs::write(work.path().join(&name), &bytes).unwrap();
        match recover(work.path()) {
            Ok(recovered) => {
                let found = content(recovered);
                prop_assert!(states.contains(&found), "{:?}", found);
                Ok(true)
            }
            Err(error) => {
                prop_assert!(error.to_string().contains(".wal"), "{}", error);
                Ok(false)
            }
        }
    });
}

#[test]
fn accepted_snapshot_matches_the_written_data() {
    let directory = TempDir::new().unwrap();
    let store = SnapshotStore::open(directory.path()).unwrap();
    let files = [(7, b"state".repeat(30)), (8, Vec::new())].map(|(index, data)| {
        let file = store.write(index, "T1-N2", b"meta", &data).unwrap();
        (fs::read(&file.path).unwrap(), data)
    });
    let path = directory.path().join("changed.snap");
    let valid = files.iter().map(|(bytes, _)| bytes.clone()).collect();
    try_for_a_while(&mutated(valid), |bytes| {
        fs::write(&path, &bytes).unwrap();
        let read = [7, 8].map(|index| SnapshotFile { path: path.clone(), index }.read());
        let mut taken = false;
        for (found, (good, data)) in read.into_iter().zip(&files) {
            if let Ok(found) = found {
                prop_assert!(bytes == *good && found == *data);
                taken = true;
            }
        }
        Ok(taken)
    });
}
