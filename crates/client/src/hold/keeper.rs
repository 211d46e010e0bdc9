//! Batched keep-alive: one request per renewal interval for many leases.
use super::{
    held::{HeldLease, task_is_gone},
    renewer::{Change, Renewer},
    task::Task,
    timing::Hold,
};
use crate::{client::Client, error::Error};
use std::sync::{Arc, OnceLock};
use tokio::sync::{mpsc, oneshot};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Capacity of the channel that adds and removes leases.
const COMMAND_CAPACITY: usize = 64;

/// Renews many leases in batches, at intervals of a third of the shortest TTL.
///
/// Each lease is a separate [`HeldLease`] that is owned, lost and released independently. Clones are cheap
/// and share state. The keeper can be dropped while leases are held.
#[derive(Debug, Clone)]
pub(crate) struct Keeper {
    client: Client,
    changes: Arc<OnceLock<mpsc::Sender<Change>>>,
}

impl Keeper {
    pub(crate) fn new(client: &Client) -> Self {
        Self { client: client.clone(), changes: Arc::default() }
    }

    /// Acquires a lease, and renews it with the keeper's other leases until it is dropped or lost.
    ///
    /// Cancelling `owner` also gives the lease up, and `tasks` is empty once that is done.
    pub(crate) async fn hold_until(
        &self,
        hold: Hold,
        owner: CancellationToken,
        tasks: &TaskTracker,
    ) -> Result<HeldLease, Error> {
        // Arm this before anything is sent, so that the task always learns if the caller is dropped.
        let guard = owner.clone().drop_guard();
        let (granted, response) = oneshot::channel();
        let task = Task::new(self.client.clone(), hold, owner.clone(), self.changes());
        let task = self.client.tasks.spawn(tasks.track_future(task.run(granted)));
        let view = response.await.map_err(|_| task_is_gone())??;
        drop(guard.disarm());
        Ok(HeldLease::new(view, owner, task))
    }

    pub(super) fn changes(&self) -> mpsc::Sender<Change> {
        let start = || {
            let (changes, received) = mpsc::channel(COMMAND_CAPACITY);
            let renewer = Renewer::new(self.client.clone());
            // Not tracked by the client: the task is idle when no lease is held, and ends with its keeper.
            drop(TaskTracker::new().spawn(renewer.run(received)));
            changes
        };
        self.changes.get_or_init(start).clone()
    }
}

impl Client {
    /// Acquires a lease outside a [`RunHandle`](crate::RunHandle), as `ringfence exec` does in another process's run.
    ///
    /// # Errors
    /// See [`Api::acquire`](crate::Api::acquire). Returns [`Error::TooLate`] if the response arrives after the
    /// lease's local deadline.
    ///
    /// # Cancel safety
    /// The future can be dropped at any time. The request is cancelled by key in the background, whether it
    /// is queued, granted or still in transit.
    #[doc(hidden)]
    pub async fn hold(&self, hold: Hold) -> Result<HeldLease, Error> {
        Keeper::new(self).hold_until(hold, CancellationToken::new(), &TaskTracker::new()).await
    }
}
