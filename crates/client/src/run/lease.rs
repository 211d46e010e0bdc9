//! The leases of a [`RunHandle`].
use super::handle::RunHandle;
use crate::{
    clock::millis,
    error::Error,
    hold::{Ending, HeldLease, Hold, KeepAlive, LeaseView},
    write_set::{WriteSet, parse},
};
use futures_util::future::BoxFuture;
use ringfence_protocol::{ErrorCode, Problem, api::AcquireLease};
use std::{ops::Deref, time::Duration};

/// A lease that is acquired when it is awaited. [`RunHandle::lease`] returns it.
///
/// During a freeze of the write set, it holds the lease, and waits for the end of the freeze.
///
/// # Errors
/// The error has the kind [`Conflict`](crate::ErrorKind::Conflict) if the write set is not free within
/// [`wait`](Self::wait). An invalid scope or duration is rejected, and changes nothing.
///
/// # Cancel safety
/// The future can be dropped at any time. The request is then cancelled in the background, even if it was granted.
#[derive(Debug)]
#[must_use = "the lease is not acquired until it is awaited"]
pub struct LeaseBuilder {
    run: RunHandle,
    write_set: WriteSet,
    purpose: Option<String>,
    request: AcquireLease,
}

impl LeaseBuilder {
    pub(super) fn new(run: RunHandle, write_set: WriteSet) -> Self {
        Self { run, write_set, purpose: None, request: AcquireLease::new(Vec::new()) }
    }

    /// Sets how long to wait in the queue, up to 30 days. Default: no wait.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.request.wait_ms = Some(millis(wait));
        self
    }

    /// Sets how long the lease outlives a holder that has stopped renewing it, from a second to an hour. Default:
    /// [`DEFAULT_TTL`](crate::DEFAULT_TTL).
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.request.ttl_ms = Some(millis(ttl));
        self
    }

    /// Sets the time after which the lease ends in spite of its renewals. Default: the run's lifetime.
    pub fn max_hold(mut self, max_hold: Duration) -> Self {
        self.request.max_hold_ms = Some(millis(max_hold));
        self
    }

    /// Ends the lease unless the work [reports progress](LeaseView::report_progress) within each such time.
    pub fn stall(mut self, stall: Duration) -> Self {
        self.request.stall_ms = Some(millis(stall));
        self
    }

    /// Keeps others out for this time after any end except a release, for a service that checks no fence.
    pub fn lock_delay(mut self, delay: Duration) -> Self {
        self.request.lock_delay_ms = Some(millis(delay));
        self
    }

    /// Sets the purpose, which a client sees if it conflicts with this lease.
    pub fn purpose(mut self, purpose: impl Into<String>) -> Self {
        self.purpose = Some(purpose.into());
        self
    }

    async fn acquire(self) -> Result<RunLease, Error> {
        let Self { run, write_set, purpose, mut request } = self;
        (request.write_set, request.pool) = write_set.entries()?;
        request.pool_count = write_set.pool_count();
        request.purpose = purpose.map(|text| parse("purpose", &text)).transpose()?;
        request.run = Some(run.id());
        let hold =
            Hold::of(request, KeepAlive::default()).map_err(|error| Error::Invalid(error.to_string()))?;

        let end = &run.0.end;
        let result = run.0.keeper.hold_until(hold, end.requested.child_token(), &end.leases).await;
        if end.requested.is_cancelled() {
            let problem =
                Problem::new(ErrorCode::RunEnded, "this process has ended the run; start a new one");
            return Err(Error::Refused { problem: Box::new(problem), unanswered: None });
        }
        let held = result?;
        held.wait_while_frozen().await?;
        Ok(RunLease { held, run })
    }
}

impl IntoFuture for LeaseBuilder {
    type Output = Result<RunLease, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.acquire())
    }
}

/// A lease that is renewed in the background, until it is dropped or lost, or its run ends.
///
/// It [derefs](Deref) to a [`LeaseView`], whose [`check`](LeaseView::check) and [`cancelled`](LeaseView::cancelled)
/// report a loss. The client never aborts your work.
#[derive(Debug)]
#[must_use = "the lease is released when it is dropped"]
pub struct RunLease {
    held: HeldLease,
    run: RunHandle,
}

impl RunLease {
    /// Returns an HTTP client that writes to guarded services under this lease.
    ///
    /// It takes a builder, because it must turn redirects off: reqwest would send the grant to any other origin.
    ///
    /// # Errors
    /// [`Error::Invalid`] if reqwest cannot build the client.
    #[cfg(feature = "reqwest")]
    pub fn http(&self, builder: reqwest::ClientBuilder) -> Result<crate::Http, Error> {
        crate::Http::new(builder, Some(self.held.view()), &self.run.0.reads, self.run.0.keys.clone())
    }

    /// Releases the lease. Stop the work under it first.
    ///
    /// # Errors
    /// [`Error::Lost`] if the lease had been lost, which dropping it would not report. After any error, the lease
    /// is unusable, and expires.
    ///
    /// # Cancel safety
    /// If the future is dropped, the release continues in the background.
    pub async fn release(self) -> Result<(), Error> {
        let Self { held, run: _run } = self;
        match held.release().await? {
            Ending::GivenBack(_) => Ok(()),
            Ending::WasLost(lost) => Err(lost.into()),
        }
    }
}

impl Deref for RunLease {
    type Target = LeaseView;

    fn deref(&self) -> &LeaseView {
        &self.held
    }
}

impl RunHandle {
    /// Prepares a lease on one scope, an array of them or a [`WriteSet`]. Await the builder to acquire it.
    ///
    /// Put all scopes in one lease, because acquiring them one by one can deadlock.
    ///
    /// ```no_run
    /// # use ringfence_client::{Mode, RunHandle, WriteSet};
    /// # use std::time::Duration;
    /// # async fn example(run: RunHandle) -> Result<(), ringfence_client::Error> {
    /// let write_set = WriteSet::from("models/search").one_of(Mode::Exclusive, ["gpu/0", "gpu/1"]);
    /// let lease = run.lease(write_set).wait(Duration::from_hours(4)).await?;
    /// println!("training on {:?}", lease.chosen());
    /// # Ok(())
    /// # }
    /// ```
    pub fn lease(&self, write_set: impl Into<WriteSet>) -> LeaseBuilder {
        LeaseBuilder::new(self.clone(), write_set.into())
    }
}
