//! The nodes on which each waiter's client is waiting.
//!
//! A client can be on two nodes at once, for example while it fails over. Each node therefore has an entry of its own
//! for a waiter, which no report of another node changes.
use crate::{
    collections::{OrdMap, OrdSet},
    lease::command::presence::{Presence, ReporterId},
};
use alloc::vec::Vec;
use ringfence_protocol::LeaseId;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reporter {
    /// The number of its latest report.
    pub(crate) sequence: u64,
    /// The log time at which it counts as failed, unless it reports again.
    pub(crate) until_ms: u64,
    waiters: OrdSet<LeaseId>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PresenceTable {
    reporters: OrdMap<ReporterId, Reporter>,
    entries: OrdMap<(LeaseId, ReporterId), Presence>,
}

impl PresenceTable {
    pub(crate) const fn has_reporters(&self) -> bool {
        !self.reporters.is_empty()
    }

    pub(crate) fn reporter(&mut self, id: ReporterId) -> Option<&mut Reporter> {
        self.reporters.get_mut(&id)
    }

    /// Records the number of a report, and adds its reporter if that is new.
    pub(crate) fn record_report(&mut self, id: ReporterId, sequence: u64) {
        self.reporters.get_or_default(&id).sequence = sequence;
    }

    /// Removes a reporter that has no waiters left.
    pub(crate) fn remove_reporter(&mut self, id: ReporterId) {
        self.reporters.remove(&id);
    }

    pub(crate) fn waiters_of(&self, id: ReporterId) -> Vec<LeaseId> {
        self.reporters.get(&id).into_iter().flat_map(|reporter| reporter.waiters.iter().copied()).collect()
    }

    /// Returns a waiter's state on each node that serves it.
    pub(crate) fn of(&self, lease: LeaseId) -> impl Iterator<Item = (ReporterId, Presence)> + '_ {
        let range = (lease, ReporterId(0))..=(lease, ReporterId(u64::MAX));
        self.entries.range(range).map(|((_, id), presence)| (*id, *presence))
    }

    /// Sets or removes a waiter's state on one node, and returns the earlier one.
    pub(crate) fn set(
        &mut self,
        lease: LeaseId,
        id: ReporterId,
        presence: Option<Presence>,
    ) -> Option<Presence> {
        let waiters = &mut self.reporters.get_mut(&id)?.waiters;
        if let Some(presence) = presence {
            waiters.insert(lease);
            self.entries.insert((lease, id), presence)
        } else {
            waiters.remove(&lease);
            self.entries.remove(&(lease, id))
        }
    }

    /// Removes a waiter that has left the queue.
    pub(crate) fn remove_waiter(&mut self, lease: LeaseId) {
        if self.entries.is_empty() {
            return;
        }
        for (id, _) in self.of(lease).collect::<Vec<_>>() {
            self.set(lease, id, None);
        }
    }

    /// Returns the waiter of each entry.
    pub(crate) fn waiters(&self) -> impl Iterator<Item = LeaseId> + '_ {
        self.entries.iter().map(|((lease, _), _)| *lease)
    }
}
