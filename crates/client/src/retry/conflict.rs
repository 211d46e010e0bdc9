//! The conflicts after which `retry_on_conflict` calls its function again, or gives up.
use crate::{
    ErrorKind,
    job_error::JobError,
    kind::Diagnosis,
    reads::Final,
    verdict::{Earlier, Verdict},
};
use bytes::Bytes;
use http::Response;
use serde_json::Value;
use std::time::Duration;

const MAX_GRANT_DELAY: Duration = Duration::from_secs(10);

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
        if !Verdict::of(response, Earlier::None).is_conflict {
            return None;
        }

        let at_gateway = response.headers().get(CONFLICT_HEADER).is_some_and(|value| value == "final");
        let (kind, final_advice) = match is_final {
            _ if response.status().is_server_error() => (ErrorKind::Unavailable, None),
            Some(Final::Unread) => (ErrorKind::Stale, Some(UNREAD)),
            Some(Final::Draft) => (ErrorKind::Stale, Some(DRAFT)),
            None => (ErrorKind::Stale, at_gateway.then_some(FINAL_AT_GATEWAY)),
        };
        Some(Box::new(Self { response: response.clone(), kind, final_advice }))
    }

    /// Returns how long a guard behind a gateway will still reject grants, as it does after a restart of its database.
    pub(super) fn grant_delay(&self) -> Duration {
        let problem: Value = serde_json::from_slice(self.response.body()).unwrap_or_default();
        let delay_ms = problem["retry_after_ms"].as_u64().filter(|_| problem["field"] == "grant");
        Duration::from_millis(delay_ms.unwrap_or(0)).min(MAX_GRANT_DELAY)
    }

    pub(super) const fn is_final(&self) -> bool {
        self.final_advice.is_some()
    }

    pub(super) fn into_error(mut self) -> JobError {
        let advice = Some(self.final_advice.unwrap_or(EXHAUSTED).to_owned());
        self.response.extensions_mut().insert(Diagnosis { kind: self.kind, advice });
        JobError::Status(Box::new(self.response))
    }
}
