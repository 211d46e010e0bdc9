//! Per-object linearizability checkers.
//!
//! The other checkers trust the order reported by the cluster and the target. These two rely only on calls
//! and responses.
use super::{
    Findings, HistoryIndex, effects::had_no_effect, expiry::guaranteed_deadlines, facts::Operation as Done,
};
use crate::{
    history::{Invocation, LeaseRequest, Outcome},
    linear::{
        ByKey, Operation, Verdict, check,
        model::{
            Model, Owner, OwnerCall, OwnerResponse, Ownership, Versioned, VersionedCall, VersionedResponse,
            VersionedState,
        },
    },
};
use ringfence_protocol::{ErrorCode, LeaseId, problem::EndReason};
use std::{collections::BTreeMap, fmt::Display, time::Duration};

/// Time limit for each search on one object.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of times an undecided history is halved. If it is still undecided, it counts as unchecked.
const MAX_HALVINGS: u32 = 5;

/// Checks a history, truncating it to a prefix if the search is undecided. Each lost response doubles the
/// search space.
fn decide<M: Model>(model: &M, history: &mut Vec<Operation<M::Call, M::Response>>) -> Verdict {
    history.sort_by_key(|operation| operation.called_at);
    let mut verdict = check(model, history, SEARCH_TIMEOUT);
    for _ in 0..MAX_HALVINGS {
        if verdict != Verdict::Undecided {
            break;
        }
        history.truncate(history.len() / 2);
        let until = history.last().map_or(0, |last| last.called_at);
        // Treat responses after the cutoff as unknown, so that the prefix is linearizable whenever the full
        // history is.
        for operation in history.iter_mut() {
            operation.completion = operation.completion.take().filter(|completion| completion.at <= until);
        }
        verdict = check(model, history, SEARCH_TIMEOUT);
    }
    verdict
}

fn check_histories<K: Display, M: Model>(model: &M, histories: ByKey<K, M::Call, M::Response>) -> Findings {
    let mut findings = Findings::default();
    for (key, mut history) in histories {
        match decide(model, &mut history) {
            Verdict::Linearizable => findings.looked_at += history.len(),
            Verdict::Violated(violation) => {
                findings.looked_at += history.len();
                let at = history.get(violation.unexplained);
                let at = at.and_then(|at| at.completion.as_ref()).map_or(0, |completion| completion.at);
                findings.add_violation(
                    at,
                    format!(
                        "the history of {key} is not linearizable: the longest valid order covers {} \
                     of {} operations",
                        violation.explained,
                        history.len()
                    ),
                );
            }
            Verdict::Undecided => {}
        }
    }
    findings
}

/// Checks that reads and versioned writes at the target are linearizable.
pub(super) fn register(facts: &HistoryIndex<'_>) -> Findings {
    let mut histories = ByKey::new();
    for done in &facts.operations {
        let (Invocation::Read { resource } | Invocation::Write { resource, .. }) = done.asked else {
            continue;
        };
        if let Some(operation) = versioned(done) {
            histories.entry(resource).or_insert_with(Vec::new).push(operation);
        }
    }
    check_histories(&Versioned::<u64>::default(), histories)
}

/// Converts an operation for the versioned register model. Returns `None` if it had no effect and observed
/// nothing.
fn versioned(done: &Done<'_>) -> Option<Operation<VersionedCall<u64>, VersionedResponse<u64>>> {
    let call = match done.asked {
        Invocation::Write { expected, .. } => VersionedCall::Write { expected: *expected, value: done.op },
        _ => VersionedCall::Read,
    };
    let response = match (&call, done.outcome) {
        (VersionedCall::Read, Some(Outcome::Version { version, by })) => {
            let value = (*version > 0).then_some(*by);
            VersionedResponse::Read(VersionedState { version: *version, value })
        }
        (VersionedCall::Write { .. }, Some(Outcome::Version { version, .. })) => {
            VersionedResponse::Written(*version)
        }
        (VersionedCall::Write { .. }, Some(Outcome::Refused { code: ErrorCode::StaleVersion, .. })) => {
            VersionedResponse::Stale(None)
        }
        (VersionedCall::Write { .. }, None | Some(Outcome::Unknown { .. })) => {
            return Some(Operation::unknown(call, done.invoked_us));
        }
        _ => return None,
    };
    Some(Operation::completed(call, done.invoked_us, response, done.completed_us))
}

type OwnerHistory = Vec<Operation<OwnerCall<String>, OwnerResponse<String>>>;

/// Checks that grants, lease ends and owner reads of exclusive resources are linearizable.
pub(super) fn owner(facts: &HistoryIndex<'_>) -> Findings {
    let mut histories = ByKey::new();
    for resource in ["mutex/a", "mutex/b"] {
        let history = owners(facts, resource);
        if !history.is_empty() {
            histories.insert(resource, history);
        }
    }
    check_histories(&Owner::<String>::default(), histories)
}

