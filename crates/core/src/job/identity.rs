//! The IDs and runs that belong to one job.
//!
//! A job gets a new ID each time it is assigned. The history lists the earlier ones, which lead to the job in memory and in
//! the archive. A redo ends that list, so that a late cancellation of the old work cannot stop the new.
use super::state::{Jobs, records::EarlierId};
use crate::{limits, outcome::Refusal, state::State, upgrade::features::Features};
use alloc::{collections::BTreeSet, format};
use ringfence_protocol::{RunId, Tenant};

/// The runs whose writes count as those of one job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobRuns {
    /// The job's current ID.
    pub latest: RunId,
    /// The runs of its attempts.
    pub attempts: BTreeSet<RunId>,
}

impl State {
    /// Returns the run that a request to end or revoke `id` acts on.
    pub(crate) fn run_to_end(&self, tenant: &Tenant, id: RunId, revoke: bool) -> Result<RunId, Refusal> {
        self.check_job_loaded(tenant, id)?;
        match self.jobs.continuation_of(tenant, id) {
            None => Ok(id),
            Some((latest, earlier)) if revoke || earlier.was_paused => Ok(latest),
            // A queue's worker ends the ID of each delivery that has failed, which includes a late one after the expiry.
            Some((latest, _)) => Err(Refusal::InvalidTransition(
                format!(
                    "{id} is already expired, and {latest} continues its job; revoke it to cancel the job"
                )
                .into(),
            )),
        }
    }

    /// Returns the runs of a job, or `None` if `id` is not a job ID.
    ///
    /// # Errors
    /// [`Refusal::InvalidTransition`] if the job was redone since.
    pub fn job_runs(&self, tenant: &Tenant, id: RunId) -> Result<Option<JobRuns>, Refusal> {
        let id = self.jobs.latest_id(tenant, id);
        if !self.jobs.is_job_id(id) || self.lessor.run(id).is_none_or(|run| run.tenant != *tenant) {
            return Ok(None);
        }
        let latest = self.jobs.job_id_of(id).unwrap_or(id);
        if latest != id {
            let detail = format!("the job of {id} was assigned again as {latest}; use that ID");
            return Err(Refusal::InvalidTransition(detail.into()));
        }

        let listed =
            self.jobs.record(id).into_iter().flat_map(|record| &record.attempts).map(|attempt| attempt.run);
        let writers = self.jobs.history(id).into_iter().flat_map(|history| history.writers.iter().copied());
        Ok(Some(JobRuns { latest, attempts: listed.chain(writers).collect() }))
    }

    /// Whether `run` is `reader`, or another attempt of the same job.
    #[must_use]
    pub fn is_same_job(&self, reader: RunId, run: RunId) -> bool {
        let is_attempt = |id: RunId| {
            self.jobs.job_id_of(run) == Some(id)
                || self.jobs.history(id).is_some_and(|history| history.writers.contains(&run))
                || self.jobs.record(id).is_some_and(|job| job.attempts.iter().any(|it| it.run == run))
        };
        reader == run || self.jobs.job_id_of(reader).is_some_and(is_attempt)
    }

    /// Makes `earlier` lead to the job that `id` continues. After a redo, no earlier ID does, and its budgets start again.
    pub(crate) fn continue_job(&mut self, earlier: RunId, id: RunId, is_redo: bool) {
        self.jobs.unindex_earlier_ids(id);
        let earlier = EarlierId { id: earlier, was_paused: self.is_paused(earlier) };
        self.jobs.update_history(id, |history| {
            if is_redo {
                (history.earlier_ids, history.budgets) = Default::default();
                return;
            }
            if history.earlier_ids.len() == limits::MAX_EARLIER_JOB_IDS {
                history.earlier_ids.remove(1);
            }
            history.earlier_ids.push(earlier);
        });
        self.jobs.index_earlier_ids(id);
    }
}

impl Jobs {
    /// Returns the current ID of the job in memory for which `id` is an earlier ID.
    pub(super) fn continuation_of(&self, tenant: &Tenant, id: RunId) -> Option<(RunId, EarlierId)> {
        let latest = self.current_id(self.job_of_earlier_id(id)?)?;
        let history = self.record(latest).filter(|record| record.tenant == *tenant)?.history.as_ref()?;
        Some((latest, *history.earlier_ids.iter().find(|earlier| earlier.id == id)?))
    }

    pub(crate) fn latest_id(&self, tenant: &Tenant, id: RunId) -> RunId {
        self.continuation_of(tenant, id).map_or(id, |(latest, _)| latest)
    }

    /// Keeps the run of an attempt that has written, because a job lists only its latest attempts.
    pub(super) fn note_writer(&mut self, id: RunId, run: RunId, features: Features) {
        if features.links_job_ids() && self.history(id).is_some_and(|it| !it.writers.contains(&run)) {
            self.update_history(id, |history| history.writers.insert(run));
        }
    }
}
