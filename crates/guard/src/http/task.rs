//! Helpers that run work to completion even if the client disconnects.
use super::response::{Rejection, internal};

/// Runs an external effect from claim to settlement in its own task, so that a client disconnect cannot leave
/// the outcome unknown.
///
/// # Errors
/// Returns the error of `work` as a response. If `work` panics, returns `500`, and the operation becomes
/// `unknown` at its deadline.
pub async fn run_detached<T, E>(
    work: impl Future<Output = Result<T, E>> + Send + 'static,
) -> Result<T, Rejection>
where
    T: Send + 'static,
    E: Into<Rejection> + Send + 'static,
{
    #[expect(
        clippy::disallowed_methods,
        reason = "the task must outlive the request and terminates on its own"
    )]
    let task = tokio::task::spawn(work);
    match task.await {
        Ok(outcome) => outcome.map_err(Into::into),
        Err(_) => Err(internal("an external effect panicked; its outcome is unknown")),
    }
}

/// Runs a guarded call on the blocking thread pool. The call completes even if the client disconnects.
///
/// # Errors
/// Returns the error of `work` as a response. If `work` panics, returns `500`, and the transaction is rolled
/// back.
pub async fn run_to_end<T, E>(work: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T, Rejection>
where
    T: Send + 'static,
    E: Into<Rejection> + Send + 'static,
{
    match tokio::task::spawn_blocking(work).await {
        Ok(outcome) => outcome.map_err(Into::into),
        Err(_) => Err(internal("a guarded write panicked and was rolled back")),
    }
}
