//! Attempts and deadlines of the gateway operations that have not finished.
use super::transparent_writes::{CheckRecord, WriteRecord};
use crate::{
    collections::{OrdMap, OrdSet},
    stored::digest::Digest,
};
use alloc::{boxed::Box, vec::Vec};
use ringfence_protocol::{
    Fence, Fingerprint, OperationId, RunId, Scope, gateway::GuardedRoute, name::Version,
};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct CallRecord {
    pub(crate) needs_approval: bool,
    pub(crate) needs_subtree: bool,
    /// Attempts ever started. Never reset, so that a delayed send of a start request cannot start again.
    pub(crate) starts: u32,
    /// Attempts that may have reached the upstream, oldest first.
    pub(crate) attempts: Vec<u64>,
    /// Log time and Unix time at which resends stop. Both apply, because log time pauses without a leader.
    pub(crate) resend_until_ms: (u64, u64),
    /// A version that passed the check, and the counter up to which only this operation has advanced it.
    pub(crate) checked: Option<(Version, u64)>,
    /// When a running attempt becomes unknown, a queued operation is canceled, or a settled one is archived.
    pub(crate) deadline_ms: Option<u64>,
    /// Set in transparent mode.
    pub(crate) write: Option<Box<WriteRecord>>,
    /// Set with `write`.
    pub(crate) check: Option<Box<CheckRecord>>,
    pub(crate) reach: ringfence_protocol::gateway::WriteReach,
    /// The budgets against which its start was counted, and by how much.
    pub(crate) charges: Vec<(Digest, u32)>,
    /// The plan, if the write is part of an undo.
    pub(crate) undo_plan: Option<u64>,
    /// Set if the cluster supplies the write's read positions.
    pub(crate) positions: Option<Box<SentPositions>>,
    /// Set if the upstream's guard has a say in the write's lease and approval.
    pub(crate) guard: Option<Box<GuardRecord>>,
    /// Set if the write's latest request has `Ringfence-Call`.
    pub(crate) invocation: Option<WritingInvocation>,
    /// Set if a lookup can fence out the write's sends, although its first had no `guard`.
    pub(crate) fencing: Option<SendFencing>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SendFencing {
    /// The fence for a lookup after the latest send, if that is a resend.
    pub(crate) lookup_fence: Option<Fence>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WritingInvocation {
    pub(crate) reader: RunId,
    /// Whether the write is checked against the drafts of its job.
    pub(crate) uses_drafts: bool,
    /// Whether another invocation could not resolve a 412 of the upstream.
    pub(crate) is_conflict_final: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GuardRecord {
    /// `None` if the gateway's route declares nothing, and the guard has named an approval all the same.
    pub(crate) route: Option<GuardedRoute>,
    /// Whether the write goes to the guard before its approval is requested.
    pub(crate) asks_first: bool,
    /// The scopes that the guard has missed in the lease, latest first.
    pub(crate) demanded_scopes: Vec<Scope>,
    /// Whether the grant of the latest send requires a statement.
    pub(crate) is_held: bool,
    /// Whether the grant of the first send had a scope of its own, through which a lookup can fence it out.
    pub(crate) can_fence: bool,
    /// The fence for the lookups of the latest send.
    pub(crate) lookup_fence: Option<Fence>,
    /// The guard's fingerprint of the command. Without it, the approved write needs a further dry run.
    pub(crate) fingerprint: Option<Fingerprint>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SentPositions {
    pub(crate) upstream: Digest,
    pub(crate) header: alloc::string::String,
    /// Whether the header has only the writer ID.
    pub(crate) is_empty: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Calls {
    records: OrdMap<OperationId, CallRecord>,
    deadlines: OrdSet<(u64, OperationId)>,
}

impl Calls {
    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    pub(super) fn get(&self, id: OperationId) -> Option<&CallRecord> {
        self.records.get(&id)
    }

    pub(crate) fn remove(&mut self, id: OperationId) -> Option<CallRecord> {
        let record = self.records.remove(&id)?;
        if let Some(at) = record.deadline_ms {
            self.deadlines.remove(&(at, id));
        }
        Some(record)
    }

    /// Changes a record, creating it if necessary.
    pub(crate) fn update(&mut self, id: OperationId, change: impl FnOnce(&mut CallRecord)) {
        let mut record = self.remove(id).unwrap_or_default();
        change(&mut record);
        self.deadlines.extend(record.deadline_ms.map(|at| (at, id)));
        self.records.insert(id, record);
    }

    pub(crate) fn clear_attempts(&mut self, id: OperationId) {
        if let Some(record) = self.records.get_mut(&id) {
            record.attempts.clear();
        }
    }

    pub(super) fn is_consistent(&self) -> bool {
        let scheduled = self.records.iter().filter_map(|(id, record)| Some((record.deadline_ms?, *id)));
        scheduled.collect::<OrdSet<_>>() == self.deadlines
    }

    pub(crate) fn next_deadline(&self) -> Option<(u64, OperationId)> {
        self.deadlines.first().copied()
    }
}
