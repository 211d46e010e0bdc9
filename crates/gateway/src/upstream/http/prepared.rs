//! Sending one write, after a preview if the upstream's guard needs an approval statement.
use super::{
    Http, Purpose, Reserved,
    incoming::{masked, receive},
    outcome::{Preview, classify_preview, classify_write, unapproved_command},
    outgoing::{body_of, build, write_headers},
};
use crate::{
    request::Call,
    response::{Buffered, errors},
    syntax::headers::set,
    upstream::{
        Attempt, Context, Sent,
        error::{
            SendError::{self, MaybeSent, NotSent},
            UpstreamError,
        },
    },
};
use axum::body::Body;
use http::{HeaderMap, Request};
use ringfence_protocol::{
    APPROVAL_HEADER, PREVIEW_HEADER,
    gateway::{AttemptOutcome, GatewayStatement},
};
use serde_json::Value;
use std::ops::ControlFlow;
use tokio::time::timeout_at;

/// One write, with its open connection.
pub(crate) struct Prepared<'a> {
    http: &'a Http,
    connection: Reserved,
}

impl Http {
    pub(in crate::upstream) async fn prepare(
        &self,
        context: Context<'_>,
    ) -> Result<Prepared<'_>, UpstreamError> {
        let connection = self.reserve(Purpose::of_write(context.call), context.secrets).await?;
        Ok(Prepared { http: self, connection })
    }

    pub(in crate::upstream) fn prepare_idle(&self, context: Context<'_>) -> Option<Prepared<'_>> {
        let connection = self.reserve_idle(Purpose::of_write(context.call), context.secrets)?;
        Some(Prepared { http: self, connection })
    }
}

impl Prepared<'_> {
    pub(in crate::upstream) async fn send(
        mut self,
        context: Context<'_>,
        attempt: &Attempt,
    ) -> Result<Sent, SendError> {
        let call = context.call;
        let mut headers = write_headers(call, attempt).map_err(NotSent)?;
        let mut statement = None;
        if call.upstream.guarded && attempt.is_approved {
            match self.statement(context, attempt, headers.clone()).await? {
                ControlFlow::Continue(token) => set(&mut headers, APPROVAL_HEADER, statement.insert(token)),
                ControlFlow::Break(sent) => return Ok(sent),
            }
        }
        let request = self.build(call, attempt, headers)?;
        self.http.refresh(&mut self.connection, attempt.deadline).await?;
        let response = timeout_at(attempt.deadline, self.connection.send(request)).await;
        let response =
            receive(context, response.map_err(|_| MaybeSent(UpstreamError::Timeout))??, attempt.deadline)
                .await;
        self.http.note_status(response.status).await;
        self.http.note_response(call, &response).await;
        if response.is_complete {
            self.connection.release().await;
        }
        let outcome = classify_write(call, &response, attempt.is_resend);
        let forbids_resend = outcome == AttemptOutcome::Unknown && errors::is_stored_result(call, &response);
        Ok(sent(context, attempt, statement.as_deref(), outcome, Buffered { forbids_resend, ..response }))
    }

    fn build(
        &self,
        call: &Call<'_>,
        attempt: &Attempt,
        mut headers: HeaderMap,
    ) -> Result<Request<Body>, SendError> {
        ringfence_client::fit_headers(&mut headers);
        let body = body_of(call, attempt.operation).map_err(|_| NotSent(UpstreamError::Body))?;
        build(call, call.method.clone(), &call.target, headers, body, &self.connection.credential)
            .map_err(NotSent)
    }

    /// Sends the write without a statement, on another connection than the one that is reserved for it.
    async fn send_unapproved(
        &self,
        context: Context<'_>,
        attempt: &Attempt,
        headers: HeaderMap,
    ) -> Result<Buffered, SendError> {
        let request = self.build(context.call, attempt, headers)?;
        let connection =
            timeout_at(attempt.deadline, self.http.pool.take_or_connect(Purpose::of_write(context.call)))
                .await;
        let connection = connection.unwrap_or(Err(UpstreamError::Timeout)).map_err(NotSent)?;
        let response = timeout_at(attempt.deadline, connection.stream(request)).await;
        Ok(receive(context, response.map_err(|_| MaybeSent(UpstreamError::Timeout))??, attempt.deadline)
            .await)
    }

    /// Obtains the approval statement, which must name the command as the guard derives it.
    ///
    /// Breaks with the result of the attempt if the write must not follow, because the preview may have executed it.
    async fn statement(
        &self,
        context: Context<'_>,
        attempt: &Attempt,
        mut headers: HeaderMap,
    ) -> Result<ControlFlow<Sent, String>, SendError> {
        let call = context.call;
        if attempt.is_command_known {
            return sign(context, attempt, &Value::Null).await.map(ControlFlow::Continue);
        }

        set(&mut headers, PREVIEW_HEADER, "true");
        let response = self.send_unapproved(context, attempt, headers.clone()).await?;
        let stop =
            |outcome, response| Ok(ControlFlow::Break(sent(context, attempt, None, outcome, response)));
        let command = match classify_preview(&call.route.status, &response) {
            Preview::Command(command) => command,
            Preview::Rejected if !response.mentions("invalid_precondition") => call.body.fields.clone(),
            // The guard has no previews. It rejects the write itself and names the command, unless it needs no statement.
            Preview::Rejected => {
                headers.remove(PREVIEW_HEADER);
                let response = self.send_unapproved(context, attempt, headers).await?;
                match unapproved_command(&response, &call.body.fields) {
                    Some(command) => command,
                    None => return stop(classify_write(call, &response, attempt.is_resend), response),
                }
            }
            Preview::Lost => return stop(AttemptOutcome::Unknown, response),
            Preview::Executed(outcome) => {
                tracing::warn!(
                    upstream = call.name,
                    route = call.route.path,
                    "the route ignored `Ringfence-Preview`; add the guard to it, or remove `guarded`"
                );
                return stop(
                    outcome,
                    Buffered { forbids_resend: outcome == AttemptOutcome::Unknown, ..response },
                );
            }
        };
        sign(context, attempt, &command).await.map(ControlFlow::Continue)
    }
}

async fn sign(context: Context<'_>, attempt: &Attempt, command: &Value) -> Result<String, SendError> {
    let request = GatewayStatement { operation: attempt.operation, command: command.into() };
    let status = timeout_at(attempt.deadline, context.cluster.call(&request)).await;
    status
        .ok()
        .and_then(Result::ok)
        .and_then(|status| status.token)
        .ok_or(NotSent(UpstreamError::NoStatement))
}

/// Masks the upstream's secrets, and the tokens that only this request carried.
fn sent(
    context: Context<'_>,
    attempt: &Attempt,
    statement: Option<&str>,
    outcome: AttemptOutcome,
    response: Buffered,
) -> Sent {
    let tokens: Vec<_> = attempt.grant.as_deref().into_iter().chain(statement).collect();
    Sent { outcome, response: Some(masked(context.call, &context.secrets.mask_with(&tokens), response)) }
}
