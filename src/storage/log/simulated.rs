//! A threadless log on a disk that can lose power, for deterministic simulation. The audit journal shares the
//! disk.
//!
//! The simulator calls [`SimulatedLog::write`] to process submissions. On power loss, each unsynced sector is
//! either kept or lost.
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;

use super::disk::Disk;
use super::segment::SECTOR;
use super::writer::Writer;
use crate::simulated;

/// Segment size, small enough for short simulations to rotate segments.
pub(in crate::storage) const SEGMENT_BYTES: usize = 16 << 10;

thread_local! {
    static NEXT: RefCell<Option<Arc<SimulatedLog>>> = const { RefCell::new(None) };
    static OPENED: RefCell<Option<Arc<SimulatedLog>>> = const { RefCell::new(None) };
}

/// Makes the next log opened on this thread use `log`.
pub(crate) fn open_next(log: &Arc<SimulatedLog>) {
    NEXT.set(Some(Arc::clone(log)));
}

pub(super) fn take_next() -> Option<Arc<SimulatedLog>> {
    let next = NEXT.take();
    if let Some(log) = &next {
        OPENED.set(Some(Arc::clone(log)));
    }
    next
}

/// Returns the log last opened on this thread, so that the node's other files can share its disk.
pub(in crate::storage) fn opened_last() -> Option<Arc<SimulatedLog>> {
    OPENED.with_borrow(Clone::clone)
}

/// A simulated log and disk, for one node process.
pub(crate) struct SimulatedLog {
    writer: Mutex<Option<Writer>>,
    submitted: Notify,
    disk: Arc<FailingDisk>,
}

impl fmt::Debug for SimulatedLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ByHand").field("off", &self.is_off()).finish_non_exhaustive()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SimulatedLog {
    /// Creates a log for the data directory `directory`. On power loss, the surviving data is copied to `image`.
    pub(crate) fn new(directory: &Path, image: &Path) -> Arc<Self> {
        let disk = FailingDisk {
            directory: directory.to_owned(),
            image: image.to_owned(),
            durable: Mutex::new(
                contents(&directory.join("log")).chain(contents(&directory.join("audit"))).collect(),
            ),
            fails_in: Mutex::new(None),
            off: AtomicBool::new(false),
            went_off: Notify::new(),
        };
        Arc::new(Self { writer: Mutex::default(), submitted: Notify::new(), disk: Arc::new(disk) })
    }

    pub(in crate::storage) fn disk(&self) -> Arc<dyn Disk> {
        self.disk.clone()
    }

    pub(super) fn attach_writer(&self, writer: Writer) {
        *lock(&self.writer) = Some(writer);
    }

    pub(super) fn notify_submitted(&self) {
        self.submitted.notify_one();
    }

    /// Returns when there is something to write.
    pub(crate) async fn submitted(&self) {
        self.submitted.notified().await;
    }

    /// Writes the pending submissions as one group.
    pub(crate) fn write(&self) {
        if let Some(writer) = &mut *lock(&self.writer) {
            writer.process_batch(Some(Duration::ZERO));
            // One notification can stand for more submissions than fit in a group.
            if matches!(writer.inbox.wait(Some(Duration::ZERO)), super::queue::WaitOutcome::Work) {
                self.notify_submitted();
            }
        }
    }

    /// Schedules a power loss after `operations` more writes or syncs.
    pub(crate) fn fail_in(&self, operations: u32) {
        *lock(&self.disk.fails_in) = Some(operations);
    }

    /// Simulates a power loss immediately.
    pub(crate) fn fail(&self) {
        self.disk.lose_power();
    }

    pub(crate) fn is_off(&self) -> bool {
        self.disk.off.load(Ordering::Relaxed)
    }

    /// Returns when the power has failed.
    pub(crate) async fn wait_for_power_loss(&self) {
        while !self.is_off() {
            self.disk.went_off.notified().await;
        }
    }

    /// Returns the data directory to restart from after a power loss.
    pub(crate) fn image(&self) -> &Path {
        &self.disk.image
    }

    /// Drops the writer. Its files must not be used again.
    pub(crate) fn discard(&self) {
        let writer = lock(&self.writer).take();
        drop(writer);
    }
}

struct FailingDisk {
    directory: PathBuf,
    image: PathBuf,
    /// File contents at the last sync, by inode.
    durable: Mutex<BTreeMap<u64, Vec<u8>>>,
    fails_in: Mutex<Option<u32>>,
    off: AtomicBool,
    went_off: Notify,
}

/// Returns the contents of a directory's files by inode. A missing directory has none.
fn contents(directory: &Path) -> impl Iterator<Item = (u64, Vec<u8>)> {
    let paths = fs::read_dir(directory).into_iter().flatten().map(|file| file.unwrap().path());
    paths.map(|path| (fs::metadata(&path).unwrap().ino(), fs::read(&path).unwrap()))
}

impl FailingDisk {
    /// Counts down to the scheduled power loss, if any.
    fn operate(&self) -> io::Result<()> {
        let mut fails_in = lock(&self.fails_in);
        match &mut *fails_in {
            Some(0) => {
                *fails_in = None;
                self.lose_power();
            }
            Some(left) => *left -= 1,
            None => {}
        }
        if self.off.load(Ordering::Relaxed) { Err(io::Error::other("simulated power loss")) } else { Ok(()) }
    }

    fn lose_power(&self) {
        if self.off.swap(true, Ordering::Relaxed) {
            return;
        }
        self.copy(&self.directory, &self.image);
        self.went_off.notify_one();
    }

    fn copy(&self, from: &Path, to: &Path) {
        fs::create_dir_all(to).unwrap();
        let mut paths: Vec<_> = fs::read_dir(from).unwrap().map(|item| item.unwrap().path()).collect();
        paths.sort();
        for path in paths {
            let target = to.join(path.file_name().unwrap());
            if path.is_dir() {
                self.copy(&path, &target);
                continue;
            }
            let mut bytes = fs::read(&path).unwrap();
            if let Some(durable) = lock(&self.durable).get(&fs::metadata(&path).unwrap().ino()) {
                revert_random_sectors(&mut bytes, durable);
            }
            fs::write(target, bytes).unwrap();
        }
    }
}

/// Reverts a random subset of the unsynced sectors.
fn revert_random_sectors(bytes: &mut [u8], durable: &[u8]) {
    if bytes.len() != durable.len() {
        return;
    }
    // Keep all, none or a mix. Independent choices per sector would rarely leave a large group intact.
    let kept = simulated::draw::<u8>().unwrap_or(0) % 3;
    for (sector, old) in bytes.chunks_mut(SECTOR).zip(durable.chunks(SECTOR)) {
        let is_kept = kept == 1 || kept == 2 && simulated::draw().unwrap_or(false);
        if sector != old && !is_kept {
            sector.copy_from_slice(old);
        }
    }
}

impl Disk for FailingDisk {
    fn write(&self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.operate()?;
        file.write_all_at(bytes, offset)
    }

    fn sync(&self, file: &File) -> io::Result<()> {
        self.operate()?;
        let meta = file.metadata()?;
        let mut bytes = vec![0; usize::try_from(meta.len()).unwrap()];
        file.read_exact_at(&mut bytes, 0)?;
        lock(&self.durable).insert(meta.ino(), bytes);
        Ok(())
    }
}
