//! Pure decision functions over peer status reports, without clock or network access.
use super::{Digest, PeerStatus};
use ringfence_core::Retention;
use std::collections::BTreeMap;

/// The result of comparing the members' state digests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// This node is not known to have diverged.
    Fine,
    /// A majority agrees on a state that differs from this node's.
    Outvoted { index: u64, digest: Digest, majority: Digest },
    /// The states differ, and none has a majority.
    Split { index: u64, digest: Digest },
}

/// Compares this node's digests with those reported in `present`. `voters` includes this node if it is a
/// voter.
pub(super) fn compare_states(
    me: u64,
    mine: &[(u64, Digest)],
    voters: &[u64],
    present: &BTreeMap<u64, PeerStatus>,
) -> Verdict {
    let verdicts = mine.iter().map(|(index, digest)| compare_at_index(me, *index, *digest, voters, present));
    verdicts.into_iter().find(|verdict| *verdict != Verdict::Fine).unwrap_or(Verdict::Fine)
}

fn compare_at_index(
    me: u64,
    index: u64,
    digest: Digest,
    voters: &[u64],
    present: &BTreeMap<u64, PeerStatus>,
) -> Verdict {
    let mut votes: BTreeMap<Digest, usize> = BTreeMap::new();
    let mut silent = 0;
    for voter in voters {
        let reported = if *voter == me {
            Some(digest)
        } else {
            present.get(voter).and_then(|said| digest_at(said, index))
        };
        match reported {
            Some(reported) => *votes.entry(reported).or_default() += 1,
            // Wait for a reachable voter that has not reported this index yet, but not for an unreachable
            // one.
            None => silent += usize::from(*voter == me || present.contains_key(voter)),
        }
    }
    let majority = votes.iter().find(|(_, count)| **count > voters.len() / 2).map(|(digest, _)| *digest);
    match majority {
        Some(majority) if majority != digest => Verdict::Outvoted { index, digest, majority },
        Some(_) => Verdict::Fine,
        None if silent == 0 && votes.len() > 1 => Verdict::Split { index, digest },
        None => Verdict::Fine,
    }
}

fn digest_at(said: &PeerStatus, index: u64) -> Option<Digest> {
    said.digests.iter().find(|(at, _)| *at == index).map(|(_, digest)| *digest)
}

/// Returns the index of the signing key in `own`, or `None` if no key is common to all reporting voters.
///
/// Once all voters have reported, selects the first common key. Until then, selects the last, which is the
/// oldest because new keys are listed first.
pub(super) fn signing_key(
    own: &[String],
    others: &[u64],
    known: &BTreeMap<u64, PeerStatus>,
) -> Option<usize> {
    let reported: Vec<_> = others.iter().filter_map(|voter| known.get(voter)).collect();
    let all_publish = |kid: &String| reported.iter().all(|said| said.kids.contains(kid));
    if reported.len() == others.len() {
        own.iter().position(all_publish)
    } else {
        own.iter().rposition(all_publish)
    }
}

/// Returns the highest feature level that all members support, or `None` until all have reported.
pub(super) fn level(own: u32, others: &[u64], present: &BTreeMap<u64, PeerStatus>) -> Option<u32> {
    others.iter().try_fold(own, |min, member| Some(min.min(present.get(member)?.level)))
}

