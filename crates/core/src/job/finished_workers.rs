//! The two requests that a worker's run can still make after it has ended by finishing its job.
//!
//! If the response to `finish` is lost, the worker repeats the request, and must not conclude that it has lost the job.
//! It can also end its run, as it must after a pause. Neither request changes anything.
use super::command::JobRequest;
use crate::{
    access::Subject,
    command::{Actor, RequestKind},
    outcome::Refusal,
    permission::Caller,
    state::State,
};
use ringfence_protocol::{
    RunId,
    api::{AttemptEnd, RunState},
};

impl State {
    /// Like [`Self::subject`], but also accepts the ended run of a worker that has finished its job.
    ///
    /// # Errors
    /// See [`Self::subject`].
    pub fn subject_or_finished_worker(&self, actor: &Actor) -> Result<Subject, Refusal> {
        match self.subject(actor) {
            Err(Refusal::RunEnded(run)) => self.finished_worker(run).ok_or(Refusal::RunEnded(run)),
            subject => subject,
        }
    }

    /// Authenticates the caller of a request.
    pub(crate) fn subject_for(&self, actor: &Actor, request: &RequestKind) -> Result<Subject, Refusal> {
        let is_finish = matches!(request, RequestKind::Job(request) if matches!(
            **request,
            JobRequest::Finish(_) | JobRequest::FinishAndWithdraw(_) | JobRequest::FinishUnapplied { .. } | JobRequest::Load { .. }
        ));
        let is_own_end =
            matches!(request, RequestKind::EndRun { run, revoke: false, .. } if *actor == Actor::Run(*run));
        if is_finish || is_own_end { self.subject_or_finished_worker(actor) } else { self.subject(actor) }
    }

    fn finished_worker(&self, run: RunId) -> Option<Subject> {
        let record = self.lessor.run(run)?;
        let has_finished = match self.jobs.current_id(self.jobs.job_of_run(run)?) {
            Some(id) => {
                let attempts = &self.jobs.record(id)?.attempts;
                attempts.iter().any(|it| it.run == run && it.end == Some(AttemptEnd::Finished))
            }
            // A busy cluster archives a job at once. `finish` then has it loaded, and is checked again.
            None => record.state == RunState::Ended && !self.jobs.is_job_id(run),
        };
        (has_finished && self.features().ends_run_at_finish()).then(|| Subject {
            caller: Caller::Run,
            tenant: Some(record.tenant.clone()),
            principal: Some(record.created_by.clone()),
            run: Some(run),
        })
    }
}
