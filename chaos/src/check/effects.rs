//! Checks acknowledged, rejected and unknown outcomes against the log and the target's ledger.
use super::{Findings, HistoryIndex, facts::Operation};
use crate::history::{Invocation, LeaseRequest, Outcome};
use ringfence_protocol::{
    ErrorCode, LeaseId,
    api::{Happening, WriteSetEntry},
};
use std::collections::{BTreeMap, BTreeSet};

/// Extracts the idempotency key from a write set. Every lease request includes a marker resource named after
/// its key.
fn key_of(write_set: &[WriteSetEntry]) -> Option<&str> {
    write_set.iter().find_map(|entry| entry.scope.as_str().strip_prefix("key/"))
}

/// Returns whether an outcome guarantees that the request had no effect. `lease_ended` does not, because the
/// lease existed.
pub(super) fn had_no_effect(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Refused { code, .. } => *code != ErrorCode::LeaseEnded,
        outcome => matches!(outcome, Outcome::Failed { .. }),
    }
}

/// Groups acquire requests by idempotency key.
fn by_key<'f, 'a>(facts: &'f HistoryIndex<'a>) -> BTreeMap<&'a str, Vec<&'f Operation<'a>>> {
    let mut by_key = BTreeMap::<_, Vec<_>>::new();
    for operation in &facts.operations {
        if let Invocation::Acquire(LeaseRequest { key, .. }) = operation.asked {
            by_key.entry(key.as_str()).or_default().push(operation);
        }
    }
    by_key
}

/// Groups the leases granted in the log by idempotency key.
fn granted<'a>(facts: &HistoryIndex<'a>) -> BTreeMap<&'a str, Vec<(u64, LeaseId)>> {
    let mut granted = BTreeMap::<_, Vec<_>>::new();
    for logged in &facts.log {
        if let Happening::Granted { lease, write_set, .. } = logged.what
            && let Some(key) = key_of(write_set)
        {
            granted.entry(key).or_default().push((logged.at_us, *lease));
        }
    }
    granted
}

pub(super) fn nothing_lost(facts: &HistoryIndex<'_>) -> Findings {
    let mut findings = Findings::default();
    let by_key = by_key(facts);
    for (key, grants) in granted(facts) {
        let refused = by_key.get(key).is_some_and(|operations| {
            operations.iter().all(|operation| operation.outcome.is_some_and(had_no_effect))
        });
        let (at_us, lease) = grants[0];
        findings.expect(!refused, at_us, || {
            format!("{lease} was granted, but every request with key {key} was rejected")
        });
    }
    for (at_us, what) in &facts.lost {
        findings.add_violation(*at_us, format!("{what} was acknowledged and then lost"));
    }
    leases_are_logged(facts, &mut findings);
    leases_are_retained(facts, &mut findings);
    writes_match_ledger(facts, &mut findings);
    findings
}

fn leases_are_logged(facts: &HistoryIndex<'_>, findings: &mut Findings) {
    let ended: BTreeSet<_> = facts
        .log
        .iter()
        .filter_map(|logged| match logged.what {
            Happening::Ended { lease, .. } | Happening::LeftQueue { lease, .. } => Some(*lease),
            _ => None,
        })
        .collect();
    for operation in &facts.operations {
        let (at, op) = (operation.completed_us, operation.op);
        if facts.is_unobserved(operation.place) {
            continue;
        }
        match (operation.asked, operation.outcome) {
            (_, Some(Outcome::Held { lease, fence, .. })) => {
                let logged = facts.grants.get(lease).map(|grant| grant.fence);
                findings.expect(logged == Some(*fence), at, || {
                    format!("operation {op} returned {lease} with fence {fence}, but the log has {logged:?}")
                });
            }
            (Invocation::Release { lease }, Some(Outcome::Ended { .. })) => {
                findings.expect(ended.contains(lease), at, || {
                    format!("operation {op} reported {lease} as ended, but the log has no such event")
                });
            }
            _ => {}
        }
    }
}

/// Retention period of ended leases, minus a one-minute margin.
const RETENTION_US: u64 = 540 * 1_000_000;

/// Checks that acknowledged leases are in the final state. A lease could be lost after appearing in the watch
/// stream.
fn leases_are_retained(facts: &HistoryIndex<'_>, findings: &mut Findings) {
    if facts.shown.is_empty() {
        return;
    }
    for operation in &facts.operations {
        let recent = operation.invoked_us + RETENTION_US > facts.end_us;
        if let Some(Outcome::Held { lease, fence, .. }) = operation.outcome
            && recent
            && operation.place.is_some_and(|(incarnation, _)| incarnation == facts.last_incarnation())
        {
            let shown = facts.shown.get(lease).copied().flatten();
            findings.expect(shown == Some(*fence), operation.completed_us, || {
                format!(
                    "operation {} returned {lease} with fence {fence}, but the final state has \
                     {shown:?}",
                    operation.op
                )
            });
        }
    }
}

