//! The start of a run, its handle and its end.
use crate::{client::Client, clock::millis, error::Error, hold::Keeper, write_set::parse};
use futures_util::future::BoxFuture;
use ringfence_protocol::{
    Reason, RunId,
    api::{Authority, CreateRun},
};
use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::sync::oneshot;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

impl Client {
    /// Starts a run, calls `work` with it, and then releases its leases and ends it, also after an error.
    ///
    /// Give each task its own run: a write is checked against the run's oldest read. To set a lifetime, use
    /// [`start_run`](Self::start_run).
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(client: ringfence_client::Client) -> anyhow::Result<()> {
    /// client
    ///     .with_run("roll-out", async |run| {
    ///         let lease = run.lease("release/prod-eu").wait(Duration::from_secs(60)).await?;
    ///         println!("holding token {}", lease.fence());
    ///         anyhow::Ok(())
    ///     })
    ///     .await
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns the error of `work`, or the reason that the run could not start. A failure to end the run is only
    /// logged, because the work is done and the leases expire.
    ///
    /// # Cancel safety
    /// If the future is dropped or `work` panics, the run ends in the background. See [`settled`](Self::settled).
    pub async fn with_run<T, E: From<Error>>(
        &self,
        name: &str,
        work: impl AsyncFnOnce(RunHandle) -> Result<T, E>,
    ) -> Result<T, E> {
        self.start_run(name).with(work).await
    }

    /// Prepares a run. Await the builder for the run as a value, or pass a closure to [`RunBuilder::with`].
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(client: ringfence_client::Client) -> Result<(), ringfence_client::Error> {
    /// let run = client.start_run("migrate").lifetime(Duration::from_hours(8)).await?;
    /// let lease = run.lease("database/orders").await?;
    /// run.end().await
    /// # }
    /// ```
    pub fn start_run(&self, name: &str) -> RunBuilder {
        RunBuilder { client: self.clone(), name: name.to_owned(), lifetime: None }
    }
}

/// A run that starts when it is awaited. [`Client::start_run`] returns it.
///
/// # Cancel safety
/// If the future is dropped, a run that has started ends in the background.
#[derive(Debug)]
#[must_use = "the run does not start until it is awaited"]
pub struct RunBuilder {
    client: Client,
    name: String,
    lifetime: Option<Duration>,
}

impl RunBuilder {
    /// Sets the time after which the run and its leases end, from a second to 30 days.
    ///
    /// Default: an hour, plus the time that its leases wait.
    pub const fn lifetime(mut self, lifetime: Duration) -> Self {
        self.lifetime = Some(lifetime);
        self
    }

    /// Starts the run, calls `work` with it, and ends it.
    ///
    /// # Errors
    /// See [`Client::with_run`].
    ///
    /// # Cancel safety
    /// See [`Client::with_run`].
    pub async fn with<T, E: From<Error>>(
        self,
        work: impl AsyncFnOnce(RunHandle) -> Result<T, E>,
    ) -> Result<T, E> {
        let run = self.start().await?;
        // The work may have given a clone to another task, which would keep the run open.
        let _guard = run.0.end.requested.clone().drop_guard();

        let result = work(run.clone()).await;
        // The run's task has logged a failure.
        run.end_as(if result.is_ok() { "finished" } else { "failed" }).await.ok();
        result
    }

    async fn start(self) -> Result<RunHandle, Error> {
        let request = CreateRun {
            name: parse("run name", &self.name)?,
            labels: BTreeMap::new(),
            allow: None,
            authority: Authority::Write,
            lifetime_ms: self.lifetime.map(millis),
        };
        let (client, end) = (self.client, Arc::new(End::default()));
        let guard = end.requested.clone().drop_guard();
        let (created, response) = oneshot::channel();
        drop(client.tasks.spawn(own(client.clone(), request, created, Arc::clone(&end))));

        let id = response.await.map_err(|_| task_is_gone())??;
        drop(guard.disarm());
        Ok(RunHandle(Arc::new(Shared {
            id,
            keeper: Keeper::new(&client),
            client,
            end,
            #[cfg(feature = "reqwest")]
            reads: crate::reads::RunReads::default(),
            #[cfg(feature = "reqwest")]
            keys: crate::guarded::WriteKeys::default(),
        })))
    }
}

impl IntoFuture for RunBuilder {
    type Output = Result<RunHandle, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.start())
    }
}