/// Returns the longest operation retention period configured on any member.
///
/// The period is shortened only after all members have reported. Otherwise a differently configured leader
/// could evict operations that the others must retain.
pub(super) fn retention(
    has: Retention,
    own: Retention,
    others: &[u64],
    present: &BTreeMap<u64, PeerStatus>,
) -> Retention {
    let reported = others.iter().map(|member| present.get(member).map_or(has, |said| said.retention));
    reported.fold(own, Retention::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Digest = Digest([1; 32]);
    const B: Digest = Digest([2; 32]);
    const C: Digest = Digest([3; 32]);

    fn says(digests: &[(u64, Digest)], kids: &[&str], level: u32) -> PeerStatus {
        let kids = kids.iter().map(|kid| (*kid).to_owned()).collect();
        let retention = Retention::default();
        PeerStatus {
            build: String::new(),
            level,
            kids,
            retention,
            has_journals: true,
            digests: digests.to_vec(),
        }
    }

    fn reported(all: &[(u64, &[(u64, Digest)])]) -> BTreeMap<u64, PeerStatus> {
        all.iter().map(|(node, digests)| (*node, says(digests, &[], 0))).collect()
    }

    #[test]
    fn only_the_node_that_differs_from_the_majority_stops() {
        let others = reported(&[(2, &[(9, B)]), (3, &[(9, B)])]);
        let outvoted = Verdict::Outvoted { index: 9, digest: A, majority: B };
        assert_eq!(compare_states(1, &[(9, A)], &[1, 2, 3], &others), outvoted);
        let others = reported(&[(2, &[(9, A)]), (3, &[(9, B)])]);
        assert_eq!(compare_states(1, &[(9, A)], &[1, 2, 3], &others), Verdict::Fine);
        // A learner compares itself with the voters.
        let others = reported(&[(1, &[(9, B)]), (2, &[(9, B)]), (3, &[(9, B)])]);
        assert_eq!(compare_states(4, &[(9, A)], &[1, 2, 3], &others), outvoted);
    }

    #[test]
    fn without_a_majority_all_stop_once_reachable_voters_have_reported() {
        let split = Verdict::Split { index: 9, digest: A };
        let others = reported(&[(2, &[(9, B)]), (3, &[(9, C)])]);
        assert_eq!(compare_states(1, &[(9, A)], &[1, 2, 3], &others), split);
        // The third node is reachable, and its pending digest may form a majority.
        let others = reported(&[(2, &[(9, B)]), (3, &[(8, A)])]);
        assert_eq!(compare_states(1, &[(9, A)], &[1, 2, 3], &others), Verdict::Fine);
        // The third node is unreachable, so neither state can be confirmed.
        let others = reported(&[(2, &[(9, B)])]);
        assert_eq!(compare_states(1, &[(9, A)], &[1, 2, 3], &others), split);
        assert_eq!(compare_states(1, &[(9, A)], &[1], &BTreeMap::new()), Verdict::Fine);
    }

    #[test]
    fn digests_at_different_indexes_are_not_compared() {
        let others = reported(&[(2, &[(7, B), (8, A)]), (3, &[(10, C)])]);
        assert_eq!(compare_states(1, &[(8, A), (9, B)], &[1, 2, 3], &others), Verdict::Fine);
        assert_eq!(compare_states(1, &[], &[1, 2, 3], &others), Verdict::Fine);
        // A mismatch at an earlier index counts too.
        let others = reported(&[(2, &[(8, B)]), (3, &[(8, B)])]);
        assert!(matches!(
            compare_states(1, &[(8, A), (9, A)], &[1, 2, 3], &others),
            Verdict::Outvoted { index: 8, .. }
        ));
    }

    #[test]
    fn new_key_is_used_once_all_voters_publish_it() {
        let own = ["new".to_owned(), "old".to_owned()];
        let mut known = BTreeMap::from([(2, says(&[], &["new", "old"], 0)), (3, says(&[], &["old"], 0))]);
        assert_eq!(signing_key(&own, &[2, 3], &known), Some(1));
        known.insert(3, says(&[], &["new", "old"], 0));
        assert_eq!(signing_key(&own, &[2, 3], &known), Some(0));
        // A voter that has never reported may have only the old key.
        known.remove(&3);
        assert_eq!(signing_key(&own, &[2, 3], &known), Some(1));
        assert_eq!(signing_key(&own, &[], &BTreeMap::new()), Some(0));
        known.insert(3, says(&[], &["other"], 0));
        assert_eq!(signing_key(&own, &[2, 3], &known), None);
    }

    #[test]
    fn feature_level_is_the_minimum_once_all_members_have_reported() {
        let present = BTreeMap::from([(2, says(&[], &[], 3)), (3, says(&[], &[], 1))]);
        assert_eq!(level(2, &[2, 3], &present), Some(1));
        assert_eq!(level(2, &[2], &present), Some(2));
        assert_eq!(level(2, &[2, 3, 4], &present), None);
        assert_eq!(level(2, &[], &present), Some(2));
    }

    #[test]
    fn longest_retention_applies_and_shrinks_only_once_all_have_reported() {
        let days = |days| Retention::from_days(days).unwrap();
        let wants = |wanted| PeerStatus { retention: days(wanted), ..says(&[], &[], 0) };
        let mut present = BTreeMap::from([(2, wants(3)), (3, wants(30))]);
        assert_eq!(retention(days(7), days(1), &[2, 3], &present), days(30));
        present.insert(3, wants(2));
        assert_eq!(retention(days(7), days(1), &[2, 3], &present), days(3));
        // The third node has not reported and may require longer retention.
        present.remove(&3);
        assert_eq!(retention(days(7), days(1), &[2, 3], &present), days(7));
        assert_eq!(retention(days(7), days(9), &[2, 3], &present), days(9));
    }
}
