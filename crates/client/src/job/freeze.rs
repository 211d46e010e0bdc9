//! The rejections that a freeze causes at a guard, a gateway and the cluster. They only delay a write.
use super::held::HeldJob;
use crate::{Call, hold::FREEZE_POLL, job_error::JobError, verdict::header};
use bytes::Bytes;
use http::Response;
use ringfence_protocol::{ErrorCode, Problem};
use serde_json::Value;

const FIELD: &str = "freeze";

pub(super) fn is_freeze(problem: &Problem) -> bool {
    problem.error == ErrorCode::Forbidden && problem.field.as_deref() == Some(FIELD)
}

impl HeldJob {
    /// Returns whether a write was rejected because the job's lease is frozen. `grant` is the lease's at that time.
    pub(super) async fn is_stopped_by_freeze(&self, response: &Response<Bytes>, grant: &str) -> bool {
        if !response.status().is_client_error() {
            return false;
        }
        let problem: Value = serde_json::from_slice(response.body()).unwrap_or_default();

        // A preset's error has no field, so only a new grant shows whether the lease is frozen.
        let may_be_freeze = header(response, "ringfence-error") == Some(ErrorCode::Forbidden.as_str())
            && (problem["field"] == FIELD || problem["category"].is_null());
        may_be_freeze && self.taken.renew_grant(grant).await && self.taken.is_frozen()
    }

    /// Waits for the end of the freeze that has stopped a claim. This polls with a read, because the audit journal
    /// records each rejection.
    pub(super) async fn wait_until_lifted(&self, problem: &Problem) -> Result<(), JobError> {
        tracing::warn!("waiting, because {}", problem.detail);
        loop {
            self.taken.authority()?;
            let status: Value = self.taken.client().ask(Call::get("/v1/freeze")).await?.body;
            let mut freezes = status["freezes"].as_array().into_iter().flatten();
            if !freezes.any(|freeze| freeze["scope"].as_str() == problem.resource.as_deref()) {
                return Ok(());
            }
            tokio::time::sleep(FREEZE_POLL).await;
        }
    }
}
