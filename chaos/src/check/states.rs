//! Checkers that compare state digests and audit journals across nodes.
use super::{Findings, HistoryIndex};
use crate::history::FaultPhase;

/// Checks that digests at the same log position match and that, after recovery, some position has a digest
/// from every node.
pub(super) fn equal(facts: &HistoryIndex<'_>) -> Findings {
    let mut findings = Findings::default();
    let members = facts.header.map_or(0, |header| header.nodes);
    let mut by_all = false;
    for (index, said) in &facts.digests {
        let (first, digest) = said[0];
        by_all |= said.len() as u64 >= members;
        for (node, other) in &said[1..] {
            findings.expect(*other == digest, facts.end_us, || {
                format!("at position {index} node {first} has {digest}, node {node} has {other}")
            });
        }
    }
    if has_healed(facts) && !by_all {
        findings.add_violation(facts.end_us, "no log position has a state digest from every node".to_owned());
    }
    findings
}

fn has_healed(facts: &HistoryIndex<'_>) -> bool {
    facts.faults.last().is_none_or(|fault| fault.phase == FaultPhase::Undone)
}

/// Checks that all nodes have byte-identical audit journals after recovery.
pub(super) fn equal_journals(facts: &HistoryIndex<'_>) -> Findings {
    let mut findings = Findings::default();
    let Some((first, digest)) = facts.journals.first() else { return findings };
    for (node, other) in &facts.journals {
        findings.expect(other == digest || !has_healed(facts), facts.end_us, || {
            format!("the audit journals of node {node} and node {first} differ")
        });
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixture::HistoryBuilder;

    #[test]
    fn detects_divergent_or_missing_state_digests() {
        let mut story = HistoryBuilder::default();
        story.digests(7, &["x", "x", "x"]).digests(9, &["y", "y"]);
        assert!(story.run_checker(equal).is_empty());
        story.digests(11, &["z", "z", "other"]);
        assert_eq!(story.run_checker(equal).len(), 1);
        for (node, digest, broken) in [(1, "x", 0), (2, "x", 0), (3, "other", 1)] {
            story.journal(node, digest);
            assert_eq!(story.run_checker(equal_journals).len(), broken);
        }
        let mut silent = HistoryBuilder::default();
        silent.digests(9, &["y", "y"]);
        assert_eq!(silent.run_checker(equal).len(), 1);
    }
}
