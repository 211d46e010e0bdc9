//! Who writes the journal: what comes from the log, and what other nodes send of what this one lacks.
use super::{
    archive::Ended,
    error::OpenError,
    journal::{Item, JournalConfig, Part, Progress, Shared},
    open::Open,
    point::Point,
    record::{Applied, Came},
};
use crate::storage::journal::{Folder, JournalError};
use ringfence_audit::Origin;
use ringfence_core::{Command, Request};
use std::{
    collections::VecDeque,
    mem,
    path::Path,
    sync::{Arc, PoisonError, atomic::Ordering, mpsc},
    thread,
    time::Duration,
};
use tokio::sync::oneshot;

/// How long the thread rests after each turn. What comes meanwhile shares the next one: nobody waits for it, and waking a
/// thread for each record would cost those who do wait for something.
const REST: Duration = Duration::from_millis(20);
/// How many items make a turn at the most.
const TURN: usize = 4096;

/// The state that a node starts with.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Start {
    /// Whose it is.
    pub(crate) origin: Origin,
    /// Where in the log it stands. A journal that ends before that lacks something.
    pub(crate) applied: u64,
}

pub(super) struct Writer {
    folder: Folder,
    config: JournalConfig,
    shared: Arc<Shared>,
    open: Option<Open>,
    /// Whether the cluster has begun in what was applied. What was refused before that is in nobody's journal.
    has_begun: bool,
    /// The journal has everything up to this position in the log.
    log_index: u64,
    lacks_through: Option<u64>,
    /// What came while something before it was lacking.
    held: VecDeque<Item>,
    /// Who is told whether what they have sent was of use, once it can be read.
    senders: Vec<(oneshot::Sender<bool>, bool)>,
}

impl Writer {
    pub(super) fn open(
        folder: &Path,
        config: JournalConfig,
        start: Option<Start>,
        shared: Arc<Shared>,
    ) -> Result<Self, OpenError> {
        let mut writer = Self {
            folder: Folder::new(folder),
            config,
            shared,
            open: None,
            has_begun: start.is_some(),
            log_index: 0,
            lacks_through: None,
            held: VecDeque::new(),
            senders: Vec::new(),
        };
        let failed = |error| OpenError::of(folder, error);
        let saved = Point::load(folder).map_err(failed)?;
        // Without a state the log is applied from its first entry, and brings its origin along.
        let saved = saved.filter(|saved| start.is_none_or(|start| start.origin == saved.origin));
        if let Some(Start { applied, .. }) = start.filter(|_| saved.is_none()) {
            // To go on would remove them, and nobody else may have them.
            if writer.folder.has_segments().map_err(failed)? {
                return Err(failed(Point::missing(folder)));
            }
            tracing::warn!(folder = %folder.display(), applied, "there is no journal: it comes from another node");
        }
        if let Some(point) = saved.or(start.map(|start| Point::beginning(start.origin, 0))) {
            let open = Open::resume(&writer.folder, &writer.config, point).map_err(failed)?;
            if !open.has_its_key() {
                return Err(OpenError::OtherKey(folder.to_owned()));
            }
            writer.open = Some(open);
            writer.log_index = point.log_index;
        }
        writer.lacks_through = start.map(|start| start.applied).filter(|applied| writer.log_index < *applied);
        writer.publish();
        Ok(writer)
    }

    pub(super) fn run(mut self, items: &mpsc::Receiver<Item>) {
        let shared = Arc::clone(&self.shared);
        yield_to_others();
        // Those who wait for room must not wait for a thread that has panicked.
        let _fails = FailsAtEnd(&shared);
        while let Ok(first) = items.recv() {
            if self.turn(std::iter::once(first).chain(items.try_iter().take(TURN))).is_err() {
                return;
            }
            if !shared.closed.load(Ordering::Relaxed) {
                thread::sleep(REST);
            }
        }
        if let Err(error) = self.settle() {
            tracing::warn!(%error, "the end of the audit journal is written again at the next start");
        }
    }

