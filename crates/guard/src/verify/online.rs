//! Online grant verification, for writes that cannot tolerate the window in which a revoked lease's grant
//! still passes offline checks.
//!
//! This costs one cluster request per write, and only rejects grants that the guard would soon reject anyway.
//! A service that follows the fence stream ([`Guard::learn`](crate::Guard::learn)) rarely needs it.
use super::keys::FetchError;
use ringfence_protocol::{Problem, api::Verify};
use std::pin::Pin;

/// A future that resolves to the result of online verification.
pub type VerifyFuture<'a> = Pin<Box<dyn Future<Output = Result<(), VerifyError>> + Send + 'a>>;

/// A client for `POST /v1/verify` on any node, using a token with the `target` role. Implemented for
/// `Fn(Verify) -> Future` closures.
pub trait Cluster: Send + Sync {
    /// Sends a verification request. Implementations must time out, because the write waits for the result.
    fn ask(&self, question: Verify) -> VerifyFuture<'_>;
}

impl<F, Answering> Cluster for F
where
    F: Fn(Verify) -> Answering + Send + Sync,
    Answering: Future<Output = Result<(), VerifyError>> + Send + 'static,
{
    fn ask(&self, question: Verify) -> VerifyFuture<'_> {
        Box::pin(self(question))
    }
}

/// An error from online verification.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum VerifyError {
    /// The cluster rejected the grant.
    #[error("the cluster rejected the grant: {0}")]
    Refused(#[source] Box<Problem>),
    /// The cluster is down, unreachable or without a leader.
    #[error("the cluster did not respond to the verification request")]
    Down(#[source] FetchError),
}

/// The policy for writes while the cluster is unavailable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum OutagePolicy {
    /// Falls back to the offline signature, fence and expiry checks.
    GoOn,
    /// Rejects the write with `503 no_leader`. The request can be retried.
    Refuse,
}
