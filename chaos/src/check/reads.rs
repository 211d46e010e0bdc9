//! Checkers for reads from individual nodes. Each response carries its revision, so its content and freshness
//! can be verified against the log.
use super::{
    Findings, HistoryIndex,
    expiry::guaranteed_deadlines,
    facts::{LogPosition, Operation},
    scopes::overlaps,
};
use crate::history::{Invocation, Outcome};
use ringfence_protocol::{
    LeaseId, ResourceId,
    api::{Happening, WriteSetEntry},
};
use std::collections::BTreeMap;

/// Returns the successful owner reads and plans, each with its resource, log position and holders.
fn read_responses<'f, 'a>(
    facts: &'f HistoryIndex<'a>,
) -> impl Iterator<Item = (&'f Operation<'a>, &'a ResourceId, LogPosition, Vec<LeaseId>)> {
    facts.operations.iter().filter_map(|operation| {
        let (Invocation::Owner { resource } | Invocation::Plan { resource }) = operation.asked else {
            return None;
        };
        let Some(Outcome::Owners { holders }) = operation.outcome else { return None };
        let holders = holders.iter().map(|holding| holding.lease).collect();
        Some((operation, resource, operation.place?, holders))
    })
}

/// Checks that no read is older than a response received before the read started.
pub(super) fn fresh(facts: &HistoryIndex<'_>) -> Findings {
    let mut findings = Findings::default();
    let mut acknowledged: Vec<_> = facts
        .operations
        .iter()
        .filter_map(|operation| Some((operation.completed_us, operation.place?, operation.op)))
        .collect();
    acknowledged.sort_unstable();
    // For each completion time, the highest position acknowledged so far and the operation that returned it.
    let mut newest: Vec<(u64, LogPosition, u64)> = Vec::with_capacity(acknowledged.len());
    for (at, place, op) in acknowledged {
        let before = newest.last().map(|(_, place, op)| (*place, *op));
        let (place, op) = before.filter(|before| before.0 >= place).unwrap_or((place, op));
        newest.push((at, place, op));
    }
    for (operation, resource, place, _) in read_responses(facts) {
        let known = newest.partition_point(|(at, ..)| *at < operation.invoked_us);
        let Some((_, newest, by)) = known.checked_sub(1).map(|at| newest[at]) else { continue };
        findings.expect(place >= newest, operation.completed_us, || {
            let node = operation.node.unwrap_or_default();
            format!(
                "node {node} served operation {} on {resource} from position {}, after operation \
                 {by} had returned position {}",
                operation.op, place.1, newest.1
            )
        });
    }
    findings
}

/// Checks that each read returns exactly the leases covering its resource at the response's log position.
pub(super) fn match_log(facts: &HistoryIndex<'_>) -> Findings {
    let mut findings = Findings::default();
    let mut responses: Vec<_> = read_responses(facts).collect();
    responses.sort_by_key(|(_, _, place, _)| *place);
    let promised = guaranteed_deadlines(facts);
    let mut log = facts.log.iter().peekable();
    let mut held = BTreeMap::<LeaseId, &[WriteSetEntry]>::new();
    let mut incarnation = 0;
    for (operation, resource, place, said) in responses {
        while let Some(logged) = log.next_if(|logged| logged.place <= place) {
            if logged.place.0 != incarnation {
                (incarnation, held) = (logged.place.0, BTreeMap::new());
            }
            match logged.what {
                Happening::Granted { lease, write_set, .. } => drop(held.insert(*lease, write_set)),
                Happening::Ended { lease, .. } => drop(held.remove(lease)),
                _ => {}
            }
        }
        if place.0 != incarnation {
            (incarnation, held) = (place.0, BTreeMap::new());
        }
        let covers =
            |set: &[WriteSetEntry]| set.iter().any(|entry| overlaps(entry.scope.as_str(), resource.as_str()));
        // A plan omits a lease that is past its deadline, even if the expiry is not yet in the log.
        let due = |lease: &LeaseId| {
            matches!(operation.asked, Invocation::Plan { .. })
                && !said.contains(lease)
                && promised.get(lease).is_none_or(|(until, _)| *until <= operation.completed_us)
        };
        let holders: Vec<_> =
            held.iter().filter(|(lease, set)| covers(set) && !due(lease)).map(|(lease, _)| *lease).collect();
        findings.expect(said == holders, operation.completed_us, || {
            let names =
                |leases: &[LeaseId]| leases.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            format!(
                "operation {} at position {} reported {resource} as held by [{}], but the log has [{}]",
                operation.op,
                place.1,
                names(&said),
                names(&holders)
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
    fn detects_stale_read() {
        let mut story = HistoryBuilder::default();
        story.granted(1, 5, "a/b exclusive").owners("a/b", &[1]);
        assert!(story.run_checker(fresh).is_empty());
        story.granted(2, 6, "a/c exclusive").owners("a/b", &[1]).owners_at(1, "a/b", &[1]);
        assert_eq!(story.run_checker(fresh).len(), 1);
        assert!(story.run_checker(match_log).is_empty(), "what it says was true once");
    }

    #[test]
    fn detects_incorrect_owner() {
        let mut story = HistoryBuilder::default();
        story
            .granted(1, 5, "a/** exclusive")
            .owners("a/b", &[1])
            .ended(1, "released", None)
            .owners("a/b", &[]);
        assert!(story.run_checker(match_log).is_empty());
        story.owners("a/b", &[1]);
        assert_eq!(story.run_checker(match_log).len(), 1);
    }
}