    /// Deals with what came, and shows it to readers.
    pub(super) fn turn(&mut self, items: impl Iterator<Item = Item>) -> Result<(), JournalError> {
        let dealt_with = self.take_all(items);
        if let Err(error) = &dealt_with {
            if !self.shared.closed.load(Ordering::Relaxed) {
                tracing::error!(%error, "the audit journal can't be written: the node must stop");
            }
            self.shared.fail();
        }
        dealt_with
    }

    fn take_all(&mut self, items: impl Iterator<Item = Item>) -> Result<(), JournalError> {
        let mut weight = 0;
        for item in items {
            weight += self.take(item)?;
        }
        if self.open.as_ref().is_some_and(Open::has_full_segments) && self.lacks_through.is_none() {
            self.settle()?;
        } else if let Some(open) = &mut self.open {
            open.write()?;
        }
        self.publish();
        self.shared.dealt_with(weight);
        for (sender, was_of_use) in self.senders.drain(..) {
            // Whoever asked may have given up.
            sender.send(was_of_use).ok();
        }
        Ok(())
    }

    /// Deals with an item; gives back how much waits no more.
    fn take(&mut self, item: Item) -> Result<usize, JournalError> {
        match item {
            Item::Applied(_) | Item::Ended(_) | Item::Mark(_) if self.lacks_through.is_some() => {
                self.held.push_back(item);
            }
            Item::Applied(applied) => {
                let weight = applied.weight();
                self.record(applied)?;
                return Ok(weight);
            }
            Item::Ended(ended) => {
                let weight = ended.weight();
                self.archive(&ended)?;
                return Ok(weight);
            }
            Item::Mark(durable) => {
                if let Some(open) = &mut self.open {
                    open.mark();
                }
                self.settle()?;
                durable.send(()).ok();
            }
            Item::Replaced { origin, through, durable } => return self.replaced(origin, through, durable),
            Item::Fetched { after, through, part, taken } => {
                let (was_of_use, weight) = self.fetched(after, through, part)?;
                self.senders.push((taken, was_of_use));
                return Ok(weight);
            }
        }
        Ok(0)
    }

    fn record(&mut self, mut applied: Applied) -> Result<(), JournalError> {
        let log_index = applied.log_index;
        // Applying it has read it before.
        let command = applied.command.take().and_then(|bytes| Command::from_bytes(&bytes).ok());
        if let Some(Request::Genesis(genesis)) = command.as_ref().map(|command| &command.request)
            && matches!(applied.came, Came::Done { .. })
        {
            self.expect(Origin { cluster: genesis.cluster, incarnation: genesis.incarnation })?;
            self.has_begun = true;
        }
        if log_index <= self.log_index {
            // Applied again after a restart.
            return Ok(());
        }
        // After a restart there may be a journal before the log has come to its beginning again.
        if let (true, Some(command), Some(open)) = (self.has_begun, command, &mut self.open) {
            open.record(&self.shared, command, applied)?;
        }
        self.log_index = log_index;
        Ok(())
    }

    /// The same of operations that are over.
    fn archive(&mut self, ended: &Ended) -> Result<(), JournalError> {
        if ended.log_index > self.log_index {
            if let Some(open) = &mut self.open {
                open.archive(&self.shared, ended)?;
            }
            self.log_index = ended.log_index;
        }
        Ok(())
    }

    /// Begins a new journal, unless the one that there is has this origin.
    fn expect(&mut self, origin: Origin) -> Result<(), JournalError> {
        if self.open.as_ref().is_some_and(|open| open.origin() == origin) {
            return Ok(());
        }
        let (folder, config) = (&self.folder, &self.config);
        self.open = Some(self.shared.once_there_is_space(|| Open::begin(folder, config, origin))?);
        self.log_index = 0;
        Ok(())
    }

