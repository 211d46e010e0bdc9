//! The names of the jobs that an entry concerns. A run is evicted minutes after its end, so its records keep the name.
use super::AuditOutcome;
use ringfence_core::{
    Continuation, Event, Features, Identity, JobRequest, Request, RequestKind, State, Takeover,
};
use ringfence_protocol::{Reason, RunId, api::AuditRecord};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct JobNames(BTreeMap<RunId, Reason>);

impl JobNames {
    /// Returns the run that a request names. A rejection or a receipt has it neither in a reply nor in an event.
    pub(crate) fn run_of(request: &Request) -> Option<RunId> {
        let operation = &request.client()?.operation;
        if let RequestKind::Receipt(receipt) = operation {
            return receipt.run;
        }
        if let RequestKind::EndRun { run, .. } | RequestKind::ExtendRun { run, .. } = operation {
            return Some(*run);
        }

        let RequestKind::Job(request) = operation else { return None };
        if let JobRequest::TakeStrict(Takeover { job_id, .. }, _)
        | JobRequest::TakeNamed(Takeover { job_id, .. }, ..)
        | JobRequest::Continue(Continuation { job_id, .. })
        | JobRequest::Update(job_id, _)
        | JobRequest::Resolve(job_id, _) = &**request
        {
            return Some(*job_id);
        }
        None
    }

    /// Looks the names up in the state after the entry. Runs on the apply path, so it must be cheap.
    pub(crate) fn of(
        state: &State,
        requested: Option<RunId>,
        who: Option<&Identity>,
        came: &AuditOutcome,
        events: &[Event],
    ) -> Self {
        if !Features::at(state.level()).audits_job_names() {
            return Self::default();
        }

        let replied = if let AuditOutcome::Done { made, .. } = came { made.run } else { None };
        let renewals = if let AuditOutcome::Each(each) = came { each.as_slice() } else { &[] };
        let callers = renewals.iter().filter_map(|(who, _)| who.as_ref()).chain(who).map(|who| who.run);
        let runs = callers.chain([requested, replied]).chain(events.iter().map(run_of_event)).flatten();
        Self(runs.filter_map(|run| Some((run, state.job_name(run)?.clone()))).collect())
    }

    pub(super) fn add_to(&self, record: &mut AuditRecord) {
        record.job = record.run.and_then(|run| self.0.get(&run).cloned());
    }
}

const fn run_of_event(event: &Event) -> Option<RunId> {
    if let Event::Operation { run, .. } | Event::Approval { run, .. } = event {
        return *run;
    }
    if let Event::Granted { run, .. }
    | Event::Queued { run, .. }
    | Event::LeftQueue { run, .. }
    | Event::Ended { run, .. }
    | Event::RunOver { run, .. }
    | Event::Job { job_id: run, .. } = event
    {
        return Some(*run);
    }
    None
}
