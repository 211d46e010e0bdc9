//! The oracle for git: a push loses an update if it drops a commit that its agent's clone lacks.
use super::{Fault, Limit, Verdict};
use crate::scenarios::interleavings::{
    clients::{Exchange, Outcome},
    fakes::git::Repository,
};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(crate) struct Oracle {
    pushed_by_runs: BTreeSet<String>,
    at_first_request: BTreeMap<usize, Repository>,
}

impl Oracle {
    pub(crate) fn check(
        &mut self,
        exchange: &Exchange<'_, Repository>,
        clone: &Repository,
    ) -> Option<Verdict> {
        let Exchange { run, before, after, outcome, .. } = exchange;
        let first = self.at_first_request.entry(*run).or_insert_with(|| before.clone());
        let branch = before.tips.iter().zip(&after.tips).position(|(old, new)| old != new)?;
        let (old, new) = (&before.tips[branch], &after.tips[branch]);
        let drops_untracked = !after.history(&[old], &[new, &clone.tips[branch]]).is_empty();
        let mut unseen = after.history(&[old], &[new]);
        unseen.retain(|id| !clone.commits.contains_key(id));
        let is_early =
            unseen.iter().all(|id| first.commits.contains_key(id) && !self.pushed_by_runs.contains(id));
        if *outcome == Outcome::Landed {
            self.pushed_by_runs
                .extend(after.commits.keys().filter(|id| !before.commits.contains_key(*id)).cloned());
        }
        Some(match outcome {
            Outcome::Landed if unseen.is_empty() => Verdict::SafeWrite,
            Outcome::Landed if is_early => Verdict::ExcusedLoss(Limit::BeforeFirstRequest),
            Outcome::Landed => Verdict::Fault(Fault::LostUpdate),
            Outcome::Rejected if unseen.is_empty() && drops_untracked => {
                Verdict::ExcusedRejection(Limit::SeenOnOtherBranch)
            }
            Outcome::Rejected if unseen.is_empty() => Verdict::Fault(Fault::NeedlessRejection),
            Outcome::Rejected => Verdict::LossPrevented,
            Outcome::Replayed => Verdict::Fault(Fault::DroppedWrite),
            Outcome::Refused | Outcome::Forwarded | Outcome::Unexpected => return None,
        })
    }
}