fn writes_match_ledger(facts: &HistoryIndex<'_>, findings: &mut Findings) {
    let written: BTreeSet<_> = facts.ledger.iter().map(|row| row.op).collect();
    for operation in &facts.operations {
        let (Invocation::Write { resource, .. }, Some(outcome)) = (operation.asked, operation.outcome) else {
            continue;
        };
        let (op, there) = (operation.op, written.contains(&operation.op));
        let holds = match outcome {
            Outcome::Version { .. } => there,
            Outcome::Unknown { .. } => true,
            _ => !there,
        };
        findings.expect(holds, operation.completed_us, || {
            format!("write {op} to {resource} had outcome {outcome:?}; present in the ledger: {there}")
        });
    }
}

pub(super) fn one_effect(facts: &HistoryIndex<'_>) -> Findings {
    let mut findings = Findings::default();
    for (key, grants) in granted(facts) {
        findings.expect(grants.len() == 1, grants[0].0, || {
            let leases: Vec<_> = grants.iter().map(|(_, lease)| lease.to_string()).collect();
            format!("one request (key {key}) was granted as {}", leases.join(" and "))
        });
    }
    retries_are_idempotent(facts, &mut findings);
    let mut rows = BTreeMap::<u64, usize>::new();
    for row in &facts.ledger {
        *rows.entry(row.op).or_default() += 1;
    }
    for (op, times) in rows {
        findings.expect(times == 1, facts.end_us, || format!("write {op} is in the ledger {times} times"));
    }
    findings
}

/// Checks that a retry of a granted request returns the same lease or reports that it has ended. It must not
/// be rejected as if it were a new request.
fn retries_are_idempotent(facts: &HistoryIndex<'_>, findings: &mut Findings) {
    for (key, operations) in by_key(facts) {
        let mut given: Option<(&Operation<'_>, LeaseId)> = None;
        for operation in operations {
            let began_after = |first: &Operation<'_>| operation.invoked_us > first.completed_us;
            match (operation.outcome, &given) {
                (Some(Outcome::Held { lease, .. }), None) => given = Some((operation, *lease)),
                (Some(Outcome::Held { lease, .. }), Some((_, first))) => {
                    findings.expect(lease == first, operation.completed_us, || {
                        format!("a retry (key {key}) returned {lease} instead of {first}")
                    });
                }
                (Some(Outcome::Refused { code, .. }), Some((first, lease))) if began_after(first) => {
                    // A restore ends all runs, including their leases and credentials.
                    let over = code.status() == 401 || matches!(code.as_str(), "lease_ended" | "run_ended");
                    findings.expect(over, operation.completed_us, || {
                        format!(
                            "a retry (key {key}) was rejected ({}) after {lease} had been granted",
                            code.as_str()
                        )
                    });
                }
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixture::HistoryBuilder;

    #[test]
    fn detects_acknowledged_grant_missing_from_the_log() {
        let mut story = HistoryBuilder::default();
        story.acquired("k1", 1, 5).granted(1, 5, "key/k1 optimistic");
        assert!(story.run_checker(nothing_lost).is_empty());
        story.acquired("k2", 2, 6);
        assert_eq!(story.run_checker(nothing_lost).len(), 1);
    }

    #[test]
    fn detects_logged_grant_missing_from_the_final_state() {
        let mut story = HistoryBuilder::default();
        story.acquired("k1", 1, 5).granted(1, 5, "key/k1 optimistic").final_lease(1, 5);
        assert!(story.run_checker(nothing_lost).is_empty());
        story.acquired("k2", 2, 6).granted(2, 6, "key/k2 optimistic");
        assert_eq!(story.run_checker(nothing_lost).len(), 1);
    }

    #[test]
    fn unknown_request_may_take_effect_but_rejected_request_must_not() {
        let mut story = HistoryBuilder::default();
        story.lost("k1").granted(1, 5, "key/k1 optimistic");
        assert!(story.run_checker(nothing_lost).is_empty());
        story.refused("k3", "lease_ended").granted(3, 6, "key/k3 optimistic");
        assert!(story.run_checker(nothing_lost).is_empty(), "it was over before anybody heard of it");
        story.refused("k2", "write_set_conflict").granted(2, 7, "key/k2 optimistic");
        assert_eq!(story.run_checker(nothing_lost).len(), 1);
    }

    #[test]
    fn detects_duplicate_effect_and_lost_idempotency_record() {
        let mut story = HistoryBuilder::default();
        story.acquired("k1", 1, 5).acquired("k1", 1, 5).granted(1, 5, "key/k1 optimistic");
        story.refused("k1", "lease_ended");
        assert!(story.run_checker(one_effect).is_empty());
        let mut forgotten = story.clone();
        story.granted(2, 6, "key/k1 optimistic");
        assert_eq!(story.run_checker(one_effect).len(), 1);
        forgotten.refused("k1", "already_held");
        assert_eq!(forgotten.run_checker(one_effect).len(), 1);
    }

    #[test]
    fn detects_missing_or_duplicate_ledger_write() {
        let mut story = HistoryBuilder::default();
        story.granted(1, 5, "a/b exclusive");
        let op = story.wrote(1, "a/b", 0, true);
        assert!(story.run_checker(nothing_lost).is_empty());
        let mut twice = story.clone();
        twice.in_ledger(op, 1, "a/b", 2);
        assert_eq!(twice.run_checker(one_effect).len(), 1);
        story.wrote(1, "a/b", 1, false);
        assert_eq!(story.run_checker(nothing_lost).len(), 1);
    }
}