    /// Makes all of it durable, and a restart go on from there. What is not kept any more goes once nobody reads it.
    fn settle(&mut self) -> Result<(), JournalError> {
        let Some(open) = &mut self.open else { return Ok(()) };
        open.settle(&self.shared, self.log_index)?;
        // Before anything is removed: whoever comes from now on is not shown it.
        self.publish();
        self.open.iter_mut().for_each(Open::remove_unread);
        Ok(())
    }

    fn replaced(
        &mut self,
        origin: Origin,
        through: u64,
        durable: oneshot::Sender<()>,
    ) -> Result<usize, JournalError> {
        self.expect(origin)?;
        self.has_begun = true;
        self.settle()?;
        if self.log_index < through {
            self.lacks_through = Some(through);
        }
        durable.send(()).ok();
        let mut weight = 0;
        // All of it lies before the new state, and comes with what is fetched.
        for item in self.held.drain(..) {
            match item {
                Item::Applied(applied) => weight += applied.weight(),
                Item::Ended(ended) => weight += ended.weight(),
                // The log that it asks for is cut in any case: the new state does without.
                Item::Mark(durable) => drop(durable.send(())),
                Item::Replaced { .. } | Item::Fetched { .. } => {}
            }
        }
        Ok(weight)
    }

    /// Adds what another node had, each record checked against the one before it. Gives back whether it was of use, and how
    /// much waits no more.
    fn fetched(&mut self, after: u64, through: u64, part: Part) -> Result<(bool, usize), JournalError> {
        // An answer to a question that is not asked any more may say "complete" of something else.
        let (Some(open), true) = (&mut self.open, self.lacks_through == Some(through)) else {
            return Ok((false, 0));
        };
        if open.size() != after {
            return Ok((false, 0));
        }
        let Part { begins, links, complete } = part;
        if let (Some((number, beginning)), Some((_, first))) = (begins, links.first())
            && !open.begin_as(&self.shared, number, &beginning, first.len())?
        {
            tracing::warn!("a node has sent a journal that can't be gone on with");
            return Ok((false, 0));
        }
        let mut follows = true;
        for (log_index, encoded) in &links {
            follows = open.add_encoded(&self.shared, *log_index, encoded)?;
            if !follows {
                tracing::warn!("a node has sent a journal that does not follow this one's");
                break;
            }
            // The next part may have more of the same entry.
            self.log_index = self.log_index.max(open.entry().saturating_sub(1));
        }
        if !(follows && complete) {
            self.settle()?;
            return Ok((follows && !links.is_empty(), 0));
        }
        open.note_whole();
        tracing::info!(through, records = open.size(), "the journal is complete");
        self.log_index = through;
        self.lacks_through = None;
        self.settle()?;
        let mut weight = 0;
        for item in mem::take(&mut self.held) {
            weight += self.take(item)?;
        }
        Ok((true, weight))
    }

    /// Lets readers see what was written.
    fn publish(&mut self) {
        let mut progress =
            Progress { log_index: self.log_index, lacks_through: self.lacks_through, ..Progress::default() };
        if let Some(open) = &mut self.open {
            (progress.size, progress.uncovered) = (open.size(), open.uncovered());
            (progress.covered, progress.is_head_due) = (open.covered(), open.is_head_due());
            let mut view = self.shared.view.write().unwrap_or_else(PoisonError::into_inner);
            // Given up first: what nobody else holds can be added to without a copy.
            *view = None;
            *view = Some(open.view(self.log_index));
        }
        self.shared.progress.send_replace(progress);
    }
}

/// Has this thread run after those that somebody waits for, where there are too few processors. It still gets a quarter of one.
fn yield_to_others() {
    // On Linux this is about the calling thread alone (setpriority(2), "C library/kernel differences").
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::setpriority_process(None, 5) {
        tracing::debug!(%error, "the journal's thread runs like all others");
    }
}

/// However the thread ends, nothing more is written.
struct FailsAtEnd<'a>(&'a Shared);

impl Drop for FailsAtEnd<'_> {
    fn drop(&mut self) {
        self.0.fail();
    }
}
