//! Tests with full and read-only disks. Submissions wait unacknowledged until space is available.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Receiver;
use std::time::Duration;

use tempfile::TempDir;

use super::*;

/// A disk that can be switched between full and not full.
#[derive(Default)]
struct SmallDisk {
    full: AtomicBool,
    /// Whether a write partially succeeds before failing.
    takes_half: bool,
    /// Whether writes succeed and only the fsync reports a full disk.
    late: bool,
}

impl SmallDisk {
    fn fill(&self, full: bool) {
        self.full.store(full, Ordering::SeqCst);
    }

    fn check(&self) -> io::Result<()> {
        let full = self.full.load(Ordering::SeqCst);
        if full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }
}

impl Disk for SmallDisk {
    fn write(&self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        if !self.late
            && let Err(full) = self.check()
        {
            let taken = if self.takes_half { bytes.len() / 2 } else { 0 };
            file.write_all_at(&bytes[..taken], offset)?;
            return Err(full);
        }
        file.write_all_at(bytes, offset)
    }

    fn sync(&self, file: &File) -> io::Result<()> {
        if self.late {
            self.check()?;
        }
        file.sync_data()
    }
}

fn await_state(holds: impl Fn() -> bool) {
    while !holds() {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Fills the disk and submits until the log stalls. Returns receivers for the pending outcomes.
fn stall(wal: &Wal, disk: &SmallDisk, first: u64) -> Vec<Receiver<Result<(), WalError>>> {
    disk.fill(true);
    let outcomes =
        (first..first + 3).map(|index| submit(wal, vec![entry(index)], Durability::Sync)).collect();
    let stats = wal.stats();
    await_state(|| stats.stalled());
    outcomes
}

#[test]
fn full_disk_delays_acknowledgements_and_preserves_their_order() {
    for takes_half in [false, true] {
        let directory = TempDir::new().unwrap();
        let disk = Arc::new(SmallDisk { takes_half, ..SmallDisk::default() });
        let wal = create(disk.clone(), directory.path());
        submit_and_wait(&wal, vec![entry(1)]).unwrap();
        let mut outcomes = stall(&wal, &disk, 2);
        outcomes.push(submit(&wal, vec![Record::Vote(b"vote".to_vec())], Durability::Sync));
        // The log stays stalled for longer than the retry interval.
        for outcome in &outcomes {
            assert!(
                outcome.recv_timeout(Duration::from_millis(150)).is_err(),
                "answered while the disk was full"
            );
        }
        assert!(wal.stats().stalled());
        disk.fill(false);
        for outcome in outcomes {
            outcome.recv().unwrap().unwrap();
        }
        assert!(!wal.stats().stalled());
        submit_and_wait(&wal, vec![entry(5)]).unwrap();
        wal.close().unwrap();
        let recovered = reopen(directory.path());
        assert_eq!(indexes(&recovered), [1, 2, 3, 4, 5]);
        assert_eq!(recovered.vote, Some(b"vote".to_vec()));
    }
}

#[test]
fn closing_on_a_full_disk_fails_pending_submissions() {
    let directory = TempDir::new().unwrap();
    let disk = Arc::new(SmallDisk { takes_half: true, ..SmallDisk::default() });
    let wal = create(disk.clone(), directory.path());
    submit_and_wait(&wal, vec![entry(1)]).unwrap();
    let outcomes = stall(&wal, &disk, 2);
    assert!(matches!(wal.close(), Err(WalError::DiskFull { .. })));
    for outcome in outcomes {
        assert!(matches!(outcome.recv().unwrap(), Err(WalError::DiskFull { .. })));
    }
    let left = crate::storage::durable::file_names(directory.path()).unwrap();
    assert!(left.iter().all(|name| !name.ends_with(".tmp")), "half a segment was left: {left:?}");
    assert_eq!(indexes(&reopen(directory.path())), [1]);
}

#[test]
fn out_of_space_error_from_fsync_is_fatal() {
    let directory = TempDir::new().unwrap();
    let disk = Arc::new(SmallDisk { late: true, ..SmallDisk::default() });
    let wal = create(disk.clone(), directory.path());
    submit_and_wait(&wal, vec![entry(1)]).unwrap();
    disk.fill(true);
    assert!(matches!(submit_and_wait(&wal, vec![entry(2)]), Err(WalError::Io { .. })));
    disk.fill(false);
    assert!(matches!(submit_and_wait(&wal, vec![entry(3)]), Err(WalError::Io { .. })));
}

#[test]
fn idle_log_detects_that_space_is_available_again() {
    let directory = TempDir::new().unwrap();
    let disk = Arc::new(SmallDisk::default());
    let wal = create(disk.clone(), directory.path());
    let stats = wal.stats();
    let outcomes = stall(&wal, &disk, 1);
    disk.fill(false);
    await_state(|| !stats.stalled() && !stats.low_on_space());
    assert!(outcomes.iter().all(|outcome| outcome.recv().unwrap().is_ok()));
}

/// A disk that rejects every write, like a file system remounted read-only.
struct ReadOnlyDisk;

impl Disk for ReadOnlyDisk {
    fn write(&self, _file: &File, _bytes: &[u8], _offset: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn sync(&self, _file: &File) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn read_only_disk_is_fatal_and_the_error_gives_file_and_advice() {
    let directory = TempDir::new().unwrap();
    Wal::create(directory.path(), options()).unwrap().close().unwrap();
    let (wal, _) = Wal::open_on(Arc::new(ReadOnlyDisk), directory.path(), options()).unwrap();
    let error = submit_and_wait(&wal, vec![entry(1)]).unwrap_err();
    assert!(matches!(error, WalError::Io { .. }), "{error}");
    let text = error.to_string();
    assert!(text.contains("0000000000000001.wal") && text.contains("remount it read-write"), "{text}");
}
