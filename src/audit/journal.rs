//! The thread that writes the journal, and everybody's way to it.
//!
//! Whoever applies the log hands over what it gave, and goes on. What waits here is bounded by memory alone: beyond that,
//! applying waits too, and with it every answer. So a disk without space costs answers, never records.
use super::{
    archive::Ended,
    error::OpenError,
    record::Applied,
    view::View,
    writer::{Start, Writer},
};
use crate::storage::journal::JournalError;
use ringfence_audit::{AuditKey, Origin};
use serde::{Deserialize, Serialize};
use std::{
    fmt, io,
    path::Path,
    sync::{
        Arc, Mutex, PoisonError, RwLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
        mpsc,
    },
    thread::{self, JoinHandle},
    time::Duration,
};
use tokio::sync::{Notify, oneshot, watch};

/// How many bytes may wait to be written, about. As much as the log takes on a disk that is nearly full.
const MAX_WAITING: usize = 64 << 20;

/// How long to leave a full disk alone.
const FULL_DISK_PAUSE: Duration = Duration::from_millis(200);

/// What a node is told of its journal.
#[derive(Debug, Clone)]
pub struct JournalConfig {
    /// What it is sealed with, the same on all nodes.
    pub key: AuditKey,
    /// For how long records are kept; `None`: for ever.
    pub keep: Option<Keep>,
}

/// For how long a node keeps records. Between the two the retention classes of the tenants' policies decide.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Keep {
    /// All of them.
    pub at_least: Duration,
    /// None, whatever its class; `None`: as long as that says.
    pub at_most: Option<Duration>,
}

impl Default for JournalConfig {
    /// Open for everybody who has the files, and kept for ever.
    fn default() -> Self {
        Self { key: AuditKey::OPEN, keep: None }
    }
}

/// Some of the journal, on its way to a node that lacks it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Part {
    /// The number of the segment that the records are in, and what it begins with, where the other one begins with it.
    pub(crate) begins: Option<(u64, Vec<u8>)>,
    /// The records, each with its position in the log.
    pub(crate) links: Vec<(u64, Vec<u8>)>,
    /// Whether nothing more is lacking.
    pub(crate) complete: bool,
}

/// What the thread is told.
#[derive(Debug)]
pub(super) enum Item {
    /// An entry was applied.
    Applied(Applied),
    /// An entry was applied, and operations left memory with it.
    Ended(Ended),
    /// Make durable what came before this, and say so.
    Mark(oneshot::Sender<()>),
    /// The state is replaced by one further on in the log: what led to it comes from elsewhere. What there is becomes durable.
    Replaced { origin: Origin, through: u64, durable: oneshot::Sender<()> },
    /// Some of what is lacking, and what was asked for. It is said whether it was taken.
    Fetched { after: u64, through: u64, part: Part, taken: oneshot::Sender<bool> },
}

/// How far the journal of this node is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// It has everything up to this position in the log.
    pub(crate) log_index: u64,
    /// How many records there are.
    pub(crate) size: u64,
    /// How many of them a signed head covers.
    pub(crate) covered: u64,
    /// How many no signed head covers, heads themselves not counted.
    pub(crate) uncovered: u64,
    /// Whether there is a milestone among those.
    pub(crate) is_head_due: bool,
    /// The position up to which it has to be fetched from another node.
    pub(crate) lacks_through: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Shared {
    waiting: AtomicUsize,
    room: Notify,
    failed: AtomicBool,
    pub(super) closed: AtomicBool,
    /// There is no space for more on the disk.
    full: AtomicBool,
    /// Somebody fetches what is lacking.
    fetched: AtomicBool,
    /// A head that another node has signed is of other records.
    pub(super) differs: AtomicBool,
    pub(super) progress: watch::Sender<Progress>,
    pub(super) view: RwLock<Option<View>>,
}

