//! Checkers for invariants of the cluster's log.
use super::{Findings, HistoryIndex, scopes::find_conflict};
use ringfence_protocol::{
    Fence, LeaseId,
    api::{Happening, WriteSetEntry},
    problem::EndReason,
};

/// Checks that fences strictly increase, including across restores.
pub(super) fn fences_grow(facts: &HistoryIndex<'_>) -> Findings {
    let mut findings = Findings::default();
    let mut greatest: Option<(Fence, String)> = None;
    for logged in &facts.log {
        let taken = match logged.what {
            Happening::Granted { lease, fence, .. } => Some((*fence, format!("the grant of {lease}"))),
            Happening::Ended { lease, end_fence: Some(fence), .. } => {
                Some((*fence, format!("the end of {lease}")))
            }
            _ => None,
        };
        let Some((fence, what)) = taken else { continue };
        let before = greatest.as_ref();
        findings.expect(before.is_none_or(|(before, _)| fence > *before), logged.at_us, || {
            let (before, whose) = before.cloned().unwrap_or((fence, String::new()));
            format!("{what} has fence {fence}, but follows {whose} with fence {before}")
        });
        greatest = Some((fence, what)).max(greatest);
    }
    findings
}

/// A held or queued lease and its write set.
type Claim<'a> = (LeaseId, &'a [WriteSetEntry]);

fn conflicting_lease<'a, 'b>(
    claims: &'b [Claim<'a>],
    write_set: &'b [WriteSetEntry],
) -> Option<(LeaseId, String)> {
    claims.iter().find_map(|(lease, theirs)| {
        let (mine, theirs) = find_conflict(write_set, theirs)?;
        let shown =
            format!("{} ({:?}) conflicts with {} ({:?})", mine.scope, mine.mode, theirs.scope, theirs.mode);
        Some((*lease, shown))
    })
}

pub(super) fn no_overlap(facts: &HistoryIndex<'_>) -> Findings {
    let mut findings = Findings::default();
    let mut held: Vec<Claim<'_>> = Vec::new();
    let mut incarnation = 0;
    for logged in &facts.log {
        if logged.place.0 != incarnation {
            // A restore ends all leases of the previous incarnation without emitting events.
            (incarnation, held) = (logged.place.0, Vec::new());
        }
        match logged.what {
            Happening::Granted { lease, write_set, .. } => {
                findings.count_case();
                if let Some((other, shown)) = conflicting_lease(&held, write_set) {
                    findings.add_violation(
                        logged.at_us,
                        format!("{lease} was granted while {other} was held: {shown}"),
                    );
                }
                held.push((*lease, write_set));
            }
            Happening::Ended { lease, .. } => held.retain(|(other, _)| other != lease),
            _ => {}
        }
    }
    findings
}

pub(super) fn no_overtaking(facts: &HistoryIndex<'_>) -> Findings {
    let mut findings = Findings::default();
    // Waiters in arrival order.
    let mut waiting: Vec<Claim<'_>> = Vec::new();
    let mut incarnation = 0;
    for logged in &facts.log {
        if logged.place.0 != incarnation {
            (incarnation, waiting) = (logged.place.0, Vec::new());
        }
        match logged.what {
            Happening::Queued { lease, write_set, .. } => waiting.push((*lease, write_set)),
            Happening::LeftQueue { lease, .. } => waiting.retain(|(other, _)| other != lease),
            Happening::Granted { lease, write_set, .. } => {
                let own = waiting.iter().position(|(other, _)| other == lease);
                let ahead = &waiting[..own.unwrap_or(waiting.len())];
                if own.is_some() || !ahead.is_empty() {
                    findings.count_case();
                }
                if let Some((other, shown)) = conflicting_lease(ahead, write_set) {
                    findings.add_violation(
                        logged.at_us,
                        format!("{lease} was granted before {other}, which had waited longer: {shown}"),
                    );
                }
                waiting.retain(|(other, _)| other != lease);
            }
            _ => {}
        }
    }
    findings
}

/// Returns whether the lease ended by expiry.
pub(super) const fn is_expiry(reason: EndReason) -> bool {
    matches!(reason, EndReason::Expired)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixture::HistoryBuilder;

    #[test]
    fn detects_fence_regression_including_across_a_restore() {
        let mut story = HistoryBuilder::default();
        story.granted(1, 10, "a/b exclusive").ended(1, "expired", Some(11)).granted(2, 12, "a/b exclusive");
        assert!(story.run_checker(fences_grow).is_empty());
        story.next_incarnation().granted(3, 12, "a/b exclusive");
        assert_eq!(story.run_checker(fences_grow).len(), 1);
        let mut story = HistoryBuilder::default();
        story.granted(1, 10, "a/b exclusive").ended(1, "expired", Some(10));
        assert_eq!(story.run_checker(fences_grow).len(), 1, "an end takes a fence of its own");
    }

    #[test]
    fn detects_conflicting_leases_and_accepts_compatible_ones() {
        let mut story = HistoryBuilder::default();
        story.granted(1, 1, "a/b/** shared").granted(2, 2, "a/b/c shared").granted(3, 3, "a/x optimistic");
        story.ended(1, "released", None).ended(2, "released", None).granted(4, 4, "a/b exclusive");
        assert!(story.run_checker(no_overlap).is_empty());
        story.granted(5, 5, "a/b/** optimistic");
        assert_eq!(story.run_checker(no_overlap).len(), 1);
        story.next_incarnation().granted(6, 6, "a/b exclusive");
        assert_eq!(story.run_checker(no_overlap).len(), 1, "a restore ends what was held");
    }

    #[test]
    fn detects_any_overtaking_of_a_waiter() {
        let mut story = HistoryBuilder::default();
        story.granted(1, 1, "a/b exclusive").queued(2, "a/b exclusive").queued(3, "a/b exclusive");
        story.queued(4, "a/c exclusive").granted(4, 2, "a/c exclusive").ended(1, "released", None);
        story.granted(2, 3, "a/b exclusive");
        assert!(story.run_checker(no_overtaking).is_empty());
        let mut other = story.clone();
        story.ended(2, "released", None).granted(5, 4, "a/b exclusive");
        assert_eq!(story.run_checker(no_overtaking).len(), 1, "by one that never waited");
        other.queued(6, "a/b exclusive").ended(2, "released", None).granted(6, 4, "a/b exclusive");
        assert_eq!(other.run_checker(no_overtaking).len(), 1, "by a later one");
    }
}
