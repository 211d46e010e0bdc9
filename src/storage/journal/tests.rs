//! Tests of journal storage: determinism, resumption and corruption detection.

use std::fs;
use std::path::Path;

use super::*;

const ID: u64 = 0x10_0A;

fn payload(seq: u64) -> Vec<u8> {
    vec![u8::try_from(seq % 251).unwrap(); 1000 + usize::try_from(seq % 7).unwrap()]
}

/// Adds the records `from..=to`, syncing when `syncs` returns true, and returns their positions.
fn fill(appender: &mut Appender, from: u64, to: u64, syncs: impl Fn(u64) -> bool) -> Vec<JournalPosition> {
    let mut places = Vec::new();
    for seq in from..=to {
        let payload = payload(seq);
        if !appender.has_room_for(payload.len()) {
            appender.start_segment(format!("behind {}", seq - 1).as_bytes(), payload.len()).unwrap();
        }
        places.push(appender.add(seq * 2, seq, &payload));
        if syncs(seq) {
            appender.sync().unwrap();
        }
    }
    appender.sync().unwrap();
    places
}

fn files(directory: &Path) -> Vec<(String, Vec<u8>)> {
    let names = durable::file_names(directory).unwrap();
    names.into_iter().map(|name| (name.clone(), fs::read(directory.join(name)).unwrap())).collect()
}

#[test]
fn same_payloads_produce_identical_files() {
    let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut appender = Appender::open(&JournalDirectory::new(one.path()), ID, None).unwrap();
    fill(&mut appender, 1, 9000, |_| false);
    let mut interrupted = Appender::open(&JournalDirectory::new(other.path()), ID, None).unwrap();
    fill(&mut interrupted, 1, 5000, |seq| seq % 7 == 0);
    let durable = interrupted.position();
    // Records after the durable position are rewritten, however many there were.
    fill(&mut interrupted, 5001, 8500, |_| false);
    drop(interrupted);
    let mut resumed = Appender::open(&JournalDirectory::new(other.path()), ID, durable).unwrap();
    fill(&mut resumed, 5001, 9000, |seq| seq % 100 == 0);
    assert_eq!(files(one.path()).len(), 3);
    assert!(files(one.path()) == files(other.path()));
}

#[test]
fn records_are_readable_by_segment_and_by_position() {
    let directory = tempfile::tempdir().unwrap();
    let mut appender = Appender::open(&JournalDirectory::new(directory.path()), ID, None).unwrap();
    let places = fill(&mut appender, 1, 5000, |_| false);
    let reader = appender.reader();
    let segments: Vec<_> =
        reader.segments().unwrap().iter().map(|number| reader.read(*number).unwrap()).collect();
    assert_eq!(segments[1].beginning, format!("behind {}", segments[0].records.len()).into_bytes());
    let records: Vec<_> = segments.iter().flat_map(|segment| segment.records.clone()).collect();
    assert_eq!(records.len(), 5000);
    for (place, record) in places.into_iter().zip(records) {
        assert_eq!((record.log_index, &record.payload), (record.seq * 2, &payload(record.seq)));
        assert_eq!(reader.record_at(place).unwrap(), record);
    }
}

#[test]
fn oversized_record_gets_its_own_segment() {
    let directory = tempfile::tempdir().unwrap();
    let mut appender = Appender::open(&JournalDirectory::new(directory.path()), ID, None).unwrap();
    let large = vec![3; SEGMENT_BYTES + 5];
    appender.start_segment(b"large", large.len()).unwrap();
    assert!(appender.has_room_for(large.len()));
    appender.add(1, 1, &large);
    assert!(!appender.has_room_for(1000));
    appender.sync().unwrap();
    assert_eq!(appender.reader().read(1).unwrap().records[0].payload, large);
}

#[test]
fn corrupt_or_missing_durable_data_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let mut appender = Appender::open(&JournalDirectory::new(directory.path()), ID, None).unwrap();
    fill(&mut appender, 1, 10, |_| false);
    let place = appender.position();
    drop(appender);
    let file = segment::path(directory.path(), 1);
    let good = fs::read(&file).unwrap();
    for at in [0, 100, SEGMENT_HEADER + 3, SEGMENT_HEADER + 700] {
        let mut bad = good.clone();
        bad[at] ^= 1;
        fs::write(&file, bad).unwrap();
        let error = Appender::open(&JournalDirectory::new(directory.path()), ID, place).unwrap_err();
        assert!(matches!(error, JournalError::Corrupt { .. }), "byte {at}: {error}");
    }
    fs::write(&file, &good).unwrap();
    let before_the_end = place.map(|place| JournalPosition { offset: place.offset - 8, ..place });
    assert!(Appender::open(&JournalDirectory::new(directory.path()), ID, before_the_end).is_err());
    assert!(
        Appender::open(&JournalDirectory::new(directory.path()), ID + 1, place).is_err(),
        "another journal's"
    );
    Appender::open(&JournalDirectory::new(directory.path()), ID, place).unwrap();
    fs::remove_file(&file).unwrap();
    let error = Appender::open(&JournalDirectory::new(directory.path()), ID, place).unwrap_err();
    assert!(error.to_string().contains("missing"), "{error}");
}
