//! The start of a new write in explicit mode: one request claims the write and starts its first attempt.
use super::{
    Write,
    attempt::{REPORT_MARGIN_MS, Started, random_id},
    verdict,
};
use crate::{
    cluster::{Cluster, rejection},
    upstream::Connection,
};
use axum::response::Response;
use ringfence_protocol::{
    Problem,
    gateway::{GatewayBegin, GatewayClaim},
};
use tokio_util::task::TaskTracker;

impl Write<'_> {
    /// Like [`Self::claim_and_proceed`], with one log entry less. `connection` must have been open already, because
    /// a replay or a rejected caller must not wait for a new one.
    pub(super) async fn claim_and_start(
        &self,
        claim: &GatewayClaim,
        connection: Connection<'_>,
        tasks: &TaskTracker,
    ) -> Result<Response, Problem> {
        let call = self.context.call;
        let cluster = self.context.cluster;
        let begin = GatewayBegin {
            claim: claim.clone(),
            attempt: random_id(),
            timeout_ms: call.timeout_ms() + REPORT_MARGIN_MS,
            resend_within_ms: call.resend_within_ms(),
            checks_version: self.has_gateway_version(),
            needs_exclusive: call.needs_exclusive,
            needs_grant: call.upstream.guarded,
        };
        let attempt = begin.attempt;
        let deadline = self.attempt_deadline();

        let status = match cluster.call(&begin).await {
            Ok(status) => status,
            // If the start was committed after all, the resource would otherwise stay blocked.
            Err(error) if error.may_have_happened() => {
                verdict::log_cluster_error(&error);
                let client = cluster.client.clone();
                let credential = cluster.credential.to_owned();
                tasks.spawn(async move {
                    Cluster { client: &client, credential: &credential }.withdraw(&begin).await;
                });
                return Err(rejection(&error));
            }
            Err(error) => {
                verdict::log_cluster_error(&error);
                return Err(rejection(&error));
            }
        };

        // The cluster returns a fencing token only if this attempt may send.
        if let (Some(operation), Some(_)) = (status.operation.clone(), status.fence) {
            let started = Started { connection, operation, status, attempt, deadline };
            return Ok(self.execute(Box::new(started)).await);
        }

        drop(connection);
        self.proceed(claim, status).await
    }
}
