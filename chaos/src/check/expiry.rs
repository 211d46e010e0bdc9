//! Checker for early lease expiry.
use super::{Findings, HistoryIndex, log::is_expiry};
use crate::history::Outcome;
use ringfence_protocol::{LeaseId, api::Happening};
use std::collections::BTreeMap;

/// Assumed maximum drift between monotonic clocks, in parts per million.
const CLOCK_RATE_PPM: u64 = 500;
/// Resolution of reported lease lifetimes.
const RESOLUTION_US: u64 = 1000;

/// The earliest permitted expiry time of a lease, and the operation that guaranteed it.
pub(super) type GuaranteedDeadline = (u64, u64);

/// Returns the latest deadline guaranteed to the holder of each lease. The lifetime counts from when the
/// request was sent, plus its time in the queue.
pub(super) fn guaranteed_deadlines(facts: &HistoryIndex<'_>) -> BTreeMap<LeaseId, GuaranteedDeadline> {
    let mut promised = BTreeMap::<LeaseId, GuaranteedDeadline>::new();
    for operation in &facts.operations {
        if let Some(Outcome::Held { lease, expires_in_ms, waited_ms, .. }) = operation.outcome {
            let lifetimes_us = (expires_in_ms + waited_ms) * 1000;
            let least_us = lifetimes_us - lifetimes_us * CLOCK_RATE_PPM / 1_000_000;
            let until = operation.invoked_us + least_us.saturating_sub(RESOLUTION_US);
            let latest = promised.entry(*lease).or_default();
            *latest = (*latest).max((until, operation.op));
        }
    }
    promised
}

/// Checks that no lease expired early. An expiry is observed after it happens, so an early observation proves
/// a violation.
pub(super) fn no_early_expiry(facts: &HistoryIndex<'_>) -> Findings {
    let mut findings = Findings::default();
    let promised = guaranteed_deadlines(facts);
    for logged in &facts.log {
        if let Happening::Ended { lease, reason, .. } = logged.what
            && is_expiry(*reason)
            && let Some((until, op)) = promised.get(lease)
        {
            findings.expect(logged.at_us >= *until, logged.at_us, || {
                let early_ms = (until - logged.at_us) / 1000;
                format!("{lease} expired {early_ms} ms before the deadline returned by operation {op}")
            });
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixture::HistoryBuilder;

    #[test]
    fn detects_expiry_before_the_renewed_deadline() {
        let mut story = HistoryBuilder::default();
        story.granted(1, 1, "a/b exclusive").held(1, 1, 1000).after(900).held(1, 1, 1000);
        let mut early = story.clone();
        story.after(1000).ended(1, "expired", Some(2));
        assert!(story.run_checker(no_early_expiry).is_empty());
        early.after(500).ended(1, "expired", Some(2));
        assert_eq!(early.run_checker(no_early_expiry).len(), 1);
        let mut revoked = HistoryBuilder::default();
        revoked.granted(1, 1, "a/b exclusive").held(1, 1, 1000).ended(1, "revoked", Some(2));
        assert!(revoked.run_checker(no_early_expiry).is_empty(), "who revokes promises nothing");
    }
}
