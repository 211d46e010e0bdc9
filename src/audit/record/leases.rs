//! The details of a grant or a wait, which let the journal answer for a lease after the state has evicted it.
use ringfence_core::{Event, Features};
use ringfence_protocol::api::LeaseDetails;

pub(super) fn details_of(event: &Event, level: u32) -> Option<Box<LeaseDetails>> {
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
