//! Background preallocation of the next segment. Zeroing and syncing 16 MiB is too slow for the commit path.

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::disk::Disk;
use super::error::WalError;
use super::paced::PacedDisk;
use super::segment;
use super::stats::WalStats;

/// Retry interval while the disk is full.
pub(super) const RETRY_AFTER: Duration = Duration::from_secs(1);

/// An empty segment, ready for use.
pub(super) struct PreallocatedSegment {
    pub(super) number: u64,
    pub(super) size: usize,
    pub(super) file: File,
}

/// Creates preallocated segments.
#[derive(Clone)]
pub(super) struct SegmentFactory {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) directory: PathBuf,
    pub(super) log_id: u64,
}

impl SegmentFactory {
    pub(super) fn create(&self, number: u64, size: usize) -> Result<PreallocatedSegment, WalError> {
        let file = segment::create(&*self.disk, &self.directory, number, size, self.log_id)?;
        Ok(PreallocatedSegment { number, size, file })
    }
}

/// Owns the preallocation thread and its spare segment. Dropping it joins the thread.
pub(super) struct Preallocator {
    maker: SegmentFactory,
    stats: Arc<WalStats>,
    state: State,
    /// `None` only while dropping.
    orders: Option<Sender<(u64, usize)>>,
    results: Receiver<Result<PreallocatedSegment, WalError>>,
    thread: Option<JoinHandle<()>>,
}

enum State {
    Idle { not_before: Option<Instant> },
    Ordered,
    Ready(PreallocatedSegment),
}

impl Preallocator {
    /// Starts the thread. `ready` is a spare segment found during recovery.
    pub(super) fn start(
        maker: SegmentFactory,
        stats: Arc<WalStats>,
        ready: Option<PreallocatedSegment>,
    ) -> Result<Self, WalError> {
        let (orders, received) = mpsc::channel::<(u64, usize)>();
        let (results_in, results) = mpsc::channel();
        #[cfg(test)]
        if crate::simulated::is_active() {
            // Without a thread, segments are created on demand.
            let state = ready.map_or(State::Idle { not_before: None }, State::Ready);
            return Ok(Self { maker, stats, state, orders: None, results, thread: None });
        }
        let disk = Arc::new(PacedDisk::new(Arc::clone(&maker.disk)));
        let thread_maker = SegmentFactory { disk, ..maker.clone() };
        let thread = thread::Builder::new()
            .name("wal-prepare".into())
            .spawn(move || {
                for (number, size) in received {
                    // The receiver is dropped when the log closes.
                    if results_in.send(thread_maker.create(number, size)).is_err() {
                        return;
                    }
                }
            })
            .map_err(|error| WalError::io("start a thread for", &maker.directory, error))?;
        let state = ready.map_or(State::Idle { not_before: None }, State::Ready);
        Ok(Self { maker, stats, state, orders: Some(orders), results, thread: Some(thread) })
    }

    /// Requests segment `number`, unless it is ready, in progress or failed recently. Never blocks.
    pub(super) fn request(&mut self, number: u64, size: usize) {
        if matches!(self.state, State::Ordered) {
            match self.results.try_recv() {
                Ok(result) => self.handle_result(result),
                Err(TryRecvError::Empty | TryRecvError::Disconnected) => {}
            }
        }
        let State::Idle { not_before } = &self.state else {
            return;
        };
        if not_before.is_some_and(|moment| Instant::now() < moment) {
            return;
        }
        if self.orders.as_ref().is_some_and(|orders| orders.send((number, size)).is_ok()) {
            self.state = State::Ordered;
        }
    }

    /// Returns segment `number` with at least `size` bytes. Waits for any preallocation in progress, and
    /// creates the segment synchronously if none fits.
    pub(super) fn take(&mut self, number: u64, size: usize) -> Result<PreallocatedSegment, WalError> {
        if matches!(self.state, State::Ordered) {
            match self.results.recv() {
                Ok(result) => self.handle_result(result),
                Err(mpsc::RecvError) => self.state = State::Idle { not_before: None },
            }
        }
        match std::mem::replace(&mut self.state, State::Idle { not_before: None }) {
            State::Ready(prepared) if prepared.number == number && prepared.size >= size => Ok(prepared),
            State::Ready(_) | State::Idle { .. } | State::Ordered => {
                let made = self.maker.create(number, size);
                if made.is_err() {
                    self.stats.set_low_on_space(true);
                }
                made
            }
        }
    }

    fn handle_result(&mut self, result: Result<PreallocatedSegment, WalError>) {
        let was_low = self.stats.set_low_on_space(result.is_err());
        self.state = match result {
            Ok(prepared) => State::Ready(prepared),
            Err(error) => {
                if !was_low {
                    tracing::warn!(%error, "failed to preallocate the next log segment; retrying");
                }
                State::Idle { not_before: Some(Instant::now() + RETRY_AFTER) }
            }
        };
    }
}

impl Drop for Preallocator {
    fn drop(&mut self) {
        self.orders = None;
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the log preallocation thread panicked");
        }
    }
}
