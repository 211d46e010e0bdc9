//! The tokens that a job is meant for.
use super::state::Jobs;
use crate::{access::Subject, lease::lessor::records::RunRecord, outcome::Refusal, state::State};
use alloc::{format, string::String};
use ringfence_protocol::{RunId, api::Operation};

fn is_listed(workers: &[String], name: &str) -> bool {
    workers
        .iter()
        .any(|pattern| pattern.strip_suffix('*').map_or(pattern == name, |prefix| name.starts_with(prefix)))
}

impl State {
    /// Returns the run of a job that lists this token, or whose assigner has the name of this worker's token.
    /// Only a worker may know that a job has failed for good.
    pub(crate) fn assigned_run(&self, subject: &Subject, id: RunId) -> Option<&RunRecord> {
        let name = subject.principal.as_ref().filter(|_| subject.run.is_none())?.name();
        let run = self.lessor.run(id).filter(|run| subject.tenant.as_ref() == Some(&run.tenant))?;

        let is_namesake = subject.is_worker() && run.created_by.name() == name;
        (is_listed(&self.jobs.id_record(id)?.workers, name) || is_namesake).then_some(run)
    }
}

impl Jobs {
    /// Checks that a worker's token resolves only an operation that one of its own attempts has executed.
    ///
    /// The attempt's run ends with its lease, so only the token can report a result that arrives after that.
    pub(crate) fn check_worker_resolves_own(
        &self,
        subject: &Subject,
        operation: &Operation,
    ) -> Result<(), Refusal> {
        let worker_of = |run: RunId| {
            let attempts = &self.record(self.job_id_of(run)?)?.attempts;
            attempts.iter().find(|attempt| attempt.run == run).map(|attempt| &attempt.worker)
        };
        let executor = operation.executor.as_ref().and_then(|executor| worker_of(executor.run));
        if !subject.is_worker() || executor == subject.principal.as_ref() {
            return Ok(());
        }

        let detail = format!(
            "cannot resolve {}, because this worker has not executed it; use an approver's or an orchestrator's token",
            operation.id
        );
        Err(Refusal::Forbidden(detail.into()))
    }
}
