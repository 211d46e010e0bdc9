//! The entries of histories that follow the state of an operation.
use super::{Jobs, index::FollowedOutcome};
use crate::stored::digest::Digest;
use ringfence_protocol::{OperationId, RunId};

impl Jobs {
    /// Returns the job and the number of each entry that follows an unfinished operation.
    pub(crate) fn followers(&self, operation: OperationId) -> Option<&[(Digest, u64)]> {
        self.records.followers.get(&operation).map(|followers| &followers[..])
    }

    /// Makes an entry of a job's history follow an operation.
    pub(crate) fn follow(&mut self, operation: OperationId, job_id: RunId, number: u64) {
        if let Some(job) = self.job_of_run(job_id) {
            self.records.followers.get_or_default(&operation).push((job, number));
        }
    }

    pub(crate) fn remove_followers(&mut self, operation: OperationId) {
        self.records.followers.remove(&operation);
    }

    /// Returns the outcome of an operation that has changed since a job that follows it was archived.
    pub(crate) fn late_outcome(&self, operation: OperationId) -> Option<FollowedOutcome> {
        self.index.late_outcomes.get(&operation).copied()
    }

    /// Keeps an outcome for an archived job, whose entry gets it when the job is loaded.
    pub(crate) fn insert_late_outcome(
        &mut self,
        operation: OperationId,
        outcome: FollowedOutcome,
        now_ms: u64,
    ) {
        if self.index.has_archived && self.index.late_outcomes.insert(operation, outcome).is_none() {
            self.index.late_by_age.insert((now_ms, operation));
        }
    }

    /// Replaces an outcome that is kept for an archived job, if there is one.
    pub(crate) fn update_late_outcome(&mut self, operation: OperationId, outcome: FollowedOutcome) {
        if let Some(late) = self.index.late_outcomes.get_mut(&operation) {
            *late = outcome;
        }
    }
}
