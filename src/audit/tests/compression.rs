//! Tests that a compressed segment holds exactly the records of the plain one.
use super::*;
use crate::{
    audit::{CompressionCursor, segments::BlockCache},
    storage::journal::{JournalError, JournalPosition, Segment},
};

fn compress(journal: &Journal) {
    let mut cursor = CompressionCursor::default();
    while journal.has_segments_after(cursor) {
        journal.compress_next(&mut cursor).unwrap();
    }
}

/// Returns a journal with one full segment.
fn filled(directory: &Path) -> Journal {
    let journal = open(directory, None);
    record(&journal, 1..=MANY);
    wait(&journal, |progress| progress.settled_segment > 1);
    journal
}

fn segments(view: &View) -> Vec<Segment> {
    (0..view.segments.len()).map(|at| view.read_segment(at).unwrap()).collect()
}

#[test]
fn compressed_segments_serve_readers_peers_and_a_restart_with_the_same_bytes() {
    let directory = tempfile::tempdir().unwrap();
    let journal = open(directory.path(), None);
    record(&journal, 1..=20);
    journal.record(applied(21, Request::JournalHead("a.b.c".to_owned())));
    record(&journal, 22..=50);
    let early = view(&journal);
    let early_records = segments(&early);
    record(&journal, 51..=MANY);
    wait(&journal, |progress| progress.settled_segment > 1);
    let late = view(&journal);
    let (plain, chunk) = (segments(&late), late.read_chunk(0, MANY).unwrap());

    compress(&journal);
    let sizes: Vec<_> = files(directory.path()).values().map(Vec::len).collect();
    let (active, full) = sizes.split_last().unwrap();
    assert!(full.iter().all(|size| *size < active / 4), "{sizes:?}");
    assert!(segments(&late) == plain && segments(&early) == early_records);
    assert!(late.read_chunk(0, MANY).unwrap() == chunk);
    let mut cache = BlockCache::default();
    for record in plain[0].records.iter().rev() {
        let place = JournalPosition { segment: 1, offset: record.offset };
        assert!(late.reader.record_at(place, &mut cache).unwrap() == *record);
    }
    journal.close();

    let reopened = open(directory.path(), start(MANY));
    assert!(segments(&view(&reopened)) == plain);
    reopened.close();
}

#[test]
fn damage_to_a_compressed_segment_is_an_error() {
    let directory = tempfile::tempdir().unwrap();
    let journal = filled(directory.path());
    compress(&journal);
    let view = view(&journal);
    journal.close();
    let (name, good) = files(directory.path()).pop_first().unwrap();
    let flipped = [0, 8, 30, 513, 517, 530, good.len() / 2, good.len() - 1].map(|at| {
        let mut bad = good.clone();
        bad[at] ^= 1;
        bad
    });
    for bad in flipped {
        fs::write(directory.path().join(&name), bad).unwrap();
        assert!(matches!(view.read_segment(0), Err(JournalError::Corrupt { .. })));
    }
    let half = &good[..good.len() / 2];
    for bad in [half.to_vec(), [half, &vec![0; good.len() - half.len()]].concat()] {
        fs::write(directory.path().join(&name), bad).unwrap();
        assert!(Journal::open(directory.path(), config(key()), start(MANY)).is_err());
    }
}

#[test]
fn a_corrupt_segment_is_left_as_it_is() {
    let directory = tempfile::tempdir().unwrap();
    let journal = filled(directory.path());
    let (name, mut bytes) = files(directory.path()).pop_first().unwrap();
    bytes[5000] ^= 1;
    fs::write(directory.path().join(&name), &bytes).unwrap();
    let mut cursor = CompressionCursor::default();
    journal.compress_next(&mut cursor).unwrap_err();
    journal.compress_next(&mut cursor).unwrap();
    assert!(files(directory.path())[&name] == bytes);
    journal.close();
}

#[test]
fn a_closed_journal_is_not_changed() {
    let directory = tempfile::tempdir().unwrap();
    let journal = filled(directory.path());
    journal.close();
    let listing = || (files(directory.path()), fs::read_dir(directory.path()).unwrap().count());
    let before = listing();
    compress(&journal);
    assert!(listing() == before);
}
