//! Power loss tests.
//!
//! Unsynced writes reach the disk in any order, so after a power loss each 512-byte sector holds its old or
//! new contents. For any combination, recovery must return a prefix of complete submissions that includes all
//! acknowledged ones. Raft depends on this: a node that loses an acknowledged vote can vote twice in a term.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use tempfile::TempDir;

use super::*;

const SECTOR: usize = 512;

/// The files after a power loss, and the number of submissions acknowledged before it.
struct CrashImage {
    files: Vec<(String, Vec<u8>)>,
    acknowledged: usize,
}

/// A write-through disk that tracks durable contents and captures a possible crash image at each sync.
struct PowerCutDisk {
    directory: std::path::PathBuf,
    /// By inode: the contents at the last sync.
    durable: Mutex<HashMap<u64, Vec<u8>>>,
    acknowledged: AtomicUsize,
    cuts: Mutex<(StdRng, Vec<CrashImage>)>,
}

impl PowerCutDisk {
    fn new(directory: &Path, seed: u64) -> Arc<Self> {
        let mut durable = HashMap::new();
        for item in fs::read_dir(directory).unwrap() {
            let path = item.unwrap().path();
            durable.insert(fs::metadata(&path).unwrap().ino(), fs::read(&path).unwrap());
        }
        Arc::new(Self {
            directory: directory.to_owned(),
            durable: Mutex::new(durable),
            acknowledged: AtomicUsize::new(0),
            cuts: Mutex::new((StdRng::seed_from_u64(seed), Vec::new())),
        })
    }

    fn cut(&self, durable: &HashMap<u64, Vec<u8>>) {
        let (random, cuts) = &mut *self.cuts.lock().unwrap();
        let acknowledged = self.acknowledged.load(Ordering::SeqCst);
        let mut files = Vec::new();
        for item in fs::read_dir(&self.directory).unwrap() {
            let path = item.unwrap().path();
            // Skip this image if the preallocation thread renames a file concurrently.
            let (Ok(meta), Ok(bytes)) = (fs::metadata(&path), fs::read(&path)) else {
                return;
            };
            let old = durable.get(&meta.ino()).cloned().unwrap_or_default();
            let name = path.file_name().unwrap().to_str().unwrap().to_owned();
            files.push((name, mixture(random, &old, bytes)));
        }
        cuts.push(CrashImage { files, acknowledged });
    }
}

/// `new` with a random choice of sectors as they were in `old`.
fn mixture(random: &mut StdRng, old: &[u8], mut new: Vec<u8>) -> Vec<u8> {
    if old.len() != new.len() {
        return new;
    }
    let kept = random.random_range(0.0..=1.0);
    for start in (0..new.len()).step_by(SECTOR) {
        let sector = start..(start + SECTOR).min(new.len());
        if random.random_bool(kept) {
            new[sector.clone()].copy_from_slice(&old[sector]);
        }
    }
    new
}

impl Disk for PowerCutDisk {
    fn write(&self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        let _one_at_a_time = self.durable.lock().unwrap();
        file.write_all_at(bytes, offset)
    }

    fn sync(&self, file: &File) -> io::Result<()> {
        let mut durable = self.durable.lock().unwrap();
        self.cut(&durable);
        let meta = file.metadata()?;
        let mut bytes = vec![0; usize::try_from(meta.len()).unwrap()];
        file.read_exact_at(&mut bytes, 0)?;
        durable.insert(meta.ino(), bytes);
        Ok(())
    }
}

/// Returns the expected contents after applying `records` to `state`.
fn apply(state: &RecoveredLog, records: &[Record]) -> RecoveredLog {
    let mut state = state.clone();
    for record in records {
        match record.clone() {
            Record::Entry { index, bytes } => state.entries.push((index, bytes)),
            Record::Truncate { from_index } => state.entries.retain(|(index, _)| *index < from_index),
            Record::Vote(bytes) => state.vote = Some(bytes),
            Record::Committed(bytes) => state.committed = Some(bytes),
            Record::Purge { upto_index, bytes } => {
                state.entries.retain(|(index, _)| *index > upto_index);
                state.purged = Some((upto_index, bytes));
            }
        }
    }
    state
}

