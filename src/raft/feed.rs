//! What applying the log causes, on its way to those who wait for it on this node, and to those who will ask for it.
use super::{history::History, journal::Journals, waits::Waits};
use crate::audit::{Applied, Came, Ended};
use bytes::Bytes;
use ringfence_audit::Origin;
use ringfence_core::{Event, Identity, intents::Classes};
use ringfence_protocol::{Timestamp, body::Operation};
use std::sync::{Arc, OnceLock};

/// Told of every entry that this node applies, in order, after the state has changed and before anybody is told how far
/// it is: who has waited for an index finds there what it caused.
#[derive(Debug, Default)]
pub(crate) struct Feed {
    pub(crate) waits: Arc<Waits>,
    pub(crate) history: Arc<History>,
    pub(crate) revocations: super::revocations::Revocations,
    /// Not there while a state is only being read, to restore it.
    pub(crate) journals: OnceLock<Journals>,
}

/// What an entry caused; nothing, where it only moved time.
#[derive(Debug, Default)]
pub(crate) struct Caused {
    /// When, by the wall clock of the node that led.
    pub(crate) at: Timestamp,
    pub(crate) events: Arc<[Event]>,
    /// The command, encoded; `None` for entries of Raft itself.
    pub(crate) command: Option<Bytes>,
    /// Who asked.
    pub(crate) who: Option<Identity>,
    /// What came of it.
    pub(crate) came: Came,
    /// For how long policy wants its records kept.
    pub(crate) classes: Classes,
    /// Operations that have left memory.
    pub(crate) archived: Vec<Arc<Operation>>,
    /// How many that had are forgotten.
    pub(crate) forgotten: u64,
    /// The cluster has begun with this entry.
    pub(crate) began: Option<Origin>,
}

impl Feed {
    /// What the entry at `index` caused; `log_ms` is the log time after it.
    pub(crate) fn publish(&self, index: u64, log_ms: u64, caused: Caused) {
        let Caused { at, events, command, who, came, classes, archived, forgotten, began } = caused;
        self.waits.settle(log_ms, &events);
        self.revocations.publish(&events);
        if let Some(Journals { audit, archive }) = self.journals.get() {
            let events = Arc::clone(&events);
            audit.record(Applied { log_index: index, command, who, came, events, classes });
            if let Some(origin) = began {
                // It begins empty: there is nothing to wait for.
                drop(archive.journal().replaced(origin, 0));
            }
            archive.journal().archive(Ended { log_index: index, operations: archived, forgotten });
        }
        self.history.record(index, at, events);
    }

    /// The state was replaced by a snapshot's at `index`: nobody was told of what happened in between.
    pub(crate) fn reset(&self, index: u64) {
        self.waits.look_anew();
        self.history.reset(index);
    }
}
