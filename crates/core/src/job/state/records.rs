//! The attempts and histories of assigned jobs.
use super::{attempt_limit::AttemptLimit, reads::JobReads};
use crate::{
    collections::{OrdMap, OrdSet, tally::Tally},
    gateway::state::read_positions::PositionLog,
    limits,
    stored::digest::Digest,
};
use alloc::{boxed::Box, string::String, sync::Arc, vec::Vec};
use ringfence_protocol::{
    ApprovalId, Fingerprint, OperationId, Reason, RunId, Scope, Tenant,
    api::{HistoryEntry, HistoryOutcome, JobAttempt, JobAttention, StepResolution, WriteSetEntry},
};
use serde::{Deserialize, Serialize};

/// The memory that a run's ID takes in a history and its indexes.
const RUN_ID_BYTES: u64 = 64;
/// The memory that a scope of a job's options takes besides its text.
const SCOPE_BYTES: usize = 64;

/// An entry of a history, with the parts that only the cluster needs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(crate) struct Entry {
    /// Here, `undone_by` is the latest entry that has tried to undo the step, whatever its outcome.
    pub(crate) view: HistoryEntry,
    pub(crate) arguments: Option<Fingerprint>,
    pub(crate) result: Option<String>,
    /// Whether a request before the latest may still take effect.
    pub(crate) has_earlier_send: bool,
    /// Whether the key can never have an effect, so that the step needs a new entry.
    pub(crate) is_spent: bool,
    /// Whether the assigner has asked for the write to be made again if it is lost.
    pub(crate) may_redo: bool,
    /// The log time until which a gateway may report the outcome.
    pub(crate) report_by_ms: u64,
    pub(crate) is_rerunnable: bool,
    /// The cursor up to which the step's result can depend on the job's reads.
    pub(crate) pin: Option<u64>,
    /// The version with which the write was last rejected as stale.
    pub(crate) stale_condition: Option<Digest>,
    /// If the write was unknown when an attempt ended, the log time from which that attempt's grants are rejected.
    pub(crate) quiet_at_ms: Option<u64>,
    /// Set while the outcome is unknown only because the function may write past both the guard and the gateway.
    pub(crate) unguarded: Option<CallState>,
    pub(crate) adopted: Option<Box<AdoptedWrite>>,
    /// The key with which a client has sent the adopted write in the step's latest call.
    pub(crate) client_key: Option<Digest>,
    /// The windows of reads from which a model chose the arguments of a tool call that has neither finished nor been stale.
    pub(crate) windows: Vec<(u64, u64)>,
    /// The operation that carries the approval of a write to a guard. It takes its outcome from this entry.
    pub(crate) approval_operation: Option<OperationId>,
    /// The positions of the worker's reads from guarded services, on which `result` can be based. Only workers parse them.
    pub(crate) read_positions: Option<String>,
}

/// A gateway write whose client knows nothing of steps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AdoptedWrite {
    /// The key of its operation.
    pub(crate) key: String,
    pub(crate) request: Digest,
}

impl Entry {
    /// Whether a different write can take this entry's place.
    pub(crate) const fn is_unwritten(&self) -> bool {
        matches!(self.view.outcome, HistoryOutcome::NotDone | HistoryOutcome::Lost)
    }

    /// A step that finished without a recorded write counts too, because it may have found its work done.
    pub(crate) fn has_taken_effect(&self) -> bool {
        let is_replaced = self.view.resolution == Some(StepResolution::Again);
        self.view.is_finished || (self.view.outcome == HistoryOutcome::Done && !is_replaced)
    }

    /// Returns the size of the texts that are not part of the fixed size of an entry.
    pub(crate) fn detail_bytes(&self) -> u64 {
        let tool = self.view.tool.as_ref().map_or(0, |tool| tool.arguments.len());
        (tool + self.view.route.as_ref().map_or(0, |route| route.bytes())) as u64
    }
}

