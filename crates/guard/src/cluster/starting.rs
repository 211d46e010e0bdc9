//! A guard that connects in the background, so that its service can serve people while the cluster is down.
use super::store::SharedStore;
use crate::Guard;
use ringfence_client::Client;
use ringfence_protocol::Tenant;
use std::{error::Error, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Time for which a request waits for the first try to connect.
const FIRST_TRY_WAIT: Duration = Duration::from_secs(4);

#[derive(Debug, Clone)]
enum Progress {
    FirstTry,
    Retrying,
    Connected(Guard),
}

/// A guard that may not have reached its cluster yet. Cheap to clone. See [`Guard::start`].
#[derive(Debug, Clone)]
pub struct StartingGuard {
    progress: watch::Receiver<Progress>,
    #[cfg_attr(
        not(all(feature = "axum", feature = "sqlx")),
        expect(dead_code, reason = "only the router reads it")
    )]
    pub(crate) tenant: Tenant,
    _task: Arc<JoinSet<()>>,
}

impl Guard {
    /// Like [`Guard::connect_with`], but returns at once, and retries in the background until it has connected.
    /// The guard sends a receipt of each write to the audit journal.
    ///
    /// # Panics
    /// If it is called outside a tokio runtime.
    pub fn start(
        build: impl Fn() -> Result<Client, Box<dyn Error + Send + Sync>> + Clone + Send + 'static,
        tenant: Tenant,
        store: impl SharedStore + Clone,
    ) -> StartingGuard {
        let ((sender, progress), mut task) = (watch::channel(Progress::FirstTry), JoinSet::new());
        let starting_tenant = tenant.clone();
        task.spawn(async move {
            let mut guard = loop {
                match Self::connect_with(build.clone(), starting_tenant.clone(), store.clone()).await {
                    Ok(guard) => break guard,
                    Err(error) => {
                        tracing::warn!(%error, cause = ?error.source(), "agents cannot write yet; retrying");
                    }
                }
                sender.send_replace(Progress::Retrying);
                sleep(RETRY_DELAY).await;
            };
            // The cluster authenticates a receipt by the token that delivers it, so it needs no signature.
            guard.has_receipts = true;
            sender.send_replace(Progress::Connected(guard));
        });
        StartingGuard { progress, tenant, _task: Arc::new(task) }
    }
}

impl StartingGuard {
    /// Returns the guard if it has connected.
    #[must_use]
    pub fn get(&self) -> Option<Guard> {
        if let Progress::Connected(guard) = &*self.progress.borrow() { Some(guard.clone()) } else { None }
    }

    /// Like [`Self::get`], after waiting for up to 4 s if the first try to connect is still in progress.
    pub async fn after_first_attempt(&self) -> Option<Guard> {
        let mut progress = self.progress.clone();
        drop(timeout(FIRST_TRY_WAIT, progress.wait_for(|it| !matches!(it, Progress::FirstTry))).await);
        self.get()
    }
}

impl From<Guard> for StartingGuard {
    fn from(guard: Guard) -> Self {
        let tenant = guard.realm().tenant.clone();
        Self { progress: watch::channel(Progress::Connected(guard)).1, tenant, _task: Arc::default() }
    }
}
