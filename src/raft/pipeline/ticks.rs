//! Tick entries, which advance log time in an idle cluster. While deadlines are pending, the leader writes at
//! least twice per second, and sooner if a deadline is near.
use super::proposals::Proposals;
use crate::{
    clock,
    raft::{Unavailable, peer_status, shared::Shared},
};
use futures_util::future::try_join_all;
use ringfence_core::command::{Genesis, Request};
use std::{sync::Arc, time::Duration};

/// Maximum interval between entries while deadlines are pending. Must be below the one second by which an
/// entry can advance log time.
const MAX_TICK_INTERVAL: Duration = Duration::from_millis(500);
/// Minimum interval between ticks, so that nearby deadlines share an entry.
const MIN_TICK_INTERVAL: Duration = Duration::from_millis(20);

/// Proposes ticks while this node is the leader.
pub(crate) async fn run(shared: Arc<Shared>, proposals: Proposals) {
    loop {
        let wait = match next_tick_delay(&shared) {
            Some(Duration::ZERO) => {
                tick(&shared, &proposals).await;
                if is_behind(&shared) { Duration::ZERO } else { MIN_TICK_INTERVAL }
            }
            Some(wait) => wait.max(MIN_TICK_INTERVAL),
            None => MAX_TICK_INTERVAL,
        };
        tokio::select! {
            biased;
            // Both are cancel safe.
            () = tokio::time::sleep(wait) => (),
            () = shared.leadership_changed() => (),
        }
    }
}

/// Whether expired deadlines remain that the last entry could not process.
fn is_behind(shared: &Shared) -> bool {
    shared.replica.read(|state, _| state.next_deadline_ms().is_some_and(|at| at <= state.log_ms()))
}

/// Returns the time until the next tick, or `None` if no tick is needed.
fn next_tick_delay(shared: &Shared) -> Option<Duration> {
    shared.ready_term()?;
    let now = clock::monotonic();
    let log_ms = shared.clock.peek(now)?;
    let since = shared.clock.since_stamp(now)?;
    let (begun, next) =
        shared.replica.read(|state, _| (state.identity().is_some(), state.next_deadline_ms()));
    if !begun {
        return Some(Duration::ZERO);
    }
    let until_deadline = Duration::from_millis(next?.saturating_sub(log_ms));
    Some(MAX_TICK_INTERVAL.saturating_sub(since).min(until_deadline))
}

async fn tick(shared: &Shared, proposals: &Proposals) {
    let begun = shared.replica.read(|state, _| state.identity().is_some());
    let proposed = if begun {
        proposals.propose(Request::Tick).await.map(drop)
    } else {
        propose_genesis(shared, proposals).await
    };
    if let Err(error) = proposed {
        // The deadlines stay pending, so the next tick processes them.
        tracing::debug!(%error, "a tick proposal failed; retrying later");
    }
}

/// Proposes the genesis and the founding feature level together, so that a member that fails right afterwards
/// cannot keep the cluster from serving.
async fn propose_genesis(shared: &Shared, proposals: &Proposals) -> Result<(), Unavailable> {
    let level = peer_status::founding_level(shared).await.map(Request::RaiseLevel);
    let requests = [Request::Genesis(genesis(shared))].into_iter().chain(level);
    try_join_all(requests.map(|request| proposals.propose(request))).await.map(drop)
}

/// Builds the cluster's first command from the cluster ID and incarnation assigned at bootstrap.
fn genesis(shared: &Shared) -> Genesis {
    let identity = shared.local_identity.get().identity.expect("a leader has joined a cluster");
    Genesis { cluster: identity.cluster, incarnation: identity.incarnation, grace_ms: shared.grace_ms }
}
