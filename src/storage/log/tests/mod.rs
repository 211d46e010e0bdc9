//! Log tests with disks that fail, stall or lose power. Tests without fault injection are in `tests/storage`.

mod failing;
mod forged;
mod forgetful;
mod full;
mod power;

use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc;

use super::disk::Disk;
use super::{Durability, Record, RecoveredLog, Wal, WalError, WalOptions};

const LOG_ID: u64 = 0x5EED;
const SEGMENT_BYTES: usize = 4096;

fn options() -> WalOptions {
    WalOptions { segment_bytes: SEGMENT_BYTES, ..WalOptions::new(LOG_ID) }
}

fn create(disk: Arc<dyn Disk>, directory: &Path) -> Wal {
    Wal::create_on(disk, directory, options()).unwrap()
}

fn reopen(directory: &Path) -> RecoveredLog {
    let (wal, recovered) = Wal::open(directory, options()).unwrap();
    wal.close().unwrap();
    recovered
}

fn entry(index: u64) -> Record {
    Record::Entry { index, bytes: format!("entry {index}").into_bytes() }
}

/// Submits records and returns a receiver for the outcome.
fn submit(wal: &Wal, records: Vec<Record>, durability: Durability) -> mpsc::Receiver<Result<(), WalError>> {
    let (sender, outcome) = mpsc::channel();
    wal.submit(records, durability, Box::new(move |result| sender.send(result).unwrap()));
    outcome
}

fn submit_and_wait(wal: &Wal, records: Vec<Record>) -> Result<(), WalError> {
    submit(wal, records, Durability::Sync).recv().unwrap()
}

fn indexes(recovered: &RecoveredLog) -> Vec<u64> {
    recovered.entries.iter().map(|(index, _)| *index).collect()
}