fn random_bytes(random: &mut StdRng, longest: usize) -> Vec<u8> {
    let mut bytes = vec![0; random.random_range(0..=longest)];
    // Include all-zero payloads, which must not be mistaken for unwritten sectors.
    if random.random_bool(0.5) {
        random.fill_bytes(&mut bytes);
    }
    bytes
}

/// Generates a submission that is valid in `state`.
fn random_records(random: &mut StdRng, state: &RecoveredLog, next: &mut u64) -> Vec<Record> {
    let first = state.purged.as_ref().map_or(1, |(point, _)| point + 1);
    match random.random_range(0..10) {
        0 => vec![Record::Vote(random_bytes(random, 40))],
        1 => vec![Record::Committed(random_bytes(random, 20))],
        2 if *next > first => {
            *next = random.random_range(first.max(next.saturating_sub(4))..*next);
            vec![Record::Truncate { from_index: *next }]
        }
        3 if *next > first => {
            let upto_index = random.random_range(first..*next);
            vec![Record::Purge { upto_index, bytes: random_bytes(random, 20) }]
        }
        _ => (0..random.random_range(1..5))
            .map(|_| {
                let longest = if random.random_bool(0.02) { 2 * SEGMENT_BYTES } else { 700 };
                *next += 1;
                Record::Entry { index: *next - 1, bytes: random_bytes(random, longest) }
            })
            .collect(),
    }
}

/// Runs a log on `disk` and returns its expected contents after 0, 1, 2, … submissions.
fn run(disk: &Arc<PowerCutDisk>, random: &mut StdRng) -> Vec<RecoveredLog> {
    let wal = create(disk.clone(), &disk.directory);
    let mut states = vec![RecoveredLog::default()];
    let mut next = 1;
    for number in 1..=40 {
        let state = states.last().unwrap();
        let records = random_records(random, state, &mut next);
        states.push(apply(state, &records));
        let lazy = matches!(records[0], Record::Committed(_));
        let durability = if lazy { Durability::Lazy } else { Durability::Sync };
        let disk = disk.clone();
        let done = move |result: Result<(), WalError>| {
            result.unwrap();
            if !lazy {
                disk.acknowledged.store(number, Ordering::SeqCst);
            }
        };
        wal.submit(records, durability, Box::new(done));
        if random.random_bool(0.6) {
            submit_and_wait(&wal, Vec::new()).unwrap();
        }
    }
    wal.close().unwrap();
    states
}

fn restore(cut: &CrashImage) -> TempDir {
    let directory = TempDir::new().unwrap();
    for (name, bytes) in &cut.files {
        fs::write(directory.path().join(name), bytes).unwrap();
    }
    directory
}

fn check(
    recovered: Result<(Wal, RecoveredLog), WalError>,
    cut: &CrashImage,
    states: &[RecoveredLog],
    seed: u64,
) {
    let (_, recovered) = recovered.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    let recovered = RecoveredLog { group: 0, ..recovered };
    let found = states[cut.acknowledged..].contains(&recovered);
    assert!(found, "seed {seed}: {} acknowledged, recovered {recovered:?}", cut.acknowledged);
}

#[test]
fn acknowledged_records_survive_power_loss() {
    let mut cuts_seen = 0;
    for seed in 0..12 {
        let directory = TempDir::new().unwrap();
        let disk = PowerCutDisk::new(directory.path(), seed);
        let mut random = StdRng::seed_from_u64(seed);
        let states = run(&disk, &mut random);
        let cuts = std::mem::take(&mut disk.cuts.lock().unwrap().1);
        // The log does not exist until the first segment is renamed into place.
        for cut in cuts.iter().filter(|cut| cut.files.iter().any(|(name, _)| name.ends_with(".wal"))) {
            cuts_seen += 1;
            let image = restore(cut);
            let again = PowerCutDisk::new(image.path(), seed);
            check(Wal::open_on(again.clone(), image.path(), options()), cut, &states, seed);
            // Also test a second power loss during recovery.
            for second in &again.cuts.lock().unwrap().1 {
                check(Wal::open(restore(second).path(), options()), cut, &states, seed);
            }
        }
    }
    assert!(cuts_seen > 300, "only {cuts_seen} cuts: the disk is not asked to sync any more");
}
