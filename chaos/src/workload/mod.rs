//! Workloads that run concurrently against one cluster, with every operation recorded.
//!
//! | Workload | Behaviour |
//! | --- | --- |
//! | `mutex` | Writes to two resources under exclusive leases, with holder pauses. |
//! | `trees` | Acquires write sets over a scope tree in all modes and writes under them. |
//! | `keepers` | Renews leases, then releases them or lets them expire. |
//! | `late` | Keeps writing after expiry until the target rejects the write. |
//! | `queue` | Waits for one contended resource. |
//! | `pools` | Waits for one or two members of a pool or for a certain one, and takes a member out. |
//! | `repeats` | Retries requests with the same idempotency key after any outcome. |
//! | `register` | Runs read-modify-write cycles under optimistic grants. |
//! | `intents` | Races to create and execute operations, leaving some outcomes unknown. |
//! | `jobs` | Runs jobs, with crashes, pauses, undone steps and lost messages. |
//! | `reads` | Reads holders and blockers from individual nodes. |
mod agent;
mod holders;
mod intents;
mod jobs;
mod pools;
mod reads;
mod register;
mod retries;

use crate::{
    access::Access,
    history::{Event, Recorder},
    job_target::JobTarget,
    target::Target,
};
pub(crate) use agent::{Agent, entry};
use anyhow::{Context, Result};
pub(crate) use jobs::job_request;
use rand::{SeedableRng, rngs::SmallRng};
use ringfence_client::{LeaseFilter, OperationFilter, PageOf, RunFilter};
use ringfence_protocol::{
    ErrorCode,
    api::{LeaseState, MAX_PAGE},
};
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, task::JoinSet};
use tokio_util::sync::CancellationToken;

/// State shared by all tasks of a test run.
#[derive(Debug)]
pub(crate) struct RunContext {
    pub(crate) recorder: Arc<Recorder>,
    pub(crate) access: Access,
    pub(crate) target: Target,
    pub(crate) job_target: JobTarget,
    pub(crate) seed: u64,
    /// Cancelled when the workloads must stop.
    pub(crate) over: CancellationToken,
    /// Set while a fault needs a sparse load. The workloads then stay in their next pause.
    pub(crate) is_suspended: watch::Sender<bool>,
}

impl RunContext {
    /// Returns a random number generator derived from the run's seed and a task number.
    pub(crate) fn rng_for(&self, who: u64) -> SmallRng {
        SmallRng::seed_from_u64(self.seed ^ (who + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    pub(crate) fn should_stop(&self) -> bool {
        self.over.is_cancelled()
    }

    /// Checks the orchestrator's token. If the cluster has lost it, records the loss and issues a new one.
    pub(crate) async fn ensure_credential(&self) -> Result<()> {
        let known = self.access.orchestrator()?.api().runs(&RunFilter::default()).await;
        if known.is_err_and(|error| error.code() == Some(ErrorCode::Unauthenticated)) {
            self.recorder.record(Event::Lost { what: "the orchestrator's token".to_owned() });
            self.access.issue_credential().await?;
        }
        Ok(())
    }

    /// Records all held and ended leases that the cluster retains.
    pub(crate) async fn record_leases(&self) -> Result<()> {
        let client = self.access.orchestrator()?;
        for state in [LeaseState::Held, LeaseState::Ended] {
            let mut filter = LeaseFilter { state: Some(state), ..LeaseFilter::default() };
            loop {
                let page = client.api().leases(&filter).await.context("failed to list leases")?.body;
                for lease in page.items {
                    self.recorder.record(Event::Shown { lease: lease.id, fence: lease.fence });
                }
                let Some(cursor) = page.next_cursor else { break };
                filter.page = PageOf { limit: Some(MAX_PAGE), cursor: Some(cursor) };
            }
        }
        Ok(())
    }

    /// Records all operations that the cluster retains.
    pub(crate) async fn record_intents(&self) -> Result<()> {
        for operation in self.operations().await? {
            self.recorder.record(Event::Kept(operation.into()));
        }
        Ok(())
    }

    pub(crate) async fn operations(&self) -> Result<Vec<ringfence_protocol::api::Operation>> {
        let mut all = Vec::new();
        let client = self.access.orchestrator()?;
        let mut filter = OperationFilter::default();
        loop {
            let page = client.api().operations(&filter).await.context("failed to list operations")?.body;
            all.extend(page.items);
            let Some(cursor) = page.next_cursor else { return Ok(all) };
            filter.page = PageOf { limit: Some(MAX_PAGE), cursor: Some(cursor) };
        }
    }

    /// Sleeps for `time` and while the workloads are suspended, or until the run ends.
    pub(crate) async fn pause(&self, time: Duration) {
        let resumed = async {
            tokio::time::sleep(time).await;
            drop(self.is_suspended.subscribe().wait_for(|is_suspended| !is_suspended).await);
        };
        tokio::select! {
            () = self.over.cancelled() => {}
            () = resumed => {}
        }
    }
}

/// Spawns all agents. They stop when the run ends.
pub(crate) fn spawn_agents(stage: &Arc<RunContext>, nodes: &[u64]) -> JoinSet<()> {
    let mut agents = JoinSet::new();
    let mut who = 0;
    let mut next = |workload| {
        who += 1;
        Agent::new(Arc::clone(stage), workload, who)
    };
    for _ in 0..4 {
        agents.spawn(holders::mutex(next("mutex")));
    }
    for _ in 0..4 {
        agents.spawn(holders::trees(next("trees")));
    }
    for _ in 0..3 {
        agents.spawn(holders::keepers(next("keepers")));
    }
    for _ in 0..3 {
        agents.spawn(holders::late(next("late")));
    }
    for _ in 0..4 {
        agents.spawn(holders::queue(next("queue")));
    }
    for _ in 0..2 {
        agents.spawn(retries::retry_loop(next("repeats")));
    }
    for _ in 0..3 {
        agents.spawn(register::count(next("register")));
    }
    for _ in 0..3 {
        agents.spawn(intents::execute(next("intents")));
    }
    for _ in 0..3 {
        agents.spawn(jobs::work(next("jobs")));
    }
    for _ in 0..4 {
        agents.spawn(pools::take_members(next("pools")));
    }
    agents.spawn(pools::skip_member(next("pools")));
    for node in nodes {
        agents.spawn(reads::read_loop(Arc::clone(stage), *node));
    }
    agents
}
