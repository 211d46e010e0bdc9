//! The errors of a job, and the next step for each response that does not confirm a write.
use crate::{
    error::Error,
    first_write::FirstWrite,
    kind::{Diagnosis, ErrorKind},
    lost::Lost,
    pending::PendingApproval,
    reads::Rejection,
    response::excerpt,
    transport::SendError,
    verdict::{evidence, header},
};
use bytes::Bytes;
use http::Response;
use ringfence_protocol::{ErrorCode, Problem, api::FindingKind};
use serde::Deserialize;
use std::fmt;

/// An error of a job.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JobError {
    /// A request to the cluster failed, or the job's history does not permit the call.
    #[error(transparent)]
    Cluster(#[from] Error),
    /// This worker has lost the job.
    #[error(transparent)]
    Lost(#[from] Lost),
    /// A request to a service got no response.
    #[error(transparent)]
    Send(#[from] SendError),
    /// The service did not confirm the write. The message has its reason and the next step, so a model can act on it.
    #[error("{}", describe(.0))]
    Status(Box<Response<Bytes>>),
    /// An earlier request of this step took effect, and this one did not. The error has the resources that it has
    /// created, and its response if the service can still return it.
    #[error(
        "an earlier request of this write has taken effect; handle this error, in a job inside the step, and continue with \
         its `created` resources or its `response`, which a route without a guard does not store"
    )]
    AlreadyWritten(Box<FirstWrite>),
    /// The function of this step returned although its write had no effect, and the worker has no response to it. The step
    /// can run again.
    #[error(
        "the step `{0}` returned, but its write was not confirmed; return the write's error from the step"
    )]
    Unconfirmed(String),
    /// The write awaits a decision, and has had no effect. If this error leaves `WorkerBuilder::with`, the job pauses.
    #[error(
        "the write awaits the approval {}; pause the job, or call the step again after the decision. To get the guard's 409 instead, call `request_approval(false)` on the write",
        .0.id()
    )]
    ApprovalPending(PendingApproval),
    /// A person or a rule has denied the write, for this reason. The same write is denied again.
    #[error("the write was denied: {0}")]
    ApprovalDenied(String),
}

impl JobError {
    /// Returns the error for a rejection, with a next step that only the job knows.
    pub(crate) fn with_advice(mut response: Box<Response<Bytes>>, advice: Option<String>) -> Self {
        if advice.is_some() {
            let kind = diagnose(&response).0;
            response.extensions_mut().insert(Diagnosis { kind, advice });
        }
        Self::Status(response)
    }

    /// Returns the kind of this error.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Cluster(error) => error.kind(),
            Self::Lost(lost) => ErrorKind::of_lost(lost),
            Self::Send(SendError::NotSent(_)) => ErrorKind::Unavailable,
            Self::Send(SendError::NoAnswer(_)) => ErrorKind::OutcomeUnknown,
            Self::Status(response) => {
                response.extensions().get::<Diagnosis>().map_or_else(|| diagnose(response).0, |it| it.kind)
            }
            Self::ApprovalPending(_) => ErrorKind::ApprovalPending,
            Self::ApprovalDenied(_) => ErrorKind::ApprovalDenied,
            Self::AlreadyWritten(_) | Self::Unconfirmed(_) => ErrorKind::Other,
        }
    }

    /// Returns the code, detail and resource with which a guard, the gateway or the cluster has rejected the request.
    ///
    /// A service's own error has none. Read the response in [`Self::Status`] for that.
    #[must_use]
    pub fn problem(&self) -> Option<Problem> {
        if let Self::Cluster(error) = self {
            return error.problem().cloned();
        }
        let Self::Status(response) = self else { return None };
        serde_json::from_slice(response.body()).ok()
    }

    /// Returns the IDs of the resources that a guard's 412 or 428 names, such as `shop/products/7`.
    ///
    /// Read each at its own URL, and then decide again. The list is empty for any other error.
    #[must_use]
    pub fn resources_to_read(&self) -> Vec<String> {
        if let Self::Status(response) = self {
            Rejection::parse(response.body()).resources
        } else {
            Vec::new()
        }
    }
}

