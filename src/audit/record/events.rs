//! The records of an entry's events. An event that the request itself describes is merged into that record.
use super::{RECEIPT, blank, job, set_resources, set_scopes};
use ringfence_core::{Event, Features, JobChange, WaitEnd};
use ringfence_protocol::{
    Fence, LeaseId, ResourceId, RunId, Timestamp,
    api::{AuditRecord, LeaseDetails, Stage},
};

/// Adds an event to the records of its entry. `creation` is the record of the operation that a gateway's write creates.
pub(super) fn add(
    event: &Event,
    (at, level): (Timestamp, u32),
    is_gateway_step: bool,
    creation: Option<&mut AuditRecord>,
    records: &mut Vec<AuditRecord>,
) {
    if !is_recorded(event) {
        return;
    }
    let own = match (creation, event) {
        (Some(creation), Event::Operation { operation, from: None, .. })
            if creation.operation == Some(*operation) =>
        {
            Some(creation)
        }
        // The request did not ask for the automatic lease, so it gets a record of its own.
        (_, Event::Granted { .. }) if is_gateway_step => None,
        _ => records.first_mut().filter(|record| covers_event(record, event)),
    };

    let lease_details = lease_details(event, level);
    if let Some(own) = own {
        merge_event(own, event);
        own.lease_details = lease_details.or(own.lease_details.take());
    } else {
        records.push(AuditRecord { lease_details, ..event_record(at, event) });
    }
}

/// These events accompany a change of an approval, an operation or a run, which has its own record.
const fn is_recorded(event: &Event) -> bool {
    !matches!(
        event,
        Event::Withdrawn { .. }
            | Event::PoliciesChanged { .. }
            | Event::Job { change: JobChange::Attempted | JobChange::Paused | JobChange::Ended(_), .. }
    )
}

/// Returns whether an event duplicates the request's own record.
fn covers_event(own: &AuditRecord, event: &Event) -> bool {
    if own.event == RECEIPT || own.event.starts_with("assignment.") || own.error.is_some() {
        return false;
    }
    match event {
        // A waiter that rejoins the queue can be granted the lease in the same entry, after its response was
        // built.
        Event::Granted { lease, fence, .. } => own.lease == Some(*lease) && own.fence == Some(*fence),
        // A wait with its blockers has a record of its own, whichever request has caused it.
        Event::Queued { details: Some(_), .. } => false,
        // A lease can expire in the same entry that reports an operation's outcome.
        Event::Queued { lease, .. } | Event::LeftQueue { lease, .. } | Event::Ended { lease, .. } => {
            own.event.starts_with("lease.") && own.lease == Some(*lease)
        }
        Event::RunOver { run, .. } => own.lease.is_none() && own.run == Some(*run),
        // Deciding an approval or ending a lease changes an operation as a side effect.
        Event::Operation { operation, .. } => {
            own.event.starts_with("operation.") && own.operation == Some(*operation)
        }
        Event::Withdrawn { .. } | Event::PoliciesChanged { .. } | Event::Job { .. } => false,
        Event::Approval { approval, .. } => {
            own.event.starts_with("approval.") && own.approval == Some(*approval)
        }
    }
}

/// Merges fields known only to the event into the request's record, such as the resources of the lease, or of
/// the operation and its steps.
fn merge_event(own: &mut AuditRecord, event: &Event) {
    // These two are in every lease cycle, so only the fields that are merged are built.
    let caused = if let Event::Granted { run, .. } | Event::Ended { run, .. } = event {
        // A lease that was granted immediately was never waiting.
        let from_state = matches!(event, Event::Ended { .. }).then(|| "held".into());
        let mut caused = AuditRecord { run: Some(*run), from_state, ..blank(own.at, Stage::Completed, "") };
        set_resources(&mut caused, event.write_set());
        caused
    } else {
        event_record(own.at, event)
    };

    if own.resource.is_none() || caused.resources.len() > own.resources.len() {
        (own.resource, own.resources) = (caused.resource, caused.resources);
    }
    own.action = own.action.take().or(caused.action);
    own.run = own.run.or(caused.run);
    own.operation = own.operation.or(caused.operation);
    own.from_state = own.from_state.take().or(caused.from_state);
}