fn owners(facts: &HistoryIndex<'_>, resource: &str) -> OwnerHistory {
    let requests = requests(facts, resource);
    let mut history = OwnerHistory::new();
    for request in requests.values() {
        request.append_to(facts, &mut history);
    }
    for done in &facts.operations {
        if let (Invocation::Owner { resource: asked }, Some(Outcome::Owners { holders })) =
            (done.asked, done.outcome)
            && asked.as_str() == resource
        {
            let seen = holders.first().and_then(|holding| {
                let run = facts.grant(holding.lease)?.run.to_string();
                Some(Ownership { run, fence: holding.fence?.get() })
            });
            let response = OwnerResponse::Held(seen);
            history.push(Operation::completed(OwnerCall::Read, done.invoked_us, response, done.completed_us));
        }
    }
    history
}

/// All acquire requests with the same idempotency key.
struct Request {
    number: u64,
    run: String,
    called_at: u64,
    /// The lease, its fence and the time of the response.
    granted: Option<(LeaseId, u64, u64)>,
    /// Earliest time at which the lease may expire.
    until: u64,
}

fn requests<'a>(facts: &HistoryIndex<'a>, resource: &str) -> BTreeMap<&'a str, Request> {
    let promised = guaranteed_deadlines(facts);
    let mut requests = BTreeMap::new();
    for done in &facts.operations {
        let Invocation::Acquire(LeaseRequest { key, run, write_set, ttl_ms, .. }) = done.asked else {
            continue;
        };
        if !write_set.iter().any(|entry| entry.scope.as_str() == resource) {
            continue;
        }
        if done.outcome.is_some_and(had_no_effect) {
            continue;
        }
        let until = done.invoked_us + ttl_ms * 999;
        let request = requests.entry(key.as_str()).or_insert(Request {
            number: done.op,
            run: run.to_string(),
            called_at: done.invoked_us,
            granted: None,
            until,
        });
        if let Some(Outcome::Held { lease, fence, .. }) = done.outcome {
            let until = promised.get(lease).map_or(until, |(until, _)| *until);
            (request.granted, request.until) = (Some((*lease, fence.get(), done.completed_us)), until);
        }
    }
    requests
}

impl Request {
    /// Appends the acquisition and every possible end of the lease to `history`.
    fn append_to(&self, facts: &HistoryIndex<'_>, history: &mut OwnerHistory) {
        let request = self.number;
        let acquire = OwnerCall::Acquire { request, run: self.run.clone() };
        let Some((lease, fence, at)) = self.granted else {
            history.push(Operation::unknown(acquire, self.called_at));
            history.push(Operation::unknown(OwnerCall::End { request }, self.called_at));
            return;
        };
        history.push(Operation::completed(acquire, self.called_at, OwnerResponse::Granted(fence), at));
        let end = OwnerCall::End { request };
        let releases = facts.operations.iter().filter(
            |done| matches!(done.asked, Invocation::Release { lease: released } if *released == lease),
        );
        for release in releases {
            match release.outcome {
                Some(Outcome::Ended { reason: Some(EndReason::Released) }) => {
                    let ended = OwnerResponse::Ended;
                    history.push(Operation::completed(end, release.invoked_us, ended, release.completed_us));
                    return;
                }
                Some(Outcome::Refused { .. } | Outcome::Failed { .. }) => {}
                _ => history.push(Operation::unknown(end.clone(), release.invoked_us)),
            }
        }
        // A restore ends leases before their deadline.
        let restored = facts.restores().find(|restored| *restored > self.called_at);
        history.push(Operation::unknown(end, restored.map_or(self.until, |at| at.min(self.until))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixture::HistoryBuilder;

    #[test]
    fn detects_two_writes_to_one_version_without_the_ledger() {
        let mut story = HistoryBuilder::default();
        story.granted(1, 5, "a/b optimistic");
        story.wrote(1, "a/b", 0, false);
        story.wrote(1, "a/b", 1, false);
        assert!(story.run_checker(register).is_empty());
        story.wrote(1, "a/b", 1, false);
        assert_eq!(story.run_checker(register).len(), 1);
    }

    #[test]
    fn detects_stale_owner_without_the_log() {
        let mut story = HistoryBuilder::default();
        story.granted(1, 5, "mutex/a exclusive").acquired_for("k1", 1, 5, "mutex/a exclusive");
        story.owners("mutex/a", &[1]).released(1).owners("mutex/a", &[]);
        assert!(story.run_checker(owner).is_empty());
        story.owners("mutex/a", &[1]);
        assert_eq!(story.run_checker(owner).len(), 1);
    }

    #[test]
    fn lease_may_expire_only_after_its_deadline() {
        let mut story = HistoryBuilder::default();
        story.granted(1, 5, "mutex/a exclusive").acquired_for("k1", 1, 5, "mutex/a exclusive");
        let mut early = story.clone();
        story.after(1000).owners("mutex/a", &[]);
        assert!(story.run_checker(owner).is_empty());
        early.after(500).owners("mutex/a", &[]);
        assert_eq!(early.run_checker(owner).len(), 1);
    }
}
