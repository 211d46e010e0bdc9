//! Background writes that never leave much unsynced data.
//!
//! A disk finishes earlier writes before it syncs the log, so a file of several megabytes that is synced at once
//! stalls every commit. A majority cannot hide that, because all nodes fill their segments at the same entry.
use super::disk::Disk;
use std::{
    fs::File,
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

const MIN_STEP_BYTES: usize = 256 << 10;
/// Steps grow to keep this rate on a disk where every sync is slow.
const MIN_BYTES_PER_MS: usize = 32 << 10;

/// Syncs after each step of a long write. Any write can therefore fail as a sync does.
pub(in crate::storage) struct PacedDisk {
    disk: Arc<dyn Disk>,
    unsynced_bytes: AtomicUsize,
    step_bytes: AtomicUsize,
}

impl PacedDisk {
    pub(in crate::storage) fn new(disk: Arc<dyn Disk>) -> Self {
        Self { disk, unsynced_bytes: AtomicUsize::new(0), step_bytes: AtomicUsize::new(MIN_STEP_BYTES) }
    }
}

impl Disk for PacedDisk {
    fn write(&self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.disk.write(file, bytes, offset)?;
        let step = self.step_bytes.load(Relaxed);
        if self.unsynced_bytes.fetch_add(bytes.len(), Relaxed) + bytes.len() >= step {
            let started = Instant::now();
            self.sync(file)?;
            self.step_bytes.store(next_step(step, started.elapsed()), Relaxed);
        }
        Ok(())
    }

    fn sync(&self, file: &File) -> io::Result<()> {
        self.unsynced_bytes.store(0, Relaxed);
        self.disk.sync(file)
    }
}

/// A step at most doubles, so that one slow sync does not cause the next.
fn next_step(step: usize, sync_time: Duration) -> usize {
    let ms = usize::try_from(sync_time.as_millis()).unwrap_or(usize::MAX);
    ms.saturating_mul(MIN_BYTES_PER_MS).clamp(MIN_STEP_BYTES, step.saturating_mul(2))
}

#[cfg(test)]
mod tests {
    use super::*;

    struct FailingSyncs;

    impl Disk for FailingSyncs {
        fn write(&self, _: &File, _: &[u8], _: u64) -> io::Result<()> {
            Ok(())
        }

        fn sync(&self, _: &File) -> io::Result<()> {
            Err(io::ErrorKind::Other.into())
        }
    }

    #[test]
    fn write_that_completes_a_step_syncs_and_reports_a_failure() {
        let (disk, file) = (PacedDisk::new(Arc::new(FailingSyncs)), tempfile::tempfile().unwrap());
        let failed = [MIN_STEP_BYTES - 1, 1, 1].map(|length| disk.write(&file, &vec![0; length], 0).is_err());
        assert_eq!(failed, [false, true, false]);
    }

    #[test]
    fn steps_grow_only_while_syncs_are_slow() {
        let steps = [1, 800, 800, 24, 1].into_iter().scan(MIN_STEP_BYTES, |step, ms| {
            *step = next_step(*step, Duration::from_millis(ms));
            Some(*step >> 10)
        });
        assert_eq!(steps.collect::<Vec<_>>(), [256, 512, 1024, 768, 256]);
    }
}
