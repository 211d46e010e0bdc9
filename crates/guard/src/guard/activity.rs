//! The signals that wake the background tasks. Without them the tasks send no query, so that a serverless database can sleep.
use std::time::Duration;
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};

/// Longer than a check of the store and a new snapshot together. It applies only if the background tasks have stopped.
const CHECK_TIMEOUT: Duration = Duration::from_secs(8);

/// Shared by all clones of a guard. Each signal is retained until its task waits for it.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    pub(crate) store_check: Notify,
    pub(crate) delivery: Notify,
    pub(crate) eviction: Notify,
    /// True while the checks of the store are paused, and from the discovery of another server until the new snapshot.
    pub(crate) may_lack_events: watch::Sender<bool>,
}

impl Activity {
    /// Wakes all tasks.
    pub(crate) fn note(&self) {
        for signal in [&self.store_check, &self.delivery, &self.eviction] {
            signal.notify_one();
        }
    }

    /// Holds a request back after a rest, because a store that was replaced meanwhile may lack a revocation.
    pub(crate) async fn wait_for_store_check(&self) {
        self.store_check.notify_one();
        if *self.may_lack_events.borrow() {
            let mut may_lack_events = self.may_lack_events.subscribe();
            drop(timeout(CHECK_TIMEOUT, may_lack_events.wait_for(|it| !it)).await);
        }
    }
}
