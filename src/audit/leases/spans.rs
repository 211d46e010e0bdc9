//! The wait and the hold of each lease, from its audit records.
use ringfence_core::is_private_scope;
use ringfence_protocol::{
    LeaseId,
    api::{AuditRecord, HeldScope, LeaseSpan, Stage},
};
use std::collections::BTreeMap;

/// A change of a lease's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transition {
    Queued,
    Granted,
    Ended,
}

impl Transition {
    /// Returns the change that a record shows. The record of a request includes the change that it has caused.
    pub(super) fn of(record: &AuditRecord) -> Option<Self> {
        if !record.event.starts_with("lease.") || record.stage == Stage::Rejected {
            return None;
        }
        match (record.from_state.as_deref(), record.to_state.as_deref()) {
            (_, Some("waiting")) => (record.stage != Stage::Replayed).then_some(Self::Queued),
            // A renewal names no scope. A retry is the grant only if its waiter has got the lease by reconnecting.
            (_, Some("held")) => record.resource.is_some().then_some(Self::Granted),
            (Some(_), _) => Some(Self::Ended),
            // The request has found the lease already ended.
            (None, _) => None,
        }
    }
}

/// Returns the scopes of a grant, without the one that the cluster adds for a job.
pub(super) fn held_scopes(grant: &AuditRecord) -> impl Iterator<Item = HeldScope> {
    let mode = |at: usize| grant.lease_details.as_ref()?.modes.get(at).copied();
    let scopes = grant.scopes().iter().enumerate().filter(|(_, scope)| !is_private_scope(scope));
    scopes.map(move |(at, scope)| HeldScope { scope: scope.clone(), mode: mode(at) })
}

/// The spans of some leases.
#[derive(Debug, Default)]
pub(super) struct Spans {
    /// In the order of their first records.
    pub(super) list: Vec<LeaseSpan>,
    positions: BTreeMap<LeaseId, usize>,
}

impl Spans {
    /// Builds the spans from records in any order.
    pub(super) fn of(mut records: Vec<AuditRecord>) -> Self {
        records.sort_unstable_by_key(|record| record.seq);
        let mut spans = Self::default();
        for record in &records {
            spans.add(record);
        }
        spans
    }

    /// Adds a record that is later than all before it.
    pub(super) fn add(&mut self, record: &AuditRecord) {
        let (Some(transition), Some(lease), Some(run)) = (Transition::of(record), record.lease, record.run)
        else {
            return;
        };
        let position = *self.positions.entry(lease).or_insert(self.list.len());
        if position == self.list.len() {
            self.list.push(LeaseSpan::new(lease, run));
        }

        let (span, details) = (&mut self.list[position], record.lease_details.as_deref());
        let name = details.map(|details| &details.run_name).or(record.job.as_ref());
        span.run_name = span.run_name.take().or_else(|| name.cloned());
        span.is_of_job |= record.job.is_some();
        match transition {
            Transition::Queued => {
                span.queued_at.get_or_insert(record.at);
                span.requested = record.scopes().to_vec();
                if let Some(details) = details {
                    (span.pool, span.blockers) = (details.pool.clone(), details.blockers.clone());
                    span.blocker_count = details.blocker_count;
                }
            }
            // A later one is a retry, whose record lacks the member of the pool.
            Transition::Granted if span.granted_at.is_some() => {}
            Transition::Granted => {
                (span.granted_at, span.fence) = (Some(record.at), record.fence);
                span.held = held_scopes(record).collect();
            }
            Transition::Ended => {
                let was_held = record.from_state.as_deref() == Some("held");
                let reason = match record.to_state.as_deref() {
                    None | Some("released") if was_held => "released",
                    None | Some("released") => "canceled",
                    Some(reason) => reason,
                };
                (span.ended_at, span.end_reason) = (Some(record.at), Some(reason.to_owned()));
                span.fence = span.fence.or(record.fence);
            }
        }

        let wait = span.queued_at.zip(span.granted_at.or(span.ended_at));
        span.waited_ms = wait.map(|(start, end)| end.unix_ms().saturating_sub(start.unix_ms()));
    }
}
