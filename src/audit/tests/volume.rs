//! Journal volume test. Small by default; set `RINGFENCE_RECORDS` to measure a larger journal.
use super::{AppliedEntry, Export, entry, jwks, open, sign_head, view, wait};
use ringfence_audit::{Trust, verify};
use std::{
    fs::{self, File},
    io::{BufReader, Write},
    time::Instant,
};

/// Number of entries queued before waiting for the writer, to limit memory use.
const BATCH_SIZE: u64 = 1000;

/// Returns a typical entry with one resource and one key.
fn typical_entry(log_index: u64) -> AppliedEntry {
    AppliedEntry { log_index, ..entry(if log_index == 1 { 1 } else { 2 + log_index % 9 }) }
}

#[test]
fn export_of_a_large_journal_verifies() {
    let count: u64 = std::env::var("RINGFENCE_RECORDS").map_or(3000, |text| text.parse().unwrap());
    let directory = tempfile::tempdir().unwrap();
    let journal = open(&directory.path().join("audit"), None);
    let begun = Instant::now();
    for first in (1..=count).step_by(BATCH_SIZE.try_into().unwrap()) {
        let last = count.min(first + BATCH_SIZE - 1);
        (first..=last).for_each(|log_index| journal.record(typical_entry(log_index)));
        wait(&journal, |progress| progress.log_index >= last);
    }
    sign_head(&journal, count + 1);
    println!("{count} records in the journal after {:?}", begun.elapsed());

    let path = directory.path().join("journal.jsonl");
    let (begun, mut file) = (Instant::now(), File::create(&path).unwrap());
    let mut export = Export::new(view(&journal), jwks(1), None, crate::clock::wall());
    while let Some(part) = export.next_part(&super::signer(1)).unwrap() {
        file.write_all(&part).unwrap();
    }
    println!("{} bytes exported after {:?}", fs::metadata(&path).unwrap().len(), begun.elapsed());

    let begun = Instant::now();
    let verified = verify(BufReader::new(File::open(&path).unwrap()), &Trust::default()).unwrap();
    println!("verified after {:?}", begun.elapsed());
    assert_eq!((verified.first, verified.last), (1, count));
}
