//! Work scoped to a lease. The work ends before the lease is released or reacquired.
use super::{Ending, HeldLease, Hold, LeaseView, Lost};
use crate::{backoff::jittered, client::Client, error::Error};
use ringfence_protocol::{ErrorCode, RunId};
use std::{ops::ControlFlow, time::Duration};
use tokio::time::{Instant, sleep};

/// Delay before retrying a failed acquire.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Result of work done under a lease.
#[derive(Debug)]
#[non_exhaustive]
pub struct WorkOutcome<T> {
    /// The work's return value.
    pub value: T,
    /// The reason, if the lease was lost before the work returned.
    pub lost: Option<Lost>,
    /// Result of releasing the lease.
    pub ending: Result<Ending, Error>,
}

impl Client {
    /// Holds a lease while `work` runs, then releases it.
    ///
    /// The work must watch [`LeaseView::cancelled`] and return if the lease is lost. It is never aborted, so
    /// it can take as long as it needs to clean up.
    ///
    /// # Errors
    /// See [`hold`](Self::hold). On error, the work has not started.
    pub async fn run_while_held<T, F>(
        &self,
        hold: Hold,
        work: impl FnOnce(LeaseView) -> F,
    ) -> Result<WorkOutcome<T>, Error>
    where
        F: Future<Output = T>,
    {
        let lease = self.hold(hold).await?;
        Ok(run(lease, work).await)
    }

    /// Like [`run_while_held`](Self::run_while_held), but reacquires the lease and restarts the work until it
    /// returns [`ControlFlow::Break`].
    ///
    /// After a loss, the work always returns before a new lease is acquired. `max_wait` limits how long
    /// reacquisition is retried through conflicts and outages.
    ///
    /// # Errors
    /// See [`hold`](Self::hold). Fails if the first acquire fails or the lease cannot be reacquired within
    /// `max_wait`.
    pub async fn run_again_while_held<T, F>(
        &self,
        hold: Hold,
        max_wait: Duration,
        mut work: impl FnMut(LeaseView) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = ControlFlow<T>>,
    {
        let mut lease = self.hold(hold.clone()).await?;
        loop {
            if let ControlFlow::Break(value) = run(lease, &mut work).await.value {
                return Ok(value);
            }
            lease = self.hold_again(&hold, max_wait).await?;
        }
    }

    async fn hold_again(&self, hold: &Hold, max_wait: Duration) -> Result<HeldLease, Error> {
        let until = Instant::now() + max_wait;
        loop {
            match self.hold(hold.clone()).await {
                Err(error) if is_transient(&error) && Instant::now() < until => {
                    tracing::debug!(%error, run = ?run_of(hold), "failed to reacquire the lease; retrying");
                    sleep(jittered(RETRY_DELAY)).await;
                }
                settled => return settled,
            }
        }
    }
}

async fn run<T, F>(lease: HeldLease, work: impl FnOnce(LeaseView) -> F) -> WorkOutcome<T>
where
    F: Future<Output = T>,
{
    // On cancellation, the work's future is dropped before `lease`.
    let value = work(lease.view()).await;
    let lost = lease.lost();
    let ending = lease.release().await;
    WorkOutcome { value, lost, ending }
}

const fn run_of(hold: &Hold) -> Option<RunId> {
    hold.request().run
}

/// Returns whether the error is transient: an outage or a conflict, including one with the lease just lost.
fn is_transient(error: &Error) -> bool {
    match error {
        Error::Refused { problem, .. } => problem.retryable || problem.error == ErrorCode::AlreadyHeld,
        Error::Unreachable { .. } | Error::Unknown { .. } | Error::TooLate { .. } => true,
        Error::Unreadable { .. } | Error::Invalid(_) | Error::Lost(_) => false,
    }
}
