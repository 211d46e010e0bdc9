//! The meaning of a write's response for `retry_on_conflict`.
use crate::{
    ErrorKind,
    job::{Diagnosis, JobError, code_of},
    reads::{Final, Rejection},
};
use bytes::Bytes;
use http::{Response, header::CONTENT_TYPE};
use ringfence_protocol::ErrorCode;

/// With the value `final`, the gateway says that another invocation cannot help.
const CONFLICT_HEADER: &str = "ringfence-conflict";

const UNREAD: &str = "`retry_on_conflict` does not call its function again, because that has read nothing from this \
    database; make the reads behind the write inside the function, with the client that it gets";
const DRAFT: &str = "`retry_on_conflict` does not call its function again, because the write can be built on an earlier \
    step's result; run that step with `rerunnable_step`, let it read each changed resource at its own URL, and retry the \
    job. If the write does not use that result, read inside the function, and call `uses_drafts(false)` on the write";
const FINAL_AT_GATEWAY: &str = "`retry_on_conflict` does not call its function again, because that has not read this \
    object, or an earlier step's result applies; read the object inside the function, and run such a step with \
    `rerunnable_step`, or call `uses_drafts(false)` on the write if it does not use that result";
const EXHAUSTED: &str = "`retry_on_conflict` has given up, because every try was rejected; try again later";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reply {
    Stale,
    /// This copy of the write has had no effect.
    Busy,
    /// The response does not show the outcome, but that of a resend can.
    Lost,
    Other,
}

impl Reply {
    pub(crate) fn of(response: &Response<Bytes>) -> Self {
        if response.status().is_success() {
            return Self::Other;
        }
        let is_from_target = ["ringfence-outcome", "ringfence-state"]
            .iter()
            .any(|name| response.headers().contains_key(*name));

        let is_unknown = response.headers().get("ringfence-state").is_some_and(|state| state == "unknown");
        let is_problem =
            response.headers().get(CONTENT_TYPE).is_some_and(|it| it == "application/problem+json");
        let code = code_of(response).or_else(|| {
            Some(Rejection::parse(response.body()).error).filter(|it| is_problem && !it.is_empty())
        });

        match (code.map(|code| code.parse::<ErrorCode>().ok()), response.status().as_u16()) {
            (Some(Some(ErrorCode::StaleVersion)), _) => Self::Stale,
            // The gateway passes on a guard's response to its own resend.
            (Some(Some(ErrorCode::Busy)), _) if is_unknown => Self::Lost,
            (Some(Some(ErrorCode::Busy)), _) => Self::Busy,
            (Some(Some(ErrorCode::OperationInProgress)), _) => Self::Lost,
            // A proxy can give up on a request that the service still executes.
            (None, 502..=504) if !is_from_target => Self::Lost,
            _ => Self::Other,
        }
    }

    /// `was_lost` is whether an earlier copy got no outcome, about which `busy` says nothing.
    pub(crate) fn needs_resend(self, was_lost: bool) -> bool {
        self == Self::Lost || (self == Self::Busy && was_lost)
    }
}

/// A rejection after which the function can be called again.
#[derive(Debug)]
pub(crate) struct Conflict {
    response: Response<Bytes>,
    kind: ErrorKind,
    /// The reason that another invocation cannot help, with the remedy.
    final_advice: Option<&'static str>,
}

impl Conflict {
    /// `is_final` follows from the write's positions.
    pub(crate) fn of(response: &Response<Bytes>, is_final: Option<Final>) -> Option<Box<Self>> {
        let at_gateway = response.headers().get(CONFLICT_HEADER).is_some_and(|value| value == "final");
        let (kind, final_advice) = match (Reply::of(response), is_final) {
            (Reply::Stale, Some(Final::Unread)) => (ErrorKind::Stale, Some(UNREAD)),
            (Reply::Stale, Some(Final::Draft)) => (ErrorKind::Stale, Some(DRAFT)),
            (Reply::Stale, None) => (ErrorKind::Stale, at_gateway.then_some(FINAL_AT_GATEWAY)),
            (Reply::Busy, _) => (ErrorKind::Unavailable, None),
            (Reply::Lost | Reply::Other, _) => return None,
        };
        Some(Box::new(Self { response: response.clone(), kind, final_advice }))
    }

    pub(super) const fn is_final(&self) -> bool {
        self.final_advice.is_some()
    }

    pub(super) fn into_error(mut self) -> JobError {
        let advice = Some(self.final_advice.unwrap_or(EXHAUSTED));
        self.response.extensions_mut().insert(Diagnosis { kind: self.kind, advice });
        JobError::Status(Box::new(self.response))
    }
}
