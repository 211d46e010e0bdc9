//! Batched keep-alive: one request per renewal interval for many leases.
use super::{
    HeldLease, Hold,
    held::task_is_gone,
    renewer::{Change, Renewer},
    task::Task,
};
use crate::{client::Client, error::Error};
use std::sync::{Arc, OnceLock};
use tokio::sync::{mpsc, oneshot};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Capacity of the channel that adds and removes leases.
const COMMAND_CAPACITY: usize = 64;

/// Renewal strategy of a keeper.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Renewals {
    /// Renews only the keeper's leases, across runs, with `POST /v1/leases/renew`. A single lease uses its
    /// own renew route.
    #[default]
    Leases,
    /// Renews all leases of each run with one `POST /v1/runs/{run}/heartbeat`.
    ///
    /// Use this if the process owns the whole run. The request stays small for any number of leases, but also
    /// keeps the run's abandoned leases alive until the run ends.
    WholeRuns,
}

/// Renews many leases in batches, at intervals of a third of the shortest TTL.
///
/// Each lease is a separate [`HeldLease`] that is owned, lost and released independently. Clones are cheap
/// and share state. The keeper can be dropped while leases are held.
#[derive(Debug, Clone)]
pub struct Keeper {
    client: Client,
    renewals: Renewals,
    changes: Arc<OnceLock<mpsc::Sender<Change>>>,
}

impl Keeper {
    /// Acquires a lease and renews it with the keeper's other leases until it is dropped or lost.
    ///
    /// # Errors
    /// See [`Api::acquire`](crate::Api::acquire). Returns [`Error::TooLate`] if the response arrives after the
    /// lease's local deadline.
    ///
    /// # Cancel safety
    /// The future can be dropped at any time. The request is cancelled by key in the background, whether it
    /// is queued, granted or still in transit.
    pub async fn hold(&self, hold: Hold) -> Result<HeldLease, Error> {
        self.hold_until(hold, CancellationToken::new(), &TaskTracker::new()).await
    }

    /// Like [`Self::hold`]. Cancelling `owner` also gives the lease up, and `tasks` is empty once that is done.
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
            let renewer = Renewer::new(self.client.clone(), self.renewals);
            // Not tracked by the client: the task is idle when no lease is held, and ends with its keeper.
            drop(TaskTracker::new().spawn(renewer.run(received)));
            changes
        };
        self.changes.get_or_init(start).clone()
    }
}

impl Client {
    /// Creates a keeper that renews leases in batches. See [`Renewals`] for the strategies.
    #[must_use]
    pub fn keeper(&self, renewals: Renewals) -> Keeper {
        Keeper { client: self.clone(), renewals, changes: Arc::default() }
    }

    /// Acquires a lease and renews it individually until it is dropped or lost. Otherwise behaves like
    /// [`Keeper::hold`].
    ///
    /// # Errors
    /// See [`Keeper::hold`].
    pub async fn hold(&self, hold: Hold) -> Result<HeldLease, Error> {
        self.keeper(Renewals::default()).hold(hold).await
    }
}
