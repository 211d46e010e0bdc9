//! Paused and stuck jobs, which the archive keeps until they finish or are canceled.
//!
//! The archive expires from its start, and never past such a job. Once the job is all that keeps older records, the
//! leader loads it and it is archived again. A leader that is late therefore costs disk space, but never a job.
use super::state::{Jobs, index::REFRESH_NOW};
use crate::{
    capacity::SharedCapacity,
    limits,
    outcome::{Refusal, Success},
    state::{State, empty_reply},
    stored::{
        archive_entry::{ArchiveEntry, JobRefresh},
        lookup_key::LookupKey,
    },
    upgrade::features::Features,
};
use alloc::{format, vec::Vec};
use ringfence_protocol::{RunId, Tenant, refusal::JobRefusal};

impl State {
    pub(crate) fn is_retained(&self, entry: &ArchiveEntry) -> bool {
        self.operations.expiry_ms(entry) > self.log_ms
            || (self.features().keeps_paused_jobs()
                && entry.job.is_some()
                && self.jobs.index().tenant_of_kept(RunId::from_bits(entry.id.bits())).is_some())
    }

    /// Returns a job that the leader should move to the end of the archive.
    #[must_use]
    pub fn job_to_refresh(&self) -> Option<RunId> {
        let (archived_ms, id) = self.jobs.oldest_kept(self.features())?;
        (archived_ms == REFRESH_NOW || archived_ms < self.operations.retention_cutoff_ms(self.log_ms))
            .then_some(id)
    }

    pub(crate) fn refresh_archived_job(&mut self, refresh: JobRefresh) -> Result<Success, Refusal> {
        let JobRefresh { id, lookup, part } = refresh;
        let Some(tenant) = self.jobs.index().tenant_of_kept(id).cloned() else { return Ok(empty_reply()) };
        let key = LookupKey::from(id);
        let needed = Vec::from_iter(self.needs_lookup(key).then_some(key));

        match (self.with_lookup(&needed, lookup, |state| Ok(state.locate_job(&tenant, key)))?, part) {
            (Some(location), None) if !location.is_in_memory => {
                Err(Refusal::Job(id, JobRefusal::Archived(location.name.0, location.numbers)))
            }
            // No request waits for the job, so it returns to the archive at once.
            (Some(location), Some(part)) if !location.is_in_memory => self.add_job_part(location, part, 0),
            // The records expired before such jobs were kept, or a restore has left out the archive.
            (Some(_) | None, _) => {
                self.index_job(id, None);
                Ok(empty_reply())
            }
        }
    }
}

impl Jobs {
    /// Returns the kept job that was archived first, with that log time.
    pub(crate) fn oldest_kept(&self, features: Features) -> Option<(u64, RunId)> {
        if !features.keeps_paused_jobs() {
            return None;
        }
        self.index().paused().oldest().into_iter().chain(self.index().stuck().oldest()).min()
    }

    /// Rejects a new job while its tenant has used its share. A job that has begun must still be able to pause.
    pub(super) fn check_kept_capacity(&self, tenant: &Tenant, features: Features) -> Result<(), Refusal> {
        let index = self.index();
        let kept = SharedCapacity { bound: limits::MAX_KEPT_JOBS as u64, used: index.kept_len() as u64 };
        let own = || index.paused().of(tenant).chain(index.stuck().of(tenant)).count() as u64;
        if !features.keeps_paused_jobs() || kept.allows(kept.used, 1) || kept.allows(own(), 1) {
            return Ok(());
        }
        let detail =
            format!("{} paused and stuck jobs, which all tenants share; finish or cancel some", kept.bound);
        Err(Refusal::LimitExceeded(detail.into()))
    }
}