impl Shared {
    /// What has been dealt with waits no more.
    pub(super) fn dealt_with(&self, bytes: usize) {
        self.waiting.fetch_sub(bytes, Ordering::Relaxed);
        self.room.notify_waiters();
    }

    /// Does what takes space on the disk, as often as it takes until there is some; gives up only where the node stops.
    pub(super) fn once_there_is_space<T>(
        &self,
        mut work: impl FnMut() -> Result<T, JournalError>,
    ) -> Result<T, JournalError> {
        loop {
            match work() {
                Err(error @ JournalError::DiskFull { .. }) if !self.closed.load(Ordering::Relaxed) => {
                    if !self.full.swap(true, Ordering::Relaxed) {
                        tracing::warn!(%error, "the audit journal waits for space");
                    }
                    thread::sleep(FULL_DISK_PAUSE);
                }
                other => {
                    self.full.store(false, Ordering::Relaxed);
                    return other;
                }
            }
        }
    }

    /// Nothing more is written: whoever applies the log must stop.
    pub(super) fn fail(&self) {
        self.failed.store(true, Ordering::Relaxed);
        self.room.notify_waiters();
    }

    fn is_crowded(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > MAX_WAITING
    }

    fn lacks_records(&self) -> bool {
        self.progress.borrow().lacks_through.is_some()
    }

    /// Whether there will be no room before more of the log is applied: a node that starts applies again what it had, and fetches nothing
    /// before it has.
    fn waits_in_vain(&self) -> bool {
        self.lacks_records() && !self.fetched.load(Ordering::Relaxed)
    }
}

/// The journal of one node. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Journal {
    /// Whether it has no key of its own.
    is_open: bool,
    shared: Arc<Shared>,
    writer: Arc<Mutex<Option<Way>>>,
}

/// The way to who writes.
enum Way {
    /// A thread, and its end.
    Thread(mpsc::Sender<Item>, JoinHandle<()>),
    /// Nobody else: what is sent is written at once. For simulated runs, which must repeat themselves.
    #[cfg(test)]
    Here(Box<Writer>),
}

impl fmt::Debug for Way {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Way")
    }
}

impl Journal {
    /// Opens the journal in `folder`, and starts its thread. Without a start there is none yet: it begins with the
    /// cluster's first command.
    ///
    /// # Errors
    /// Where it is damaged, or was sealed with another key.
    pub(crate) fn open(
        folder: &Path,
        config: JournalConfig,
        start: Option<Start>,
    ) -> Result<Self, OpenError> {
        let (is_open, shared) = (config.key == AuditKey::OPEN, Arc::new(Shared::default()));
        let writer = Writer::open(folder, config, start, Arc::clone(&shared))?;
        #[cfg(test)]
        if crate::simulated::is_on() {
            let writer = Arc::new(Mutex::new(Some(Way::Here(Box::new(writer)))));
            return Ok(Self { is_open, shared, writer });
        }
        let (sender, items) = mpsc::channel();
        let thread = thread::Builder::new()
            .name("journal".to_owned())
            .spawn(move || writer.run(&items))
            .map_err(|error| OpenError::Files(JournalError::io("start a thread for", folder, error)))?;
        Ok(Self { is_open, shared, writer: Arc::new(Mutex::new(Some(Way::Thread(sender, thread)))) })
    }

    /// Whether everybody who has its records can read them.
    pub(crate) const fn is_open(&self) -> bool {
        self.is_open
    }

    /// Whether it has all records up to what this node has applied.
    pub(crate) fn is_whole(&self) -> bool {
        !self.shared.lacks_records()
    }

    fn send(&self, item: Item) {
        match &mut *self.writer.lock().unwrap_or_else(PoisonError::into_inner) {
            // Where the thread has ended it has said that it failed, and whoever waits for an answer is told by its absence.
            Some(Way::Thread(items, _)) => drop(items.send(item)),
            #[cfg(test)]
            Some(Way::Here(writer)) => drop(writer.turn(std::iter::once(item))),
            None => {}
        }
    }

