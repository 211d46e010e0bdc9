//! Acknowledged records survive SIGKILL.
//!
//! The test binary re-executes itself as a child that recovers the log, keeps many submissions in flight and
//! prints each acknowledgement. The parent kills it at a random time and opens the log.

use std::env;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStderr, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ringfence::storage::log::{Durability, Record, RecoveredLog, Wal, WalOptions};
use tempfile::TempDir;

use crate::support::{LOG_ID, entry};

const DIRECTORY_VARIABLE: &str = "RINGFENCE_KILL_FOLDER";
const ROUNDS_VARIABLE: &str = "RINGFENCE_KILL_ROUNDS";
/// Number of submissions that the child keeps in flight.
const IN_FLIGHT: u64 = 64;

fn options() -> WalOptions {
    WalOptions { segment_bytes: 64 << 10, ..WalOptions::new(LOG_ID) }
}

fn length_of(index: u64) -> usize {
    usize::try_from(index * 131 % 900).unwrap()
}

/// Returns entry `index`, occasionally with a vote or a purge that keeps the last 500 entries.
fn records(index: u64) -> Vec<Record> {
    let mut records = vec![entry(index, length_of(index))];
    if index.is_multiple_of(10) {
        records.push(Record::Vote(index.to_be_bytes().to_vec()));
    }
    if index.is_multiple_of(100) && index > 500 {
        records.push(Record::Purge { upto_index: index - 500, bytes: Vec::new() });
    }
    records
}

/// Entry point of the child process. Does nothing unless the environment variable is set.
#[test]
fn child_that_appends_until_killed() {
    let Ok(directory) = env::var(DIRECTORY_VARIABLE) else {
        return;
    };
    let (wal, recovered) = Wal::open(Path::new(&directory), options()).unwrap();
    let start = next_index(&recovered);
    let acknowledged = Arc::new(AtomicU64::new(start - 1));
    for index in start..u64::MAX {
        while index > acknowledged.load(Ordering::Acquire) + IN_FLIGHT {
            std::thread::yield_now();
        }
        let acknowledged = Arc::clone(&acknowledged);
        let done = move |result: Result<(), _>| {
            result.unwrap();
            // Use a single write, so that only the last line can be partial. The parent ignores that line.
            std::io::stderr().write_all(format!("acknowledged {index}\n").as_bytes()).unwrap();
            acknowledged.store(index, Ordering::Release);
        };
        wal.submit(records(index), Durability::Sync, Box::new(done));
        wal.submit(vec![Record::Committed(index.to_be_bytes().to_vec())], Durability::Lazy, Box::new(|_| {}));
    }
}

fn next_index(recovered: &RecoveredLog) -> u64 {
    let purged = recovered.purged.as_ref().map_or(0, |(point, _)| *point);
    recovered.entries.last().map_or(purged, |(index, _)| *index) + 1
}

/// Starts the child, with its acknowledgements on a pipe.
fn start(directory: &Path) -> (Child, BufReader<ChildStderr>) {
    let mut child = Command::new(env::current_exe().unwrap())
        .args(["kill::child_that_appends_until_killed", "--exact", "--nocapture", "--test-threads=1"])
        .env(DIRECTORY_VARIABLE, directory)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let acknowledgements = BufReader::new(child.stderr.take().unwrap());
    (child, acknowledgements)
}

/// Kills the child after about `count` acknowledgements and returns the last one.
fn kill_after(directory: &Path, count: usize) -> u64 {
    let (mut child, mut lines) = start(directory);
    let mut last = 0;
    let mut line = String::new();
    let mut seen = 0;
    while lines.read_line(&mut line).unwrap() > 0 {
        if let Some(index) = line.strip_prefix("acknowledged ").and_then(|rest| rest.strip_suffix('\n')) {
            last = index.parse().unwrap();
            seen += 1;
        }
        if seen == count {
            // Keep reading: the child may acknowledge more before the signal arrives.
            child.kill().unwrap();
        }
        line.clear();
    }
    child.wait().unwrap();
    assert!(seen >= count, "the child ended by itself after {seen} acknowledgements");
    last
}

fn check(recovered: &RecoveredLog, acknowledged: u64) {
    let first = recovered.entries.first().map_or(0, |(index, _)| *index);
    let last = recovered.entries.last().map_or(0, |(index, _)| *index);
    assert!(last >= acknowledged, "{acknowledged} was acknowledged, the log ends at {last}");
    for (place, (index, bytes)) in recovered.entries.iter().enumerate() {
        assert_eq!(*index, first + place as u64);
        assert_eq!(Record::Entry { index: *index, bytes: bytes.clone() }, entry(*index, length_of(*index)));
    }
    // Submissions are atomic, so the vote and the purge were persisted with their entries.
    let vote = recovered.vote.as_ref().map_or(0, |bytes| u64::from_be_bytes(bytes[..].try_into().unwrap()));
    assert_eq!(vote, last / 10 * 10);
    let purged = recovered.purged.as_ref().map_or(0, |(point, _)| *point);
    assert_eq!(purged, (last / 100 * 100).saturating_sub(500));
    assert_eq!(first, purged + 1);
}

#[test]
fn every_acknowledged_record_survives_a_kill() {
    let rounds: u64 = env::var(ROUNDS_VARIABLE).map_or(20, |rounds| rounds.parse().unwrap());
    let directory = TempDir::new().unwrap();
    Wal::create(directory.path(), options()).unwrap().close().unwrap();
    let mut random = StdRng::seed_from_u64(rounds);
    let mut end = 0;
    for round in 0..rounds {
        let acknowledged = kill_after(directory.path(), random.random_range(1..400));
        assert!(acknowledged > end, "round {round} has written nothing");
        let (wal, recovered) = Wal::open(directory.path(), options()).unwrap();
        check(&recovered, acknowledged);
        end = recovered.entries.last().map_or(end, |(index, _)| *index);
        wal.close().unwrap();
    }
    let segments = std::fs::read_dir(directory.path()).unwrap().count();
    assert!(segments < 20, "purged segments stay: {segments} files");
}
