//! What the leader proposes because of what the members told, or because it is time to compare.
use super::{judge, others};
use crate::{
    clock,
    raft::{proposals::Proposals, shared::Shared},
};
use ringfence_core::{command::Request, level};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

const LOOK: Duration = Duration::from_millis(250);

/// Looks, as long as the node runs, for something to propose. `compare_every` is zero where states are not compared.
pub(in crate::raft) async fn run(shared: Arc<Shared>, proposals: Proposals, compare_every: Duration) {
    let mut compared: Option<Instant> = None;
    loop {
        tokio::time::sleep(LOOK).await;
        if shared.settled_now().is_none() {
            // Another one compares; whoever leads next begins with a whole wait.
            compared = None;
            continue;
        }
        let (has, kept) = shared.replica.read(|state, _| (state.level(), state.retention()));
        let (members, present) = (others(&shared).into_keys().collect::<Vec<_>>(), shared.survey.present());
        let known = judge::level(shared.survey.max_level, &members, &present);
        if let Some(known) = known.filter(|known| *known > has) {
            tracing::info!(from = has, to = known, "raising the feature level");
            propose(&proposals, Request::RaiseLevel(known)).await;
        }
        let wanted = judge::retention(kept, shared.survey.retention, &members, &present);
        if has >= level::INTENTS && wanted != kept {
            tracing::info!(
                from_days = kept.days(),
                to_days = wanted.days(),
                "how long operations are kept changes"
            );
            propose(&proposals, Request::Retain(wanted)).await;
        }
        let since = compared.get_or_insert_with(clock::monotonic);
        if has >= level::COMPARE && !compare_every.is_zero() && clock::since(*since) >= compare_every {
            *since = clock::monotonic();
            propose(&proposals, Request::Compare).await;
        }
    }
}

async fn propose(proposals: &Proposals, request: Request) {
    if let Err(error) = proposals.propose(request).await {
        tracing::debug!(%error, "a proposal of the leader's own was not taken; the next one will be");
    }
}
