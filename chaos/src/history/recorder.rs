//! Records the history during a run.
use super::{Entry, Event, Invocation, Outcome};
use std::{
    fs::File,
    io::{self, BufWriter, Write},
    path::Path,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

/// Records timestamped events in a total order. Shared by all tasks of a run.
#[derive(Debug)]
pub struct Recorder {
    started: Instant,
    next_op: AtomicU64,
    notes: Mutex<RecorderState>,
}

#[derive(Debug)]
struct RecorderState {
    file: BufWriter<File>,
    entries: Vec<Entry>,
    trouble: Option<io::Error>,
}

impl Recorder {
    /// Starts a history in a new file.
    ///
    /// # Errors
    /// Fails if the file cannot be created.
    pub fn create(file: &Path) -> io::Result<Self> {
        let file = BufWriter::new(File::create(file)?);
        let notes = RecorderState { file, entries: Vec::new(), trouble: None };
        Ok(Self { started: Instant::now(), next_op: AtomicU64::new(1), notes: Mutex::new(notes) })
    }

    /// Returns the time since the run started.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    fn lock_state(&self) -> MutexGuard<'_, RecorderState> {
        self.notes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records an event at the current time.
    pub fn record(&self, event: Event) {
        let mut notes = self.lock_state();
        // Read the clock under the lock, so that entries are in timestamp order.
        let at_us = u64::try_from(self.elapsed().as_micros()).unwrap_or(u64::MAX);
        let entry = Entry { at_us, event };
        let written = serde_json::to_writer(&mut notes.file, &entry).map_err(io::Error::from);
        if let Err(error) = written.and_then(|()| notes.file.write_all(b"\n")) {
            notes.trouble.get_or_insert(error);
        }
        notes.entries.push(entry);
    }

    /// Records an invocation and returns its operation number.
    pub fn invoke(&self, workload: &str, node: Option<u64>, asked: Invocation) -> u64 {
        let op = self.next_op.fetch_add(1, Ordering::Relaxed);
        self.record(Event::Invoked { op, workload: workload.to_owned(), node, asked });
        op
    }

    /// Records the outcome of an operation.
    pub fn complete(&self, op: u64, revision: Option<String>, outcome: Outcome) {
        self.record(Event::Completed { op, revision, outcome });
    }

    /// Flushes the file and returns all entries.
    ///
    /// # Errors
    /// Fails if any write failed. The history is then incomplete and must not be checked.
    pub fn finish(&self) -> io::Result<Vec<Entry>> {
        let mut notes = self.lock_state();
        notes.file.flush()?;
        match notes.trouble.take() {
            Some(error) => Err(error),
            None => Ok(std::mem::take(&mut notes.entries)),
        }
    }
}
