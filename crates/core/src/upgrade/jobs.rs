//! Jobs without a history, which old logs contain, and the labels that announce features to workers.
//!
//! A new worker of such a job starts from the beginning, so no response to an earlier worker has reached it.
//! The writes that would do harm twice therefore count as undelivered for its run, and identical ones are replayed in
//! their order.
use super::features::Features;
use crate::{
    gateway::state::run_history::Undelivered,
    job::state::{Jobs, ids::JobWrite},
    outcome::Refusal,
    state::{State, digest::Digest},
    stored::text,
};
use alloc::format;
use ringfence_protocol::{
    OperationId, RunId,
    api::Operation,
    gateway::{GatewayWrite, WriteEffect},
};

/// Maximum number of an assigned job's gateway writes that have no key and must not be repeated.
const MAX_JOB_WRITES: usize = 5000;

impl Features {
    /// Returns the labels that announce features to a worker. An earlier SDK sends the fields of a feature only if its
    /// run has that label.
    pub(crate) fn worker_labels(self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let labels = [
            (self.labels_histories(), text::HISTORY_VERSION_LABEL),
            (self.approves_guarded_writes(), text::GUARD_APPROVALS_LABEL),
            (self.continues_jobs(), text::JOB_READINESS_LABEL),
            (self.takes_guard_demands(), text::SUMMARIES_LABEL),
            (self.stores_step_positions(), text::STEP_POSITIONS_LABEL),
        ];
        labels.into_iter().filter_map(|(has_feature, label)| has_feature.then_some(label))
    }
}

impl State {
    /// Records a write at its first send.
    pub(crate) fn record_job_write(&mut self, run: RunId, write: &GatewayWrite, operation: &Operation) {
        // Only the worker of a job decides whether a write is a repetition.
        if self.jobs.job_id_of(run).is_some_and(|id| self.jobs.history(id).is_some()) {
            return;
        }
        if write.rules.effect == WriteEffect::Replace {
            self.remove_undone_job_writes(run, operation);
        } else if !write.has_key
            && let Some(writes) = self.jobs.writes_mut(run)
            && writes.iter().all(|known| known.operation != operation.id)
        {
            writes.push(JobWrite {
                identity: Digest::of(&write.identity),
                operation: operation.id,
                key: operation.key.clone(),
                resource: operation.resource.clone(),
                creates: write.rules.effect == WriteEffect::Create,
                sender: run,
                worker: run,
            });
        }
    }

    /// A replacement is sent by every worker. It undoes the updates that earlier workers made after it, which must then be
    /// sent again too. So must the creation of an object that the job has deleted.
    fn remove_undone_job_writes(&mut self, run: RunId, later: &Operation) {
        let Some(writes) = self.jobs.writes_mut(run) else { return };
        let mut undelivered = core::mem::take(&mut self.gateway.run_histories_mut().of(run).undelivered);
        writes.retain(|write| {
            let is_expected = undelivered
                .get(&write.identity)
                .is_some_and(|it| it.operation == write.operation && write.sender != run);
            let is_undone = if write.creates {
                later.action.as_str() == "delete"
            } else {
                is_expected || write.worker != run
            };
            // An open write may yet land.
            if !is_undone || write.resource != later.resource || self.gateway.call(write.operation).is_some()
            {
                return true;
            }
            if is_expected {
                undelivered.remove(&write.identity);
            }
            false
        });
        self.gateway.run_histories_mut().of(run).undelivered = undelivered;
    }

    /// Makes each request that an earlier worker sent a retry for this one, unless it already has an identical one to replay.
    pub(crate) fn expect_job_writes(&mut self, run: RunId) {
        for write in self.jobs.writes_mut(run).into_iter().flatten().filter(|write| write.worker != run) {
            let undelivered = &mut self.gateway.run_histories_mut().of(run).undelivered;
            if !undelivered.contains_key(&write.identity) {
                write.worker = run;
                let entry = Undelivered {
                    operation: write.operation,
                    key: write.key.clone(),
                    confirm_by_ms: 0,
                    overwrites: None,
                    is_idempotent: false,
                    ended_version: 0,
                    expires_ms: u64::MAX,
                };
                undelivered.insert(write.identity, entry);
            }
        }
    }
}

impl Jobs {
    pub(crate) fn check_write_capacity(&self, run: RunId, write: &GatewayWrite) -> Result<(), Refusal> {
        let record = self.job_id_of(run).and_then(|id| self.id_record(id));
        if write.has_key || record.is_none_or(|record| record.writes.len() < MAX_JOB_WRITES) {
            return Ok(());
        }
        let detail =
            format!("{MAX_JOB_WRITES} writes without a key per assigned job; split the job, or send keys");
        Err(Refusal::LimitExceeded(detail.into()))
    }

    /// Lets the next worker send a write that had no effect.
    pub(crate) fn remove_write(&mut self, run: RunId, operation: OperationId) {
        if let Some(writes) = self.writes_mut(run) {
            writes.retain(|write| write.operation != operation);
        }
    }
}
