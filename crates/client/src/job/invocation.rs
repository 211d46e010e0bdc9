//! The write of a step while an invocation of `retry_on_conflict` has it.
use super::write::JobWrite;
use crate::{
    SendError,
    job_error::{JobError, invalid},
    reads::{TaskReads, WriteReads},
    retry::{CALL_HEADER, Conflict, Invocation, MAX_RESENDS, wait_to_resend},
    verdict::{Earlier, Verdict},
};
use bytes::Bytes;
use http::{Request, Response};
use ringfence_protocol::{api::FindingKind, idempotency::IdempotencyKey};

impl JobWrite<'_> {
    /// Makes the write, and tells the invocation if that has had no effect.
    pub(super) async fn dispatch_in(
        &mut self,
        invocation: &Invocation,
        mut request: Request<Bytes>,
        target: Option<String>,
    ) -> Result<Response<Bytes>, JobError> {
        if let Some(call) = self.task.as_ref().and_then(TaskReads::call_header).filter(|_| target.is_none()) {
            request.headers_mut().insert(CALL_HEADER, call.parse().map_err(invalid)?);
        }
        invocation.begin_write()?;
        let result = self.dispatch(&request, target).await;

        let is_final = self.positions.as_ref().and_then(WriteReads::is_final);
        if let Err(JobError::Status(response)) = &result
            && let Some(conflict) = Conflict::of(response, is_final)
        {
            invocation.release(Some(conflict));
        } else if !self.has_written
            && (!self.is_in_doubt || self.last_evidence == Some(FindingKind::Rejected))
        {
            invocation.release(None);
        }
        result
    }

    /// Returns whether to resend an invocation's write, because its response was lost. `resends` counts the earlier ones.
    pub(super) async fn wait_if_lost(
        &mut self,
        result: &Result<Response<Bytes>, JobError>,
        resends: &mut u32,
    ) -> Result<bool, JobError> {
        let Some(invocation) = &self.invocation else { return Ok(false) };
        let last = match result {
            Err(JobError::Send(error)) if *resends > 0 || matches!(error, SendError::NoAnswer(_)) => {
                error.to_string()
            }
            Err(JobError::Status(response))
                if Verdict::of(response, Earlier::followed(*resends > 0)).needs_resend =>
            {
                format!("the status {}", response.status())
            }
            Ok(_) | Err(_) => return Ok(false),
        };

        if *resends == MAX_RESENDS {
            // The last send's rejection says nothing about the first.
            (self.finding, self.last_evidence) = (None, None);
            let error = invocation.note_unknown(IdempotencyKey::from_text(&self.entry.key).ok(), &last);
            return Err(SendError::NoAnswer(error.to_string()).into());
        }
        *resends += 1;
        wait_to_resend(self.job.lease(), *resends).await?;
        tracing::debug!(resends, last, "the write's response was lost, so it is resent");
        Ok(true)
    }

    /// Prepares for the next invocation, which can decide on another write or on none.
    ///
    /// If a send of the rejected write can still arrive, the cluster keeps its key, and does not finish the step
    /// without it.
    #[cfg_attr(not(feature = "reqwest"), expect(dead_code, reason = "the call needs the HTTP client"))]
    pub(super) fn forget_conflict(&mut self) {
        // The request for approval has the old positions, so the next write needs another key.
        let is_approval_stale = self.stale.take().is_some() && self.entry.approval_operation.is_some();
        if let Some(finding) = self.finding.as_mut().filter(|_| is_approval_stale && !self.is_in_doubt) {
            finding.kind = FindingKind::Spent;
        }
        self.is_unconfirmed = false;
    }
}
