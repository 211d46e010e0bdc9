//! The reservation of a job's write set, with or without a wait.
use super::waiter::{Followed, QUEUED, Wait, clamped, refused};
use crate::{
    call::Call,
    client::Client,
    clock::millis,
    error::Error,
    response::{ApiResponse, decode},
};
use ringfence_protocol::{
    ErrorCode, OperationState, Problem,
    api::{Assignment, BATCH_POLL, RunState},
};
use std::time::Duration;

impl Client {
    /// Assigns or continues a job, with the request that `call` builds for a value of `wait_ms`.
    pub(crate) async fn reserve(
        &self,
        wait_ms: Option<u64>,
        call: impl Fn(Option<u64>) -> Call,
    ) -> Result<ApiResponse<Assignment>, Error> {
        let limit = clamped(wait_ms);
        if limit.is_zero() {
            return self.ask(call(wait_ms)).await;
        }

        let wait = Wait::new(self, limit);
        let result = tokio::select! {
            biased;
            result = Box::pin(wait.for_job(limit, &call)) => result,
            never = Box::pin(wait.report()) => match never {},
        };
        match result {
            Err(error) => Err(Box::pin(self.cancellation_behind(&error)).await.unwrap_or(error)),
            reserved => reserved,
        }
    }

    /// Returns the error for a job that was canceled during its wait, of which the cluster reports only the ended run.
    async fn cancellation_behind(&self, error: &Error) -> Option<Error> {
        let run = error.problem().filter(|it| it.error == ErrorCode::RunEnded)?.run?;
        if self.api().run(run).await.ok()?.body.state == RunState::Expired {
            return None;
        }
        let detail = format!("the job {run} was canceled while it waited for its write set");
        let mut problem = Problem::new(ErrorCode::AssignmentExpired, detail);
        (problem.run, problem.state) = (Some(run), Some(OperationState::Canceled));
        Some(refused(Box::new(problem)))
    }
}

impl Wait<'_> {
    async fn for_job(
        &self,
        mut limit: Duration,
        call: &impl Fn(Option<u64>) -> Call,
    ) -> Result<ApiResponse<Assignment>, Error> {
        loop {
            let error = match self.request_reservation(limit, call).await {
                Err(error) if self.has_lost_position(&error) => error,
                result => return result,
            };
            limit = self.next_limit(&error).await.ok_or(error)?;
        }
    }

    async fn request_reservation(
        &self,
        limit: Duration,
        call: &impl Fn(Option<u64>) -> Call,
    ) -> Result<ApiResponse<Assignment>, Error> {
        let blocking = call(Some(millis(limit)));
        let reply = self.submit(blocking.clone().prefer(BATCH_POLL)).await?;
        let mut response = decode::<Assignment>(reply.response)?;
        if response.status != QUEUED {
            return Ok(response);
        }

        let reservation = response.body.reservation.take().ok_or_else(|| Error::Unreadable {
            status: QUEUED,
            detail: "the queued job has no reservation".to_owned(),
        })?;
        if let Followed::Blocked(reply) = self.follow(reservation, response.body.id, blocking, None).await? {
            return decode(reply.response);
        }
        response.raw = serde_json::json!(response.body).to_string().into();
        response.status = 200;
        Ok(response)
    }
}
