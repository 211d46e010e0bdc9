//! Checks the members that requests with a pool were granted.
use super::{Findings, HistoryIndex};
use crate::history::{Invocation, Outcome};
use ringfence_protocol::Scope;

pub(super) fn right_members(facts: &HistoryIndex<'_>) -> Findings {
    let mut findings = Findings::default();
    for operation in &facts.operations {
        let (Invocation::Acquire(spec), Some(Outcome::Held { lease, .. })) =
            (operation.asked, operation.outcome)
        else {
            continue;
        };
        // Only the log has the members.
        let Some(grant) = facts.grants.get(lease).filter(|_| !spec.pool.is_empty()) else { continue };
        let members = grant.write_set.iter().filter(|entry| !spec.write_set.contains(entry));
        let members = Vec::from_iter(members.map(|entry| &entry.scope));

        let count = spec.pool_count.unwrap_or(1) as usize;
        let is_open =
            |member: &Scope| spec.pool.iter().any(|it| it.scope == *member) && !spec.skipped.contains(member);
        let is_right = members.len() == count && members.iter().copied().all(is_open);
        findings.expect(is_right, operation.completed_us, || {
            format!("{lease} needed {count} members other than {:?}, but got {members:?}", spec.skipped)
        });
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixture::HistoryBuilder;

    #[test]
    fn detects_too_few_too_many_and_skipped_members() {
        for (granted, violations) in [
            ("pool/b exclusive, pool/c exclusive", 0),
            ("pool/b exclusive", 1),
            ("pool/b exclusive, pool/c exclusive, pool/d exclusive", 1),
            ("pool/a exclusive, pool/b exclusive", 1),
        ] {
            let mut story = HistoryBuilder::default();
            let pool = "pool/a exclusive, pool/b exclusive, pool/c exclusive, pool/d exclusive";
            story.granted(1, 1, granted).acquired_two_of(1, pool, "pool/a");
            assert_eq!(story.run_checker(right_members).len(), violations, "{granted}");
        }
    }
}
