//! Online grant verification, for writes that cannot tolerate the window in which a revoked lease's grant
//! still passes offline checks.
//!
//! This costs one cluster request per write, and only rejects grants that the guard would soon reject anyway.
//! A service that follows the fence stream ([`Guard::learn`]) rarely needs it.
use super::keys::FetchError;
use crate::{guard::Guard, idempotency::attempt::Attempt};
use ringfence_protocol::{ErrorCode, Problem, api::Verify};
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

impl Guard {
    /// Verifies an attempt's grant with the cluster, and its approval if it has one. `token` is the encoded grant.
    ///
    /// The result is attached to the attempt and enforced by [`Guard::admit`] or [`Guard::claim`] after the
    /// idempotency check. A retry of a completed operation therefore receives its response even if the lease
    /// has ended.
    pub async fn ask(
        &self,
        cluster: &dyn Cluster,
        when_down: OutagePolicy,
        token: &str,
        mut attempt: Attempt,
    ) -> Attempt {
        let request = attempt.command.request().clone();
        let mut question = Verify::new(token.to_owned(), request.resource, request.action);

        // Admission compares the statement with the write. Only the cluster knows whether it has been withdrawn.
        if let Some(approval) = &attempt.approval {
            let claims = approval.claims();
            (question.key, question.fingerprint) = (Some(claims.key.clone()), Some(claims.fingerprint));
            question.expected_version.clone_from(&claims.expected_version);
            question.statement = Some(approval.encoded.to_string());
        }

        let doubt = match (cluster.ask(question).await, when_down) {
            (Ok(()), _) | (Err(VerifyError::Down(_)), OutagePolicy::GoOn) => None,
            // The client must wait for a newer grant, and not take this for the write's outcome.
            (Err(VerifyError::Refused(problem)), _) if problem.field.as_deref() == Some("freeze") => {
                let mut busy = Problem::new(ErrorCode::Busy, problem.detail);
                busy.field = Some("grant".to_owned());
                Some(Box::new(busy))
            }
            (Err(VerifyError::Refused(problem)), _) => Some(problem),
            (Err(VerifyError::Down(_)), OutagePolicy::Refuse) => {
                let detail = "cannot verify the lease because the cluster is unavailable; retry the request";
                Some(Box::new(Problem::new(ErrorCode::NoLeader, detail)))
            }
        };
        attempt.doubt = doubt.or(attempt.doubt);
        attempt
    }
}
