//! The approvals for which jobs have paused.
use super::{Jobs, records::JobWait};
use crate::collections::OrdMap;
use ringfence_protocol::{ApprovalId, RunId};

impl Jobs {
    /// Returns the wait of each job, by its current ID.
    pub(crate) const fn waits(&self) -> &OrdMap<RunId, JobWait> {
        &self.waits
    }

    /// Replaces the approvals of the job's last pause.
    pub(crate) fn wait_for(&mut self, id: RunId, approvals: &[ApprovalId]) {
        if approvals.is_empty() {
            self.end_wait(id);
        } else {
            self.waits.insert(id, JobWait { approvals: approvals.into(), is_taken: false });
        }
    }

    /// Keeps a job ready under its new ID, because its orchestrator can die before it has queued the job.
    pub(crate) fn move_wait(&mut self, earlier: Option<RunId>, id: RunId) {
        if let Some(wait) = earlier.and_then(|earlier| self.waits.remove(&earlier)) {
            self.waits.insert(id, JobWait { is_taken: false, ..wait });
        }
    }

    pub(crate) fn note_wait_taken(&mut self, id: RunId) {
        if let Some(wait) = self.waits.get_mut(&id) {
            wait.is_taken = true;
        }
    }

    pub(crate) fn end_wait(&mut self, id: RunId) {
        self.waits.remove(&id);
    }
}
