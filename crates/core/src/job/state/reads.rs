//! The reads of a job, which outlast its attempts.
//!
//! A job's bases pass from run to run, so their serials rise through all attempts. A *cursor* is such a serial. Setting
//! one saves the reads since the last, which a later read of the same object would otherwise replace.
use crate::{
    collections::{OrdMap, OrdSet},
    gateway::state::{
        bases::{Basis, BasisKey, RunBases, bytes_of},
        held_reads::HeldReads,
    },
};
use alloc::{string::String, sync::Arc, vec::Vec};
use serde::{Deserialize, Serialize};

/// The running tool call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ToolView {
    pub(crate) step: ringfence_protocol::Reason,
    pub(crate) conversation: String,
    /// The cursors between which its conversation has read, and those of the conversation that first made the call.
    pub(crate) windows: [Vec<(u64, u64)>; 2],
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobReads {
    /// The bases, while no worker holds the job.
    pub(crate) parked: RunBases,
    /// The last serial of the earlier attempts.
    pub(crate) inherited: u64,
    /// The saved reads of each object, oldest first.
    saved: OrdMap<Arc<str>, Vec<Basis>>,
    saved_bytes: u64,
    last_cursor: u64,
    /// Stands in for the reads that were evicted before a cursor.
    pub(crate) evicted: Option<Basis>,
    /// Whether the job needs every read reported, because it tells those of its conversations apart.
    pub(crate) has_windows: bool,
    /// The pins of the drafts that the current attempt has replayed, and of its rerunnable ones, by entry.
    pub(crate) pins: OrdMap<u64, u64>,
    /// The entries whose pins conflicted with a rejected write of the current attempt.
    pub(crate) stale_pins: OrdSet<u64>,
    pub(crate) tool: Option<ToolView>,
}

impl JobReads {
    pub(crate) const fn bytes(&self) -> u64 {
        self.saved_bytes + self.parked.bytes() as u64
    }

    pub(crate) const fn last_cursor(&self) -> u64 {
        self.last_cursor
    }

    pub(crate) fn cursor(&mut self, bases: Option<&RunBases>) -> u64 {
        let Some(bases) = bases else { return self.last_cursor };
        for (key, basis) in bases.reads_after(self.last_cursor) {
            let BasisKey::Object(path, _) = key else { continue };
            self.saved_bytes += bytes_of(key, basis) as u64;
            self.saved.get_or_default(path).push(Basis {
                is_rejected: false,
                follows_conflict: false,
                held_reads: HeldReads::default(),
                ..basis.clone()
            });
        }

        if self.evicted.is_none() {
            self.evicted = bases.evicted.clone().filter(|guess| guess.read_version.is_some());
        }
        self.last_cursor = bases.last_serial();
        self.last_cursor
    }

    pub(crate) fn of_object(&self, path: &str) -> &[Basis] {
        self.saved.get(path).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn advance(&mut self, path: &str, advanced: impl Fn(Basis) -> Basis) {
        for basis in self.saved.get_mut(path).into_iter().flatten() {
            let next = advanced(basis.clone());
            self.saved_bytes = self.saved_bytes + next.state.bytes() as u64 - basis.state.bytes() as u64;
            *basis = next;
        }
    }
}
