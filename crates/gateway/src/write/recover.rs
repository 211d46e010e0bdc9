//! Settling an unknown outcome, by resends and then by a lookup.
use super::{
    Write,
    decide::Resends,
    responses::{self, labelled, replay},
};
use crate::{response::Buffered, syntax::headers::set, upstream::Sent};
use axum::response::Response;
use ringfence_protocol::{
    ErrorCode, OperationState,
    api::Operation,
    gateway::{AttemptOutcome, GatewayStatus},
};
use std::time::Duration;
use tokio::time::sleep;

fn succeeded(status: &GatewayStatus) -> Option<&Operation> {
    status.operation.as_ref().filter(|operation| operation.state == OperationState::Succeeded)
}

impl Write<'_> {
    /// Returns either a success or an unknown outcome. Any other error would suggest that nothing was sent.
    pub(super) async fn recover(
        &self,
        operation: &Operation,
        mut status: GatewayStatus,
        last: Option<Buffered>,
    ) -> Response {
        let stored = operation.result.as_ref().and_then(Buffered::unconfirmed);
        let mut resends = Resends::new(stored, Duration::from_millis(self.context.limits.wait_ms));
        resends.record(last);
        let mut lacks_lease = false;
        while let Some(pause) = resends.next_pause(status.may_resend) {
            sleep(pause).await;
            let (sent, after) = match self.attempt(operation, status.starts).await {
                Ok(attempt) => attempt,
                Err(problem) => {
                    lacks_lease = problem.error == ErrorCode::OutOfScope;
                    break;
                }
            };
            if sent.outcome == AttemptOutcome::Succeeded && succeeded(&after).is_some() {
                return self.settled(operation, sent, &after);
            }
            status = GatewayStatus {
                may_resend: after.may_resend && sent.outcome != AttemptOutcome::Failed,
                ..after
            };
            resends.record(sent.response);
        }
        if let Some(http) = self.backend.as_http()
            && succeeded(&status).is_none()
            && let Some(proof) = http.lookup(self.context, operation.id).await
        {
            let sent = Sent { outcome: AttemptOutcome::Succeeded, response: Some(proof) };
            status = self.report(operation, None, &sent).await;
        }
        if let Some(current) = succeeded(&status) {
            return replay(current);
        }
        let Resends { last, informative, .. } = resends;
        // A client would take a 2xx or 3xx for success, and a 4xx for a definite failure.
        let upstream_error =
            last.clone().filter(|last| last.status.is_server_error()).and_then(Buffered::into_response);
        let mut response =
            upstream_error.unwrap_or_else(|| responses::unsettled(operation, informative.as_ref()));
        if let Some(wait) = last.as_ref().and_then(|last| last.headers.get("retry-after")) {
            response.headers_mut().insert("retry-after", wait.clone());
        }
        // As with `out_of_scope`, this header asks the agent for a lease.
        if lacks_lease {
            set(response.headers_mut(), "ringfence-action", &operation.action);
        }
        labelled(response, operation, OperationState::Unknown, false)
    }
}
