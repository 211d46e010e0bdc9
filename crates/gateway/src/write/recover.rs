//! Settling an unknown outcome, by resends and then by a lookup.
use super::{
    Write,
    attempt::Begun,
    decide::{Resends, is_settled},
    responses::{self, labelled, replay},
};
use crate::{check::Landing, response::Buffered, syntax::headers::set, upstream::Sent};
use axum::response::Response;
use ringfence_protocol::{
    ErrorCode, OperationState, Problem,
    api::Operation,
    gateway::{AttemptOutcome, GatewayStatus},
};
use tokio::time::sleep;
use tracing::debug;

fn succeeded(status: &GatewayStatus) -> Option<&Operation> {
    status.operation.as_ref().filter(|operation| operation.state == OperationState::Succeeded)
}

fn record_resend(resends: &mut Resends, sent: Sent) {
    let first = resends.first.clone();
    resends.record(sent.response);
    // The rejection of a resend says nothing about the first send.
    if matches!(sent.outcome, AttemptOutcome::Failed | AttemptOutcome::NoEffect) {
        resends.first = first;
    }
}

impl Write<'_> {
    /// Returns either a success or an unknown outcome. Any other error would suggest that nothing was sent.
    pub(super) async fn recover(
        &self,
        operation: &Operation,
        mut status: GatewayStatus,
        last: Option<Buffered>,
    ) -> Response {
        if operation.ended_at.is_some() {
            debug!("the write is not resent: its operation has been archived");
            return responses::archived(operation);
        }

        let stored = operation.result.as_ref().and_then(Buffered::unconfirmed);
        let mut resends = Resends::new(stored, self.context.limits.wait(false));
        resends.record(last);
        let mut refusal = None;
        let mut proof = None;
        let mut is_rejected = false;

        loop {
            let pause = resends.next_pause(status.may_resend);
            if let Some(pause) = pause {
                sleep(pause).await;
            }

            // This also follows the last send, which may have been rejected because the first had just landed.
            match self.landing(&status).await {
                Ok(Landing::Open | Landing::Arrived) => {}
                Ok(Landing::Landed(response)) => proof = Some(response),
                Ok(Landing::Superseded) => {
                    status.may_resend = false;
                    is_rejected = true;
                }
                Err(problem) => refusal = Some(problem),
            }
            if pause.is_none() || is_rejected || proof.is_some() || refusal.is_some() {
                break;
            }

            debug!("resending the write: its outcome is unknown, and another send is safe");
            let (sent, after) = match self.start(operation, status.starts).await {
                Ok(Begun::Started(started)) => self.send(started).await,
                Ok(Begun::Found(found)) => {
                    debug!("the write is not resent: its operation can no longer start");
                    status = *found;
                    break;
                }
                Err(problem) => {
                    debug!(code = %problem.error, "the write is not resent: the attempt could not start");
                    refusal = Some(problem);
                    break;
                }
            };

            // A resend without an effect says nothing about the first send, unless the guard rejects that too.
            let is_demand_met = self.session.is_some_and(super::Session::has_met_demand);
            if (sent.outcome != AttemptOutcome::NoEffect || is_demand_met)
                && is_settled(sent.outcome, after.operation.as_ref().map(|it| it.state))
            {
                return self.settled_response(operation, sent, &after);
            }
            is_rejected = sent.outcome == AttemptOutcome::Failed;
            status = GatewayStatus { may_resend: after.may_resend && !is_rejected, ..after };
            record_resend(&mut resends, sent);
        }

        if let Some(response) = self.confirm_success(operation, &mut status, proof).await {
            return response;
        }

        debug!("the outcome stays unknown: no success could be confirmed");
        let response = match &self.session {
            Some(session) => {
                let is_new_write = !session.has_key && self.is_repeatable() && !is_rejected;
                unknown_transparent(operation, resends, status.may_resend || is_new_write, refusal.as_ref())
            }
            None => unknown_explicit(operation, resends, refusal.as_ref()),
        };
        labelled(response, operation, OperationState::Unknown, false)
    }

    /// Reports a success if `proof` or a lookup shows one. Returns the response if the operation has succeeded.
    async fn confirm_success(
        &self,
        operation: &Operation,
        status: &mut GatewayStatus,
        mut proof: Option<Buffered>,
    ) -> Option<Response> {
        if let Some(http) = self.backend.as_http()
            && succeeded(status).is_none()
            && proof.is_none()
        {
            proof = http.lookup(self.context, operation.id).await;
        }

        if let Some(proof) = proof {
            debug!("reporting a success: a read has found the write's result");
            let sent = Sent { outcome: AttemptOutcome::Succeeded, response: Some(proof) };
            *status = self.report(operation, None, &sent).await;
            // The stored response lacks its body if the preset hides fields.
            if succeeded(status).is_some() && !self.context.call.facts.hidden.is_empty() {
                return Some(self.settled_response(operation, sent, status));
            }
        }

        succeeded(status).map(replay)
    }
}

/// Returns what the upstream first responded, as the client would have got it without the gateway.
fn unknown_transparent(
    operation: &Operation,
    resends: Resends,
    may_resend: bool,
    refusal: Option<&Problem>,
) -> Response {
    let is_forbidden = resends.informative.as_ref().is_some_and(|response| response.forbids_resend);
    let retry_helps = may_resend && !is_forbidden && refusal.is_none_or(|refusal| refusal.retryable);
    match resends.first.and_then(Buffered::into_response) {
        Some(response) => responses::with_unknown_advice(response, operation, retry_helps),
        None => responses::unknown_without_response(operation, retry_helps, refusal),
    }
}

fn unknown_explicit(operation: &Operation, resends: Resends, refusal: Option<&Problem>) -> Response {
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
    if refusal.is_some_and(|refusal| refusal.error == ErrorCode::OutOfScope) {
        set(response.headers_mut(), "ringfence-action", &operation.action);
    }
    response
}
