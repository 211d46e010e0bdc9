//! The records of requests about jobs. Each names the job in `run`.
use super::{blank, http_record, set_resources};
use ringfence_core::JobRequest;
use ringfence_protocol::{
    RunId, Timestamp,
    api::{AuditRecord, HistoryEvent, JobAttention, Stage, StepResolution},
};

pub(super) fn record(at: Timestamp, request: &JobRequest) -> AuditRecord {
    let post = |event, route, run| AuditRecord { run, ..http_record(at, event, "POST", route) };
    match request {
        JobRequest::Create(new) | JobRequest::CreateStrict { new, .. } => {
            let mut record = post("assignment.create", "/v1/assignments", None);
            set_resources(&mut record, &new.write_set);
            if matches!(request, JobRequest::CreateStrict { redo: true, .. }) {
                "assignment.redo".clone_into(&mut record.event);
            }
            AuditRecord { reason: Some(new.job.to_string()), ..record }
        }
        JobRequest::Take(takeover) | JobRequest::TakeStrict(takeover, _) => {
            post("assignment.take", "/v1/assignments/{assignment}/take", Some(takeover.job_id))
        }
        JobRequest::TakeNamed(takeover, _, worker) => {
            let record = post("assignment.take", "/v1/assignments/{assignment}/take", Some(takeover.job_id));
            AuditRecord { reason: Some(worker.to_string()), ..record }
        }
        JobRequest::Update(id, update) => {
            let (event, name) = match &update.event {
                HistoryEvent::Begin(begin) => ("assignment.begin_step", Some(&begin.step)),
                HistoryEvent::Send(send) => ("assignment.send", send.step.as_ref().or(send.name.as_ref())),
                HistoryEvent::End(end) => ("assignment.end_step", Some(&end.step)),
                HistoryEvent::Report(_) => ("assignment.report", None),
                HistoryEvent::Resume(_) => ("assignment.resume", None),
                HistoryEvent::Repeat(step) => ("assignment.repeat_step", Some(step)),
                HistoryEvent::Adopt(_) => ("assignment.adopt", None),
                HistoryEvent::Mark(_) => ("assignment.mark", None),
            };
            let record = post(event, "/v1/assignments/{assignment}/history", Some(*id));
            AuditRecord { reason: name.map(ToString::to_string), ..record }
        }
        JobRequest::Continue(continuation) => {
            post("assignment.continue", "/v1/assignments/{assignment}/continue", Some(continuation.job_id))
        }
        JobRequest::Pause(id) | JobRequest::PauseFor(id, _) => {
            post("assignment.pause", "/v1/assignments/{assignment}/pause", Some(*id))
        }
        JobRequest::Resolve(id, resolution) => {
            let outcome = match resolution.outcome {
                StepResolution::Done if resolution.result.is_some() => "done, with a result",
                StepResolution::Done => "done",
                StepResolution::Again => "again",
            };
            let record = post("assignment.resolve", "/v1/assignments/{assignment}/resolve", Some(*id));
            AuditRecord {
                reason: Some(format!("{} ({outcome}): {}", resolution.step, resolution.evidence)),
                ..record
            }
        }
        JobRequest::Load { .. } => blank(at, Stage::Accepted, "assignment.load"),
        JobRequest::Finish(id)
        | JobRequest::FinishAndWithdraw(id)
        | JobRequest::FinishUnapplied { job_id: id, .. } => {
            post("assignment.finish", "/v1/assignments/{assignment}/finish", Some(*id))
        }
    }
}

pub(super) fn unapplied(at: Timestamp, job_id: RunId, count: u64) -> AuditRecord {
    let reason = Some(format!("unapplied_calls: {count}"));
    AuditRecord { run: Some(job_id), reason, ..blank(at, Stage::Completed, "job.unapplied") }
}

pub(super) fn stuck(at: Timestamp, job_id: RunId, attention: &JobAttention) -> AuditRecord {
    let cause = attention.cause.as_str();
    let reason = attention.step.as_ref().map_or_else(|| cause.to_owned(), |step| format!("{cause}: {step}"));
    stuck_because(at, job_id, reason)
}

pub(super) fn stuck_because(at: Timestamp, job_id: RunId, reason: String) -> AuditRecord {
    AuditRecord { run: Some(job_id), reason: Some(reason), ..blank(at, Stage::Completed, "job.stuck") }
}