/// Returns the details of a grant or a wait, with which the journal can describe a lease that the state has evicted.
fn lease_details(event: &Event, level: u32) -> Option<Box<LeaseDetails>> {
    if let Event::Queued { details, .. } = event {
        return details.clone();
    }
    let Event::Granted { run_name, write_set, .. } = event else { return None };

    Features::at(level).records_blockers().then(|| {
        Box::new(LeaseDetails {
            run_name: run_name.clone(),
            modes: write_set.iter().map(|entry| entry.mode).collect(),
            pool: Vec::new(),
            blockers: Vec::new(),
            blocker_count: 0,
        })
    })
}

/// Builds the record for a side effect of an entry.
fn event_record(at: Timestamp, event: &Event) -> AuditRecord {
    let lease = |name,
                 lease: &LeaseId,
                 run: &RunId,
                 fence: Option<Fence>,
                 states: (&'static str, &'static str)| {
        let record = blank(at, Stage::Completed, name);
        let mut record =
            AuditRecord { lease: Some(*lease), run: Some(*run), fence, ..with_transition(record, states) };
        set_resources(&mut record, event.write_set());
        record
    };
    let mut record = match event {
        Event::Granted { lease: id, run, fence, .. } => {
            lease("lease.granted", id, run, Some(*fence), ("waiting", "held"))
        }
        Event::Queued { lease: id, run, .. } => lease("lease.queued", id, run, None, ("", "waiting")),
        Event::LeftQueue { lease: id, run, why, .. } => {
            lease("lease.left_queue", id, run, None, ("waiting", wait_end_name(*why)))
        }
        Event::Ended { lease: id, run, fence, reason, .. } => {
            lease("lease.ended", id, run, Some(*fence), ("held", reason.as_str()))
        }
        Event::RunOver { run, state, .. } => {
            let record = with_transition(blank(at, Stage::Completed, "run.over"), ("active", state.as_str()));
            AuditRecord { run: Some(*run), ..record }
        }
        Event::Operation { operation, run, resources, action, from, to, .. } => {
            let states = (from.map_or("", |from| from.as_str()), to.as_str());
            let record = with_transition(blank(at, Stage::Completed, "operation.changed"), states);
            let (operation, action) = (Some(*operation), Some(action.clone()));
            let mut record = AuditRecord { operation, action, run: *run, ..record };
            set_scopes(&mut record, resources.iter().map(ResourceId::scope).collect());
            record
        }
        Event::Job { job_id, change: JobChange::Stuck(attention), .. } => job::stuck(at, *job_id, attention),
        Event::Job { job_id, change: JobChange::Idle, .. } => {
            job::stuck_because(at, *job_id, "no_progress".to_owned())
        }
        Event::Job { job_id, change: JobChange::Stopped, .. } => {
            job::stuck_because(at, *job_id, "max_attempts".to_owned())
        }
        Event::Job { job_id, change: JobChange::Unapplied(count), .. } => job::unapplied(at, *job_id, *count),
        Event::Withdrawn { .. } | Event::PoliciesChanged { .. } | Event::Job { .. } => {
            unreachable!("these events are not recorded")
        }
        Event::Approval { approval, operation, run, resources, state, .. } => {
            let record =
                with_transition(blank(at, Stage::Completed, "approval.changed"), ("", state.as_str()));
            let (approval, operation, run) = (Some(*approval), *operation, *run);
            let mut record = AuditRecord { approval, operation, run, ..record };
            set_scopes(&mut record, resources.iter().map(ResourceId::scope).collect());
            record
        }
    };
    record.tenant = Some(event.tenant().clone());
    record
}

fn with_transition(record: AuditRecord, (from, to): (&'static str, &'static str)) -> AuditRecord {
    let from_state = (!from.is_empty()).then(|| from.into());
    AuditRecord { from_state, to_state: Some(to.into()), ..record }
}

const fn wait_end_name(why: WaitEnd) -> &'static str {
    match why {
        WaitEnd::TimedOut => "timed_out",
        WaitEnd::Canceled => "canceled",
        WaitEnd::Abandoned => "abandoned",
        WaitEnd::RunEnded => "run_ended",
        WaitEnd::Forbidden => "forbidden",
        WaitEnd::Deadlock => "deadlock",
    }
}
