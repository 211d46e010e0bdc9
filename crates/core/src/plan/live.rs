//! Conflict detection between jobs and held leases. This is the only part of planning that reads the state.
use crate::{
    access::Subject,
    lease::lessor::index::scopes::ScopeIndex,
    outcome::Refusal,
    permission::Permission,
    state::{Now, State},
};
use alloc::{collections::BTreeSet, vec::Vec};
use ringfence_protocol::{Mode, Scope, api::Blocker};

/// Maximum number of blockers listed per job and per query.
const MAX_BLOCKERS: usize = 100;
/// Total number of blockers after which each further job lists only one.
const MANY_BLOCKERS: usize = 10_000;

/// A query for the held leases that conflict with a scope and mode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockerQuery {
    scope: Scope,
    mode: Mode,
}

impl BlockerQuery {
    pub(super) fn new(scope: &Scope, mode: Mode) -> Self {
        Self { scope: scope.clone(), mode }
    }
}

/// The results of the blocker queries run so far for a draft, in query order.
#[derive(Debug, Default)]
pub struct LiveBlockers {
    found: Vec<QueryResult>,
    total: usize,
}

#[derive(Debug, Default)]
struct QueryResult {
    by: Vec<Blocker>,
    more: bool,
}

/// Returns the limit for the next blocker list, given the number already listed.
const fn blocker_limit(listed: usize) -> usize {
    if listed < MANY_BLOCKERS { MAX_BLOCKERS } else { 1 }
}

impl State {
    /// Runs a draft's next queries against the tenant's held leases.
    ///
    /// A lease past its deadline still blocks until a log entry ends it, because a timely renewal may be in
    /// flight.
    ///
    /// # Errors
    /// [`Refusal::Forbidden`].
    pub fn blockers(
        &self,
        subject: &Subject,
        questions: &[BlockerQuery],
        now: Now,
        live: &mut LiveBlockers,
    ) -> Result<(), Refusal> {
        subject.require_permission(Permission::Plan)?;
        let index = self.lessor.index(subject.tenant()?);
        for question in questions {
            let max = blocker_limit(live.total);
            let found = index.map(|index| self.find_blockers(index, question, max, now)).unwrap_or_default();
            live.total += found.by.len();
            live.found.push(found);
        }
        Ok(())
    }

    fn find_blockers(
        &self,
        index: &ScopeIndex,
        question: &BlockerQuery,
        max: usize,
        now: Now,
    ) -> QueryResult {
        let held = index.held().overlapping(&question.scope).flat_map(|(scope, holders)| {
            holders.incompatible(question.mode).map(move |(mode, (_, lease))| (scope, mode, lease))
        });
        let mut blockers = held.filter_map(|(scope, mode, lease)| {
            let record = self.lessor.lease(lease)?;
            let expires_in_ms = record.deadline_ms.saturating_sub(now.log_ms);
            Some(Blocker { lease, run: record.run, scope: scope.clone(), mode, expires_in_ms })
        });
        let by = blockers.by_ref().take(max).collect();
        QueryResult { by, more: blockers.next().is_some() }
    }
}

impl LiveBlockers {
    /// Returns each job's blockers and whether its list is truncated.
    pub(super) fn blocked(&self, asked: &[Vec<usize>]) -> Vec<(Vec<Blocker>, bool)> {
        let mut listed = 0;
        let of = |questions: &Vec<usize>| {
            let (by, more) = self.merge_blockers(questions, blocker_limit(listed));
            listed += by.len();
            (by, more)
        };
        asked.iter().map(of).collect()
    }

    /// Merges the blockers of these queries, deduplicated by lease and scope.
    fn merge_blockers(&self, questions: &[usize], max: usize) -> (Vec<Blocker>, bool) {
        let (mut by, mut seen, mut more) = (Vec::new(), BTreeSet::new(), false);
        for found in questions.iter().filter_map(|at| self.found.get(*at)) {
            more |= found.more;
            for blocker in &found.by {
                if by.len() == max {
                    more |= !seen.contains(&(blocker.lease, &blocker.scope));
                } else if seen.insert((blocker.lease, &blocker.scope)) {
                    by.push(blocker.clone());
                }
            }
        }
        (by, more)
    }
}
