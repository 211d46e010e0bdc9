//! Checkers for the target's ledger of accepted writes.
use super::{Findings, HistoryIndex, scopes::find_conflict};
use crate::history::Invocation;
use ringfence_protocol::{Fence, LeaseId};
use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
};

/// Checks the fencing guarantee: no write follows one made under a newer conflicting grant, regardless of
/// clock, network or process faults.
pub(super) fn order(facts: &HistoryIndex<'_>) -> Findings {
    let mut findings = Findings::default();
    // The leases of all writes accepted so far, by fence.
    let mut seen = BTreeMap::<Fence, LeaseId>::new();
    for row in &facts.ledger {
        let Some(grant) = facts.grant(row.lease) else {
            findings.add_violation(
                facts.end_us,
                format!("row {} was written under {}, which was never granted", row.row, row.lease),
            );
            continue;
        };
        findings.count_case();
        for (fence, newer) in seen.range((Excluded(row.fence), Unbounded)) {
            let theirs = facts.grant(*newer).map_or(&[][..], |grant| grant.write_set);
            if let Some((mine, theirs)) = find_conflict(grant.write_set, theirs) {
                findings.add_violation(facts.end_us, format!(
                    "row {}: {} was written with fence {} ({}), after {} with fence {fence} had written under {}",
                    row.row, row.resource, row.fence, mine.scope, newer, theirs.scope,
                ));
                break;
            }
        }
        seen.insert(row.fence, row.lease);
    }
    findings
}

pub(super) fn no_lost_update(facts: &HistoryIndex<'_>) -> Findings {
    let mut findings = Findings::default();
    let expected: BTreeMap<_, _> = facts
        .operations
        .iter()
        .filter_map(|operation| match operation.asked {
            Invocation::Write { expected, .. } => Some((operation.op, *expected)),
            _ => None,
        })
        .collect();
    let mut versions = BTreeMap::new();
    for row in &facts.ledger {
        let before = versions.insert(&row.resource, row.version).unwrap_or(0);
        let read = expected.get(&row.op).copied();
        findings.expect(read == Some(before) && row.version == before + 1, facts.end_us, || {
            format!(
                "row {}: write {} had read version {read:?} of {} and replaced {before}",
                row.row, row.op, row.resource
            )
        });
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixture::HistoryBuilder;

    #[test]
    fn detects_stale_write_through_any_scope_of_its_grant() {
        let mut story = HistoryBuilder::default();
        story.granted(1, 5, "a/b exclusive, a/c exclusive").ended(1, "expired", Some(6));
        story.granted(2, 7, "a/c exclusive");
        story.wrote(1, "a/b", 0, true);
        story.wrote(2, "a/c", 0, true);
        assert!(story.run_checker(order).is_empty());
        story.wrote(1, "a/b", 1, true);
        assert_eq!(
            story.run_checker(order).len(),
            1,
            "nothing newer has written a/b, but the grant is stale"
        );
    }

    #[test]
    fn compatible_grants_write_in_any_order() {
        let mut story = HistoryBuilder::default();
        story.granted(1, 5, "a/b optimistic").granted(2, 6, "a/b optimistic");
        story.wrote(2, "a/b", 0, true);
        story.wrote(1, "a/b", 1, true);
        assert!(story.run_checker(order).is_empty());
    }

    #[test]
    fn detects_write_over_an_unread_version() {
        let mut story = HistoryBuilder::default();
        story.granted(1, 5, "a/b optimistic");
        story.wrote(1, "a/b", 0, true);
        story.wrote(1, "a/b", 1, true);
        assert!(story.run_checker(no_lost_update).is_empty());
        story.wrote(1, "a/b", 1, true);
        assert_eq!(story.run_checker(no_lost_update).len(), 1);
    }
}