/// The members that identify a body as an error of ringfence. A service's own error can have a member `error` too.
#[derive(Deserialize)]
struct Coded {
    pub(crate) error: String,
    detail: String,
    #[serde(rename = "category")]
    _category: String,
    resource: Option<String>,
}

/// Returns the code of a guard's or the gateway's error. A preset's error format has it only in a header.
fn code_of(response: &Response<Bytes>) -> Option<String> {
    let in_body = || Some(serde_json::from_slice::<Coded>(response.body()).ok()?.error);
    header(response, "ringfence-error").map(str::to_owned).or_else(in_body)
}

/// Returns the kind of a response that does not confirm its write, and the next step.
fn diagnose(response: &Response<Bytes>) -> (ErrorKind, &'static str) {
    use ErrorCode::{
        ActionNotPermitted, ApprovalDenied, ApprovalPending, ApprovalRequired, Busy, GrantExpired,
        LeaseEnded, OutOfScope, RunEnded, StaleFence, StaleVersion, WriteSetConflict,
    };

    let code = code_of(response).and_then(|code| code.parse::<ErrorCode>().ok());
    match (evidence(response), code, response.status().as_u16()) {
        (None, ..) => (
            ErrorKind::OutcomeUnknown,
            "The write may have taken effect. Send the same request again, or let the job fail and retry",
        ),
        (Some(FindingKind::Done), ..) => {
            (ErrorKind::Other, "A write under this key has taken effect, so do not repeat it")
        }
        (_, Some(StaleVersion), _) | (.., 412) => {
            (ErrorKind::Stale, "Read the current data, and base a new request on it")
        }
        (_, Some(ApprovalPending), _) => {
            (ErrorKind::ApprovalPending, "Pause the job, or call the step again after the decision")
        }
        (_, Some(ApprovalDenied), _) => (ErrorKind::ApprovalDenied, "The denial is final, so do not retry"),
        (_, Some(ApprovalRequired), _) => (ErrorKind::Other, "A person must approve the write first"),
        (_, Some(StaleFence | LeaseEnded | RunEnded), _) => {
            (ErrorKind::LeaseLost, "Stop this attempt, because it no longer holds the job")
        }
        (_, Some(Busy | GrantExpired | WriteSetConflict), _) | (.., 425 | 429 | 503) => {
            (ErrorKind::Unavailable, "Wait, and then send the same request again")
        }
        (_, Some(OutOfScope | ActionNotPermitted), _) => (
            ErrorKind::Other,
            "The job's write set does not permit this write, so do not retry it in this job",
        ),
        (.., 428) => (ErrorKind::Other, "Read the data through the job first, and base a new request on it"),
        (.., 401) => (ErrorKind::Other, "Check the worker's credential for this service"),
        (.., 403) => (ErrorKind::Other, "The service does not permit this write, so do not retry it"),
        (.., 300..=399) => (ErrorKind::Other, "A job follows no redirect, so use the final URL"),
        _ => (ErrorKind::Other, "Correct the request, or continue without this write"),
    }
}

fn describe(response: &Response<Bytes>) -> String {
    let mut summary = format!("the write got the status {}", response.status());
    let (reason, resource) = match serde_json::from_slice::<Coded>(response.body()) {
        Ok(problem) => (problem.detail, problem.resource),
        Err(_) => (excerpt(response.body()), None),
    };
    summary.extend(code_of(response).map(|code| format!(" ({code})")));
    summary.extend(resource.map(|resource| format!(" for {resource}")));
    summary.extend((!reason.is_empty()).then(|| format!(": {}", reason.trim_end_matches('.'))));

    let mut sentences = vec![summary];
    let Rejection { resources, same_body, .. } = Rejection::parse(response.body());
    if let Some(Diagnosis { advice, .. }) = response.extensions().get() {
        sentences.extend(advice.clone());
    } else if !same_body {
        sentences.push(diagnose(response).1.to_owned());
        sentences.extend((!resources.is_empty()).then(|| format!("Read: {}", resources.join(", "))));
    }
    sentences.join(". ")
}