fn text_bytes(text: Option<&str>) -> u64 {
    text.map_or(0, |text| text.len() as u64)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CallState {
    Running,
    Interrupted,
    Returned,
}

/// The current attempt's latest request about one step, or about one key if it has resumed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Call {
    pub(crate) sequence: u64,
    /// `None` if the step had nothing to undo.
    pub(crate) entry: Option<u64>,
    pub(crate) state: CallState,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct History {
    pub(crate) entries: OrdMap<u64, Arc<Entry>>,
    /// The entries of each step. It gets a further one after it was undone, or its key was spent.
    pub(crate) steps: OrdMap<Reason, Vec<u64>>,
    pub(crate) keys: OrdMap<Digest, u64>,
    /// Every operation that an entry has had.
    pub(crate) operations: OrdMap<OperationId, u64>,
    pub(crate) calls: OrdMap<Digest, Call>,
    /// A lost entry that neither a redo nor a resumed attempt has acknowledged.
    pub(crate) loss: Option<u64>,
    /// Whether any attempt has resumed.
    pub(crate) is_resumed: bool,
    /// The first attempt that may have made unrecorded writes.
    pub(crate) incomplete_since: Option<u64>,
    /// The size of the entries' results and details.
    pub(crate) result_bytes: u64,
    pub(crate) reads: JobReads,
    pub(crate) attention: Option<JobAttention>,
    /// The names that were used twice, each with the first attempt that did so.
    pub(crate) repeated: OrdMap<Reason, u64>,
    /// Whether the current attempt's running step adopts gateway writes that lack its key.
    pub(crate) adopts: bool,
    /// The number of times that a tool call has started to run.
    pub(crate) tool_calls: u64,
    /// The job's earlier jobs since its last redo, oldest first.
    pub(crate) earlier_ids: Vec<EarlierId>,
    /// The runs of the attempts that have sent a write or created an operation.
    pub(crate) writers: OrdSet<RunId>,
    /// The objects that the job has written, by the key of each budget.
    pub(crate) budgets: OrdMap<Digest, u64>,
    /// The steps that were unfinished when an attempt used a name twice, and that have not been called since.
    pub(crate) unfinished: OrdSet<Reason>,
    /// The options with which it was last assigned, until the job is finished or canceled.
    pub(crate) options: Option<Arc<JobOptions>>,
    /// The number of attempts in a row that have ended without an applied write.
    pub(crate) idle_attempts: u64,
    /// The number of writes that were done when the last attempt ended.
    pub(crate) applied_writes: u64,
    /// The positions of the job's reads through a gateway.
    pub(crate) positions: PositionLog,
    /// The calls that the job had not applied when it finished.
    pub(crate) unapplied: Option<Arc<crate::job::command::Unapplied>>,
    /// The pool with which it was last assigned, for as long as `options` is set.
    pub(crate) pool: crate::lease::command::Pool,
    /// The log time at which a worker last recorded a step or a write.
    pub(crate) active_ms: Option<u64>,
    /// Set if it was last assigned with `max_attempts`, until the job is finished or canceled.
    pub(crate) attempt_limit: Option<AttemptLimit>,
}

/// The options with which a job continues, besides those in the record of its ID.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobOptions {
    pub(crate) write_set: Vec<WriteSetEntry>,
    pub(crate) lifetime_ms: u64,
    bytes: u64,
}

impl JobOptions {
    pub(crate) fn new(write_set: Vec<WriteSetEntry>, pool: &[WriteSetEntry], lifetime_ms: u64) -> Self {
        let size = |scope: &Scope| (SCOPE_BYTES + scope.as_str().len()) as u64;
        let bytes = write_set.iter().chain(pool).map(|entry| size(&entry.scope)).sum();
        Self { write_set, lifetime_ms, bytes }
    }
}

/// An ID under which a job has paused or expired before it was continued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EarlierId {
    pub(crate) id: RunId,
    pub(crate) was_paused: bool,
}

impl History {
    pub(crate) fn entry(&self, number: u64) -> &Entry {
        self.entries.get(&number).expect("an entry is never removed")
    }

    pub(crate) fn entry_mut(&mut self, number: u64) -> &mut Entry {
        Arc::make_mut(self.entries.get_mut(&number).expect("an entry is never removed"))
    }

    pub(crate) fn entry_of_key(&self, key: &str) -> Option<&Entry> {
        self.keys.get(&Digest::of(&key)).map(|number| self.entry(*number))
    }

    pub(crate) fn call(&self, name: &str) -> Option<Call> {
        self.calls.get(&Digest::of(&name)).copied()
    }

    pub(crate) fn set_call(&mut self, name: &str, sequence: u64, entry: Option<u64>, state: CallState) {
        self.calls.insert(Digest::of(&name), Call { sequence, entry, state });
    }

    pub(crate) fn is_running(&self, entry: &Entry) -> bool {
        let call = entry.view.name.as_ref().and_then(|name| self.call(name.as_str()));
        call.is_some_and(|call| call.state == CallState::Running && call.entry == Some(entry.view.number))
    }