    /// Records what an entry gave. Never waits: see [`Self::room`].
    pub(crate) fn record(&self, applied: Applied) {
        self.shared.waiting.fetch_add(applied.weight(), Ordering::Relaxed);
        self.send(Item::Applied(applied));
    }

    /// The same of an archive: keeps the operations that have left memory.
    pub(crate) fn archive(&self, ended: Ended) {
        self.shared.waiting.fetch_add(ended.weight(), Ordering::Relaxed);
        self.send(Item::Ended(ended));
    }

    /// Waits until there is room for what the next entry gives.
    ///
    /// # Errors
    /// Where nothing can be written any more: the node must not go on.
    pub(crate) async fn room(&self) -> io::Result<()> {
        loop {
            // Before it is looked: `notify_waiters` reaches it from here on, so what is freed in between is not missed.
            let freed = self.shared.room.notified();
            if self.shared.failed.load(Ordering::Relaxed) {
                return Err(io::Error::other("the audit journal can't be written"));
            }
            if !self.shared.is_crowded() || self.shared.waits_in_vain() {
                return Ok(());
            }
            freed.await;
        }
    }

    /// Whether applying waits, because there is no space for the journal on the disk and no more in memory.
    pub(crate) fn is_stalled(&self) -> bool {
        self.waits_for_space() && self.shared.is_crowded()
    }

    /// Whether something waits for space on the disk.
    pub(crate) fn waits_for_space(&self) -> bool {
        self.shared.full.load(Ordering::Relaxed)
    }

    /// Whether applying waits for records that another node has: no more is held back for them.
    pub(crate) fn waits_for_records(&self) -> bool {
        self.shared.lacks_records() && self.shared.is_crowded()
    }

    /// From here on what is lacking is fetched.
    pub(crate) fn begin_fetching(&self) {
        self.shared.fetched.store(true, Ordering::Relaxed);
    }

    /// Makes durable what was recorded before this call, and says when it is. Nothing is said where that can't be.
    pub(crate) fn mark(&self) -> oneshot::Receiver<()> {
        let (answer, durable) = oneshot::channel();
        self.send(Item::Mark(answer));
        durable
    }

    /// The state is about to be replaced by one at `through`: what is not recorded up to there comes from another node. Says
    /// when that would hold after a restart too.
    pub(crate) fn replaced(&self, origin: Origin, through: u64) -> oneshot::Receiver<()> {
        let (answer, durable) = oneshot::channel();
        self.send(Item::Replaced { origin, through, durable: answer });
        durable
    }

    /// Takes what comes behind `after` records up to `through`, and says whether it was of use.
    pub(crate) fn fetched(&self, after: u64, through: u64, part: Part) -> oneshot::Receiver<bool> {
        let (taken, was_of_use) = oneshot::channel();
        self.send(Item::Fetched { after, through, part, taken });
        was_of_use
    }

    /// Follows how far it is.
    pub(crate) fn progress(&self) -> watch::Receiver<Progress> {
        self.shared.progress.subscribe()
    }

    /// What is needed to read it; `None` before it has begun.
    pub(crate) fn view(&self) -> Option<View> {
        self.shared.view.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Whether its records are not those that the leader has signed: then nobody is to have them.
    pub(crate) fn differs(&self) -> bool {
        self.shared.differs.load(Ordering::Relaxed)
    }

    /// Writes what was recorded, durably, and ends the thread. Blocking. One that waits for space does not wait any more.
    pub(crate) fn close(&self) {
        let writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner).take();
        // Simulated nodes lose their power.
        let Some(Way::Thread(items, thread)) = writer else { return };
        self.shared.closed.store(true, Ordering::Relaxed);
        drop(items);
        if thread.join().is_err() {
            tracing::error!("the thread that writes the journal has panicked");
        }
    }
}
