//! The leader's search for the deadlocks that are too large to find within one log entry.
use super::proposals::Proposals;
use crate::raft::{background, shared::Shared};
use ringfence_core::command::Request;
use std::{sync::Arc, time::Duration};

/// Pause between searches that find nothing, which limits their share of a core.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub(crate) async fn run(shared: Arc<Shared>, proposals: Proposals) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        while shared.ready_term().is_some() && break_deadlocks(&shared, &proposals).await {}
    }
}

/// Searches a copy of the state if that is needed, and returns whether waiters were rejected.
async fn break_deadlocks(shared: &Shared, proposals: &Proposals) -> bool {
    let Some(state) = shared.replica.read(|state, _| state.needs_deadlock_search().then(|| state.clone()))
    else {
        return false;
    };
    let reports = match background::in_background("deadlocks", move || state.search_for_deadlocks()).await {
        Ok(reports) => reports,
        Err(error) => {
            tracing::warn!(%error, "failed to search for deadlocks; retrying later");
            return false;
        }
    };

    let has_victims = reports.iter().any(|report| !report.victims.is_empty());
    for report in reports {
        if let Err(error) = proposals.propose(Request::Deadlocks(report)).await {
            tracing::debug!(%error, "the proposal of a search for deadlocks failed; retrying later");
            return false;
        }
    }
    has_victims
}
