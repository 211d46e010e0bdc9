//! Extends a run by the time that its leases wait.
use crate::{
    api::extension,
    client::{
        Client,
        created_runs::{CreatedRun, Waiting},
    },
};
use ringfence_protocol::RunId;
use std::{future::pending, pin::pin, sync::Arc, time::Duration};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

/// A request that returns within this time is not counted as a wait.
const MIN_WAIT: Duration = Duration::from_millis(250);
/// Less time than this is not worth a request when a wait ends, and is credited with a later wait.
const MIN_CREDIT: Duration = Duration::from_secs(1);
const MIN_EXTENSION_INTERVAL: Duration = Duration::from_millis(250);

impl Client {
    /// Returns a clone with the token that has created the run, if this client knows it.
    pub(super) fn as_creator_of(&self, run: RunId) -> Option<Self> {
        self.created_runs.get(run).map(|run| run.creator(self))
    }

    /// Awaits `wait`, and extends the run by that time. Also returns the task of the last extension.
    pub(super) async fn credit_wait<T>(
        &self,
        run: RunId,
        wait: impl Future<Output = T>,
    ) -> (T, Option<JoinHandle<()>>) {
        let started = Instant::now();
        let mut wait = pin!(wait);
        if let Ok(result) = timeout(MIN_WAIT, &mut wait).await {
            return (result, None);
        }
        let Some(run) = self.created_runs.get(run) else {
            return (wait.await, None);
        };

        let waiting = Waiting::since(&run, started);
        let result = tokio::select! {
            biased;
            result = &mut wait => result,
            never = extend_when_due(self, &run) => match never {},
        };
        drop(waiting);
        (result, start_extension(self, &run, MIN_CREDIT))
    }
}

impl CreatedRun {
    fn creator(&self, client: &Client) -> Client {
        let mut creator = client.clone();
        creator.credential.token.clone_from(&self.token);
        creator.poller = Arc::clone(&self.poller);
        creator
    }
}

async fn extend_when_due(client: &Client, run: &Arc<CreatedRun>) -> ! {
    while let Some(pause) = run.until_due() {
        if pause < MIN_EXTENSION_INTERVAL {
            drop(start_extension(client, run, MIN_WAIT));
        }
        sleep(pause.max(MIN_EXTENSION_INTERVAL)).await;
    }
    pending().await
}

/// Extends the run in the background, so that a failure neither delays nor fails a lease.
fn start_extension(client: &Client, run: &Arc<CreatedRun>, least: Duration) -> Option<JoinHandle<()>> {
    let (key, by) = run.begin_extension(least)?;
    let (creator, run) = (run.creator(client), Arc::clone(run));
    Some(client.tasks.spawn(async move {
        let sent = creator.send(extension(run.id, by).key(key)).await;
        run.end_extension(by, sent.as_ref().err());
    }))
}
