//! A guard's rejection of one send: whether it holds for the earlier sends, and which advice the client gets.
use super::Write;
use crate::{
    response::Buffered,
    syntax::headers::set,
    upstream::{Attempt, Sent},
};
use http::StatusCode;
use ringfence_messages::text::of_outdated_draft;
use ringfence_protocol::{
    CONFLICT_HEADER, ErrorCode, OperationState,
    api::{LookupRecord, Operation},
    gateway::{AttemptOutcome, GatewayStatus},
};
use serde_json::Value;
use tracing::debug;

/// The finding about the sends before a rejected one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EarlierSends {
    /// None has had another outcome, or can still have one.
    Excluded,
    /// A further resend can get the response of one, or one to its lookup.
    Open,
    /// There are none, or the upstream cannot fence them out.
    Unfenced,
}

impl Write<'_> {
    /// Acts on a guard's rejection before it is reported. Returns whether a lookup has shown that it holds for every
    /// send.
    pub(super) async fn take_rejection(
        &self,
        sent: &mut Sent,
        operation: &Operation,
        attempt: &Attempt,
        status: &GatewayStatus,
    ) -> bool {
        let earlier = self.fence_earlier_sends(sent, attempt, status).await;
        self.take_demand(sent, operation, attempt.is_approved);

        if earlier == EarlierSends::Open {
            debug!(
                "the rejection settles nothing: the lookup has got no response, or has found an earlier send"
            );
            sent.outcome = AttemptOutcome::NoEffect;
        } else if sent.outcome == AttemptOutcome::Failed
            && let Some((session, response)) = self.session.zip(sent.response.as_mut())
        {
            self.explain_outdated_draft(response, operation, &status.drafted_resources);
            session.note_guard_response(self.context.call, response);
        }
        earlier == EarlierSends::Excluded
    }

    /// This follows the rejection of a resend. Before the resend, it could stop a running handler between two commits.
    async fn fence_earlier_sends(
        &self,
        sent: &Sent,
        attempt: &Attempt,
        status: &GatewayStatus,
    ) -> EarlierSends {
        let has_earlier = status.guard.as_ref().is_some_and(|terms| terms.attempts.len() > 1);
        let grant = status.lookup_grant.as_deref().filter(|_| has_earlier);
        let Some((http, grant)) = self.backend.as_http().zip(grant) else { return EarlierSends::Unfenced };

        // A guard that has stored the rejection gives it to every send.
        let code = sent.response.as_ref().map(|response| response.status.as_u16());
        let is_same = |record: &LookupRecord| record.state == OperationState::Failed && record.status == code;
        match http.ask_guard(self.context, attempt, grant).await {
            Some(found) if !found.fenced => EarlierSends::Unfenced,
            Some(found) if found.records.values().all(is_same) => EarlierSends::Excluded,
            Some(_) | None => EarlierSends::Open,
        }
    }

    /// Replaces the advice of a 412 if a draft binds a changed resource. The guard knows no drafts, and advises a read.
    fn explain_outdated_draft(&self, response: &mut Buffered, operation: &Operation, drafted: &[String]) {
        if drafted.is_empty() || response.status != StatusCode::PRECONDITION_FAILED {
            return;
        }
        let problem = response.decompressed().and_then(|body| serde_json::from_slice::<Value>(&body).ok());
        let Some(mut problem) = problem.filter(|it| it["error"] == ErrorCode::StaleVersion.as_str()) else {
            return;
        };

        // The client's own version takes the place of that resource's position.
        let call = self.context.call;
        let has_version = call.version.is_some() || call.headers.contains_key("if-match");
        let is_bound = |name: &&str| {
            drafted.iter().any(|it| it == name) && !(has_version && *name == operation.resource.as_str())
        };
        let changed = problem["resources"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let bound = changed.filter(is_bound).collect::<Vec<_>>().join(", ");
        if bound.is_empty() {
            return;
        }

        problem["detail"] =
            of_outdated_draft(&format!("{bound} changed after the read behind the draft")).into();
        response.body = Some(problem.to_string().into_bytes());
        response.headers.remove("content-encoding");
        set(&mut response.headers, CONFLICT_HEADER, &"final");
    }
}
