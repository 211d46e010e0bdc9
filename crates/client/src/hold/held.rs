//! The owning handle of a held lease.
use super::view::LeaseView;
use crate::{error::Error, lost::Lost, response::ApiResponse};
use ringfence_protocol::api::Lease;
use std::ops::Deref;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// Outcome of releasing a held lease.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Ending {
    /// The lease was released. The response contains its final state on the cluster.
    GivenBack(Box<ApiResponse<Lease>>),
    /// The lease was already lost.
    WasLost(Lost),
}

/// A held lease that is renewed in the background.
///
/// Dropping it stops renewals and releases the lease on a best-effort basis. Use [`release`](Self::release)
/// to get the result. It [derefs](Deref) to a [`LeaseView`].
#[derive(Debug)]
pub struct HeldLease {
    view: LeaseView,
    owner: CancellationToken,
    task: Option<JoinHandle<Option<Result<Ending, Error>>>>,
}

impl Deref for HeldLease {
    type Target = LeaseView;

    fn deref(&self) -> &LeaseView {
        &self.view
    }
}

impl HeldLease {
    /// Creates the handle. Cancelling `owner` signals `task` to release the lease.
    pub(super) const fn new(
        view: LeaseView,
        owner: CancellationToken,
        task: JoinHandle<Option<Result<Ending, Error>>>,
    ) -> Self {
        Self { view, owner, task: Some(task) }
    }

    /// Returns a non-owning view to pass to the work done under the lease.
    #[must_use]
    pub fn view(&self) -> LeaseView {
        self.view.clone()
    }

    /// Releases the lease. Stop the work under it first.
    ///
    /// [`check`](LeaseView::check) fails on all views from this point. The keep-alive is stopped and joined
    /// before the release is sent, so no renewal follows it.
    ///
    /// # Errors
    /// See [`Api::release`](crate::Api::release). The lease is unusable even after an error.
    ///
    /// # Cancel safety
    /// If the future is dropped, the release continues in the background.
    pub async fn release(mut self) -> Result<Ending, Error> {
        let task = self.task.take();
        drop(self);
        let ended = match task {
            Some(task) => task.await.ok().flatten(),
            None => None,
        };
        ended.unwrap_or_else(|| Err(task_is_gone()))
    }

    /// Stops the renewals, and releases the lease in the background.
    pub(crate) fn give_up(&self) {
        self.view.end(Lost::Released);
        self.owner.cancel();
    }
}

impl Drop for HeldLease {
    fn drop(&mut self) {
        self.give_up();
    }
}

pub(super) fn task_is_gone() -> Error {
    Error::Unknown { key: None, tries: 0, last: "the background task of the lease was stopped".to_owned() }
}
