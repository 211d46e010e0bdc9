//! Verifies a grant with the cluster.
use super::Guard;
use crate::{
    idempotency::attempt::Attempt,
    verify::online::{Cluster, OutagePolicy, VerifyError},
};
use ringfence_protocol::{ErrorCode, Problem, api::Verify};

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
