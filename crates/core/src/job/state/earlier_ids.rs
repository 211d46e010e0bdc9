//! The index from the earlier IDs of a job to that job.
use super::Jobs;
use crate::stored::digest::Digest;
use alloc::vec::Vec;
use ringfence_protocol::RunId;

impl Jobs {
    /// Returns the job in memory that has continued an earlier assignment.
    pub(crate) fn job_of_earlier_id(&self, id: RunId) -> Option<Digest> {
        self.earlier_ids.get(&id).copied()
    }

    /// Makes the earlier IDs in an assignment's history lead to its job.
    pub(crate) fn index_earlier_ids(&mut self, id: RunId) {
        let Some((history, job)) = self.records.history(id).zip(self.job_of_run(id)) else { return };
        for earlier in &history.earlier_ids {
            self.earlier_ids.insert(earlier.id, job);
        }
    }

    /// Returns the IDs that were removed from the index.
    pub(crate) fn unindex_earlier_ids(&mut self, id: RunId) -> Vec<RunId> {
        let earlier = self.history(id).into_iter().flat_map(|history| &history.earlier_ids);
        let ids: Vec<_> = earlier.map(|earlier| earlier.id).collect();
        for id in &ids {
            self.earlier_ids.remove(id);
        }
        ids
    }
}
