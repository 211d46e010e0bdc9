//! What makes time pass while nobody asks for anything: with live deadlines the leader writes at least twice a
//! second, and near the next deadline sooner.
use super::{Unavailable, proposals::Proposals, shared::Shared, survey};
use crate::clock;
use futures_util::future::try_join_all;
use ringfence_core::command::{Genesis, Request};
use std::{sync::Arc, time::Duration};

/// The longest time between two entries while there are deadlines. Less than the second by which one entry can move
/// time at the most.
const LONGEST: Duration = Duration::from_millis(500);
/// The shortest: many deadlines close to each other share an entry.
const SHORTEST: Duration = Duration::from_millis(20);

/// Writes ticks while this node leads.
pub(super) async fn run(shared: Arc<Shared>, proposals: Proposals) {
    loop {
        let wait = match due(&shared) {
            Some(Duration::ZERO) => {
                tick(&shared, &proposals).await;
                if is_behind(&shared) { Duration::ZERO } else { SHORTEST }
            }
            Some(wait) => wait.max(SHORTEST),
            None => LONGEST,
        };
        tokio::select! {
            biased;
            // Both are cancel safe.
            () = tokio::time::sleep(wait) => (),
            () = shared.leadership_changed() => (),
        }
    }
}

/// Whether more was due than one entry could end.
fn is_behind(shared: &Shared) -> bool {
    shared.replica.read(|state, _| state.next_deadline_ms().is_some_and(|at| at <= state.log_ms()))
}

/// How long until the next tick is due; `None` where none is.
fn due(shared: &Shared) -> Option<Duration> {
    shared.settled_now()?;
    let now = clock::monotonic();
    let log_ms = shared.clock.peek(now)?;
    let since = shared.clock.since_stamp(now)?;
    let (begun, next) =
        shared.replica.read(|state, _| (state.identity().is_some(), state.next_deadline_ms()));
    if !begun {
        return Some(Duration::ZERO);
    }
    let until_deadline = Duration::from_millis(next?.saturating_sub(log_ms));
    Some(LONGEST.saturating_sub(since).min(until_deadline))
}

async fn tick(shared: &Shared, proposals: &Proposals) {
    let begun = shared.replica.read(|state, _| state.identity().is_some());
    let proposed =
        if begun { proposals.propose(Request::Tick).await.map(drop) } else { found(shared, proposals).await };
    if let Err(error) = proposed {
        // Nothing was taken off any list: the next tick ends what this one did not.
        tracing::debug!(%error, "a tick was not taken; the next one will be");
    }
}

/// Proposes the genesis and the founding feature level together, so that a member that fails right afterwards
/// cannot hold the cluster at level 0.
async fn found(shared: &Shared, proposals: &Proposals) -> Result<(), Unavailable> {
    let level = survey::founding_level(shared).await.map(Request::RaiseLevel);
    let requests = [Request::Genesis(genesis(shared))].into_iter().chain(level);
    try_join_all(requests.map(|request| proposals.propose(request))).await.map(drop)
}

/// The first command of a cluster's life, from what the nodes were told when they joined.
fn genesis(shared: &Shared) -> Genesis {
    let life = shared.myself.get().life.expect("only a node that has joined a cluster leads one");
    Genesis { cluster: life.cluster, incarnation: life.incarnation, grace_ms: shared.grace_ms }
}