/// The steps of a run's end, which its handles and its task share.
#[derive(Debug, Default)]
pub(super) struct End {
    reason: OnceLock<&'static str>,
    /// Also gives up the run's leases, whose owners are its children.
    pub(super) requested: CancellationToken,
    pub(super) leases: TaskTracker,
    result: OnceLock<Result<(), Error>>,
    done: CancellationToken,
}

/// Creates a run, and ends it when that is requested.
async fn own(
    client: Client,
    request: CreateRun,
    created: oneshot::Sender<Result<RunId, Error>>,
    end: Arc<End>,
) {
    let _done = end.done.clone().drop_guard();
    let result = client.api().create_run(&request, None).await.map(|response| response.body.id);
    // A closed receiver means that the caller was dropped, which has requested the end.
    drop(created.send(result.clone()));
    let Ok(run) = result else { return };

    // A lease that ends with its run counts as interrupted, and starts its lock delay. So the releases go first.
    end.requested.cancelled().await;
    end.leases.close();
    end.leases.wait().await;

    let reason = Reason::shortened(end.reason.get().copied().unwrap_or("dropped"));
    let result = client.api().end_run(run, reason, None).await.map(drop);
    if let Err(error) = &result {
        tracing::warn!(%run, %error, "failed to end the run; it will expire");
    }
    end.result.get_or_init(|| result);
}

fn task_is_gone() -> Error {
    Error::Unknown { key: None, tries: 0, last: "the background task of the run was stopped".to_owned() }
}

#[derive(Debug)]
pub(super) struct Shared {
    id: RunId,
    client: Client,
    pub(super) keeper: Keeper,
    pub(super) end: Arc<End>,
    #[cfg(feature = "reqwest")]
    pub(super) reads: crate::reads::RunReads,
    #[cfg(feature = "reqwest")]
    pub(super) keys: crate::guarded::WriteKeys,
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.end.requested.cancel();
    }
}

/// An open run, to which leases belong. Clones share it.
///
/// Once every clone and every lease is dropped, the run ends in the background. That sends nothing if `main` has
/// returned, and the leases then block others until they expire. So call [`end`](Self::end), or use
/// [`Client::with_run`], which also covers an early `?`.
#[derive(Debug, Clone)]
pub struct RunHandle(pub(super) Arc<Shared>);

impl RunHandle {
    /// Returns the run's ID.
    #[must_use]
    pub fn id(&self) -> RunId {
        self.0.id
    }

    /// Extends the run's lifetime, to at most 30 days after its start.
    ///
    /// # Errors
    /// Has the kind [`LeaseLost`](crate::ErrorKind::LeaseLost) if the run has ended. See also [`Client::send`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the run may have been extended.
    pub async fn extend(&self, by: Duration) -> Result<(), Error> {
        self.0.client.api().extend_run(self.0.id, by, None).await.map(drop)
    }

    /// Releases the run's leases and ends it, for all clones. Stop the work under those leases first.
    ///
    /// # Errors
    /// See [`Client::send`]. The leases are unusable even after an error, and expire.
    ///
    /// # Cancel safety
    /// If the future is dropped, the end continues in the background.
    pub async fn end(self) -> Result<(), Error> {
        self.end_as("finished").await
    }

    async fn end_as(&self, reason: &'static str) -> Result<(), Error> {
        let end = &self.0.end;
        end.reason.get_or_init(|| reason);
        end.requested.cancel();
        end.done.cancelled().await;
        end.result.get().cloned().unwrap_or_else(|| Err(task_is_gone()))
    }
}