    pub(crate) fn is_undone(&self, entry: &Entry) -> bool {
        entry.view.undone_by.is_some_and(|undo| self.entry(undo).has_taken_effect())
    }

    pub(crate) fn view(&self, entry: &Entry, log_ms: u64) -> HistoryEntry {
        let mut view = entry.view.clone();
        view.undone_by = view.undone_by.filter(|_| self.is_undone(entry));
        view.is_in_flight = log_ms < entry.report_by_ms;
        view
    }

    pub(crate) fn push(&mut self, name: Option<Reason>, key: &str, attempt: u64) -> u64 {
        let number = self.entries.len() as u64 + 1;
        let mut view = HistoryEntry::default();
        (view.number, view.name, view.key, view.attempt) = (number, name, key.into(), attempt);

        self.keys.insert(Digest::of(&key), number);
        self.entries.insert(number, Arc::new(Entry { view, ..Entry::default() }));
        number
    }

    pub(crate) fn set_result(&mut self, number: u64, result: Option<String>) {
        // The positions belong to the result with which they were stored.
        if self.entry(number).result != result {
            self.set_read_positions(number, None);
        }
        self.result_bytes = self.result_bytes + text_bytes(result.as_deref())
            - text_bytes(self.entry(number).result.as_deref());

        let entry = self.entry_mut(number);
        (entry.view.is_finished, entry.result) = (result.is_some(), result);
    }

    pub(crate) fn set_read_positions(&mut self, number: u64, positions: Option<String>) {
        let before = text_bytes(self.entry(number).read_positions.as_deref());
        self.result_bytes = self.result_bytes + text_bytes(positions.as_deref()) - before;
        self.entry_mut(number).read_positions = positions;
    }

    pub(crate) fn set_details(&mut self, number: u64, change: impl FnOnce(&mut HistoryEntry)) {
        let before = self.entry(number).detail_bytes();
        change(&mut self.entry_mut(number).view);
        self.result_bytes = self.result_bytes + self.entry(number).detail_bytes() - before;
    }

    pub(crate) const fn is_idle(&self) -> bool {
        self.idle_attempts >= limits::MAX_IDLE_ATTEMPTS
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.attempt_limit.as_ref().is_some_and(AttemptLimit::is_reached)
    }

    pub(crate) fn is_stuck(&self) -> bool {
        self.attention.is_some() || self.is_idle() || self.is_stopped()
    }

    /// The replay of a write is no progress, so this counts entries and not responses.
    pub(crate) fn done_writes(&self) -> u64 {
        self.entries.values().filter(|entry| entry.view.outcome == HistoryOutcome::Done).count() as u64
    }

