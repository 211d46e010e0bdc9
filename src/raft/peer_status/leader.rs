//! Leader maintenance: proposes feature level increases, retention changes and periodic state comparisons.
use super::{others, verdict};
use crate::{
    clock,
    raft::{pipeline::proposals::Proposals, shared::Shared},
    upgrade,
};
use ringfence_core::command::Request;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Runs the maintenance loop until the node stops. A zero `compare_every` disables state comparisons.
pub(crate) async fn run(shared: Arc<Shared>, proposals: Proposals, compare_every: Duration) {
    let mut compared: Option<Instant> = None;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if shared.ready_term().is_none() {
            // Only the leader schedules comparisons, and a new leader first waits a full interval.
            compared = None;
            continue;
        }
        let (has, kept) = shared.replica.read(|state, _| (state.level(), state.retention()));
        let (members, present) =
            (others(&shared).into_keys().collect::<Vec<_>>(), shared.peer_status.fresh_reports());
        let known = verdict::level(shared.peer_status.max_level, &members, &present);
        if let Some(known) = known.filter(|known| *known > has) {
            tracing::info!(from = has, to = known, "raising the feature level");
            propose(&proposals, Request::RaiseLevel(known)).await;
        }
        if !upgrade::is_served(has) {
            continue;
        }
        let wanted = verdict::retention(kept, shared.peer_status.retention, &members, &present);
        if wanted != kept {
            tracing::info!(
                from_days = kept.days(),
                to_days = wanted.days(),
                "changing the operation retention period"
            );
            propose(&proposals, Request::Retain(wanted)).await;
        }
        let since = compared.get_or_insert_with(clock::monotonic);
        if !compare_every.is_zero() && clock::since(*since) >= compare_every {
            *since = clock::monotonic();
            propose(&proposals, Request::Compare).await;
        }
    }
}

async fn propose(proposals: &Proposals, request: Request) {
    if let Err(error) = proposals.propose(request).await {
        tracing::debug!(%error, "a maintenance proposal failed; retrying later");
    }
}
