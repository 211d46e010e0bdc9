//! The reservation of a job's write set, with or without a wait.
use super::{Followed, QUEUED, Wait, clamped, millis};
use crate::{
    call::Call,
    client::Client,
    error::Error,
    response::{ApiResponse, decode},
};
use ringfence_protocol::api::{Assignment, BATCH_POLL};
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
        tokio::select! {
            biased;
            result = Box::pin(wait.for_job(limit, &call)) => result,
            never = Box::pin(wait.report()) => match never {},
        }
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
