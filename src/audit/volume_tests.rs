//! A journal of any size. A few records by default; `docs/audit.md` has the figures of many, and the command that prints them.
use super::{Applied, Export, entry, jwks, open, sign_head, view, wait};
use ringfence_audit::{Trust, verify};
use std::{
    fs::{self, File},
    io::{BufReader, Write},
    time::Instant,
};

/// How many are given to the journal before it is waited for: what waits is in memory.
const AT_ONCE: u64 = 1000;

/// Entries as most are: one resource, one key.
fn usual(log_index: u64) -> Applied {
    Applied { log_index, ..entry(if log_index == 1 { 1 } else { 2 + log_index % 9 }) }
}

#[test]
fn however_many_records_there_are_their_export_verifies() {
    let count: u64 = std::env::var("RINGFENCE_RECORDS").map_or(3000, |text| text.parse().unwrap());
    let folder = tempfile::tempdir().unwrap();
    let journal = open(&folder.path().join("audit"), None);
    let begun = Instant::now();
    for first in (1..=count).step_by(AT_ONCE.try_into().unwrap()) {
        let last = count.min(first + AT_ONCE - 1);
        (first..=last).for_each(|log_index| journal.record(usual(log_index)));
        wait(&journal, |progress| progress.log_index >= last);
    }
    sign_head(&journal, count + 1);
    println!("{count} records in the journal after {:?}", begun.elapsed());

    let path = folder.path().join("journal.jsonl");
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