pub(crate) fn invalid(error: impl fmt::Display) -> JobError {
    Error::Invalid(error.to_string()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(status: u16, body: impl Into<Bytes>) -> Response<Bytes> {
        Response::builder().status(status).body(body.into()).unwrap()
    }

    fn rejection(code: ErrorCode) -> JobError {
        let problem = Problem::new(code, "the guard's reason").with_resource("shop/orders/7");
        JobError::Status(Box::new(response(code.status(), serde_json::to_vec(&problem).unwrap())))
    }

    #[test]
    fn a_rejection_keeps_the_code_the_detail_and_the_resource() {
        let error = rejection(ErrorCode::StaleVersion);
        assert_eq!(
            error.to_string(),
            "the write got the status 412 Precondition Failed (stale_version) for shop/orders/7: the guard's reason. \
             Read the current data, and base a new request on it"
        );
        assert_eq!(error.problem().unwrap().resource.as_deref(), Some("shop/orders/7"));
    }

    #[test]
    fn each_code_has_its_kind_and_next_step() {
        for (code, kind, advice) in [
            (ErrorCode::PreconditionRequired, ErrorKind::Other, "through the job first"),
            (ErrorCode::OutOfScope, ErrorKind::Other, "write set does not permit"),
            (ErrorCode::Forbidden, ErrorKind::Other, "do not retry"),
            (ErrorCode::InvariantViolated, ErrorKind::Other, "Correct the request"),
            (ErrorCode::StaleFence, ErrorKind::LeaseLost, "Stop this attempt"),
            (ErrorCode::ApprovalPending, ErrorKind::ApprovalPending, "after the decision"),
            (ErrorCode::ApprovalDenied, ErrorKind::ApprovalDenied, "final"),
            (ErrorCode::RateLimited, ErrorKind::Unavailable, "same request again"),
            (ErrorCode::OperationInProgress, ErrorKind::OutcomeUnknown, "same request again"),
        ] {
            let error = rejection(code);
            assert_eq!(error.kind(), kind, "{code}");
            assert!(error.to_string().contains(advice), "{error}");
        }
    }

    #[test]
    fn a_guard_that_wants_a_newer_grant_is_unavailable() {
        let mut problem = Problem::new(ErrorCode::Busy, "the policy has changed");
        problem.field = Some("grant".to_owned());
        let error = JobError::Status(Box::new(response(503, serde_json::to_vec(&problem).unwrap())));
        assert_eq!(error.kind(), ErrorKind::Unavailable);
    }

    #[test]
    fn only_a_throttled_or_unknown_write_is_to_be_sent_again() {
        for status in 300..600 {
            let text = JobError::Status(Box::new(response(status, ""))).to_string();
            let can_succeed = matches!(status, 302 | 303 | 408 | 425 | 429 | 499..);
            assert_eq!(text.contains("again"), can_succeed, "{text}");
        }
    }

    #[test]
    fn a_services_own_error_is_quoted_and_not_taken_for_a_code() {
        let error = JobError::Status(Box::new(response(403, r#"{"error":"stale_fence"}"#)));
        assert_eq!((error.kind(), error.problem()), (ErrorKind::Other, None));
        assert!(
            error.to_string().contains(r#"403 Forbidden: {"error":"stale_fence"}. The service"#),
            "{error}"
        );
    }

    #[test]
    fn a_presets_error_has_its_code_in_a_header() {
        let mut response = response(409, "<Error/>");
        response.headers_mut().insert("ringfence-error", "approval_denied".parse().unwrap());
        assert_eq!(JobError::Status(Box::new(response)).kind(), ErrorKind::ApprovalDenied);
    }
}