    /// Counts the job's own records as two entries.
    pub(crate) fn bytes(&self) -> u64 {
        (self.keys.len() as u64 + 2) * limits::HISTORY_ENTRY_BYTES
            + self.options.as_ref().map_or(0, |options| options.bytes)
            + self.result_bytes
            + self.reads.bytes()
            + self.positions.bytes()
            + self.unapplied.as_ref().map_or(0, |unapplied| unapplied.bytes())
            + (self.earlier_ids.len() + self.writers.len()) as u64 * RUN_ID_BYTES
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct JobRecord {
    pub(crate) tenant: Tenant,
    /// The latest attempts, oldest first.
    pub(crate) attempts: Vec<JobAttempt>,
    /// Set if the job is strict.
    pub(crate) history: Option<Arc<History>>,
    /// The log time until which a job that has ended stays in memory.
    pub(crate) retained_until_ms: Option<u64>,
    pub(crate) is_finished: bool,
    /// The member of its pool that the job got with its first attempt. Its history has written there, so it never changes.
    pub(crate) member: Option<Scope>,
    /// The other members, if it got several.
    pub(crate) further_members: Vec<Scope>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobRecords {
    /// By the current ID of each job.
    records: OrdMap<RunId, JobRecord>,
    /// The job and entry that follow each unfinished operation. A business key can give several the same one.
    pub(super) followers: OrdMap<OperationId, Vec<(Digest, u64)>>,
    /// Finished jobs, by the end of their retention.
    finished: OrdSet<(u64, RunId)>,
    /// Canceled and expired ones. They can be assigned again, so they are never dropped early.
    abandoned: OrdSet<(u64, RunId)>,
    finished_bytes: u64,
    unfinished_bytes: u64,
    unfinished_bytes_of: Tally<Tenant>,
}

impl JobRecords {
    pub(super) fn get(&self, id: RunId) -> Option<&JobRecord> {
        self.records.get(&id)
    }

    pub(crate) fn ids(&self) -> Vec<RunId> {
        self.records.iter().map(|(id, _)| *id).collect()
    }

    /// Returns the canceled and expired jobs in memory, starting with the one that ended last.
    pub(crate) fn ended_unfinished(&self) -> impl Iterator<Item = RunId> {
        self.abandoned.iter_backwards().map(|(_, id)| *id)
    }

    pub(super) fn history(&self, id: RunId) -> Option<&History> {
        self.get(id)?.history.as_deref()
    }

    /// Returns the size of the histories that count against [`limits::MAX_HISTORY_BYTES`].
    pub(crate) const fn unfinished_bytes(&self) -> u64 {
        self.unfinished_bytes
    }

    pub(crate) fn unfinished_bytes_of(&self, tenant: &Tenant) -> u64 {
        self.unfinished_bytes_of.of(tenant)
    }

    pub(super) fn insert(&mut self, id: RunId, record: JobRecord) {
        self.count(&record, record.history.as_deref().map_or(0, History::bytes), 0);
        self.queue_of(&record).extend(record.retained_until_ms.map(|until_ms| (until_ms, id)));
        self.records.insert(id, record);
    }

    pub(super) fn remove(&mut self, id: RunId) -> Option<JobRecord> {
        let record = self.records.remove(&id)?;
        self.count(&record, 0, record.history.as_deref().map_or(0, History::bytes));
        if let Some(until_ms) = record.retained_until_ms {
            self.queue_of(&record).remove(&(until_ms, id));
        }
        Some(record)
    }

    /// Returns the next job to archive, and the log time at which that is due.
    pub(crate) fn next_to_archive(&self, log_ms: u64) -> Option<(u64, RunId)> {
        let are_many = self.finished.len() + self.abandoned.len() > limits::recent_jobs();
        let next_of = |queue: &OrdSet<(u64, RunId)>, bytes| {
            // This runs for every entry, and only the iterator allocates.
            let &(until_ms, id) = queue.first()?;

            // A job that ended before jobs were archived has its whole retention ahead.
            let &(latest_ms, latest) = queue.iter_backwards().next()?;
            if latest_ms > log_ms.saturating_add(limits::RECENT_JOB_MS) {
                return Some((0, latest));
            }
            Some((if are_many || bytes > limits::MAX_RECENT_JOB_BYTES { 0 } else { until_ms }, id))
        };
        next_of(&self.finished, self.finished_bytes)
            .into_iter()
            .chain(next_of(&self.abandoned, self.unfinished_bytes))
            .min()
    }

    /// Returns the next job to evict while jobs are not archived, and the log time at which that is due.
    pub(crate) fn next_eviction(&self) -> Option<(u64, RunId)> {
        const MAX_FINISHED_BYTES: u64 = 512 << 20;
        let is_full = self.finished_bytes > MAX_FINISHED_BYTES;
        let finished = self.finished.first().map(|&(until_ms, id)| (if is_full { 0 } else { until_ms }, id));
        finished.into_iter().chain(self.abandoned.first().copied()).min()
    }

    /// Whether the byte counts and the queues are those that the records imply.
    pub(super) fn is_consistent(&self) -> bool {
        let mut rebuilt = Self { followers: self.followers.clone(), ..Self::default() };
        for (id, record) in &self.records {
            rebuilt.insert(*id, record.clone());
        }
        rebuilt == *self
    }

    const fn queue_of(&mut self, record: &JobRecord) -> &mut OrdSet<(u64, RunId)> {
        if record.is_finished { &mut self.finished } else { &mut self.abandoned }
    }

    fn count(&mut self, record: &JobRecord, added: u64, removed: u64) {
        if record.is_finished {
            self.finished_bytes = self.finished_bytes + added - removed;
        } else {
            self.unfinished_bytes = self.unfinished_bytes + added - removed;
            self.unfinished_bytes_of.change(&record.tenant, added, removed);
        }
    }
}

/// The approvals that a job's last pause has named.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobWait {
    pub(crate) approvals: Arc<[ApprovalId]>,
    /// Whether a worker has taken the job under its current ID since.
    pub(crate) is_taken: bool,
}
