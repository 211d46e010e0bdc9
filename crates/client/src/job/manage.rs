//! Reading, listing and canceling jobs.
use crate::{ApiResponse, Call, Client, Error, Listing};
use ringfence_protocol::{
    ErrorCode, Reason, RunId,
    api::{JobDetails, JobFilter, JobState},
};

/// A job can expire, pause or continue between the read of its state and the request to end it.
const MAX_CANCEL_ROUNDS: usize = 3;

fn convert_pause(job: &mut JobDetails) {
    if job.is_paused && job.state == JobState::Expired {
        job.state = JobState::Paused;
    }
}

impl Client {
    /// Returns a job with its state, its attempts and its history.
    ///
    /// # Errors
    /// See [`Client::send`].
    pub async fn job(&self, id: RunId) -> Result<ApiResponse<JobDetails>, Error> {
        let mut response = self.ask(Call::get(format!("/v1/assignments/{id}"))).await?;
        convert_pause(&mut response.body);
        Ok(response)
    }

    /// Lists the jobs without their histories, oldest first.
    ///
    /// ```no_run
    /// # use ringfence_client::{Client, Error, job::JobFilter};
    /// # use std::time::Duration;
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// for job in client.jobs().state(JobFilter::Ready).await? {
    ///     let id = client.continue_job(job.id, Duration::ZERO).await?.body.id;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn jobs(&self) -> Listing<JobDetails> {
        Listing::new(self, "/v1/assignments", convert_pause)
    }

    /// Cancels a job through any of its IDs, which frees its write set and fences out its worker.
    ///
    /// Returns the job, whose state is `Canceled`, or `Finished` if it is too late. Repeating the call is safe.
    ///
    /// # Errors
    /// Returns `invalid_transition` if this client's take of `id` has failed, and that ID has expired or its job has stopped or
    /// continued under another. So a queue's late message cancels nothing. See also [`Client::send`].
    pub async fn cancel_job(&self, id: RunId) -> Result<ApiResponse<JobDetails>, Error> {
        self.cancel_by_id(id, None).await
    }

    /// Like [`Self::cancel_job`], whether or not this client's take of `id` has failed.
    ///
    /// With `only_this_id`, the job is returned unchanged if that ID has expired, or the job has stopped or continued under another.
    /// Without it, the job is always canceled.
    ///
    /// # Errors
    /// See [`Client::send`].
    pub async fn cancel_job_with(
        &self,
        id: RunId,
        only_this_id: bool,
    ) -> Result<ApiResponse<JobDetails>, Error> {
        self.cancel_by_id(id, Some(only_this_id)).await
    }

    async fn cancel_by_id(
        &self,
        id: RunId,
        only_this_id: Option<bool>,
    ) -> Result<ApiResponse<JobDetails>, Error> {
        let (reason, mut rounds) = (Reason::shortened("canceled"), 0);
        loop {
            // Reading it first also keeps the ID of an ordinary run from ending that run.
            let mut job = self.job(id).await?;
            if let Some(later) = job.body.continued_by {
                job = self.job(later).await?;
            }
            let JobDetails { id: latest, state, is_stopped, .. } = job.body;
            if matches!(state, JobState::Finished | JobState::Canceled) {
                return Ok(job);
            }
            let has_expired = state == JobState::Expired;
            match only_this_id {
                None => self.check_not_outdated(id, latest, has_expired || is_stopped)?,
                Some(true) if latest != id || has_expired || is_stopped => return Ok(job),
                Some(_) => {}
            }

            // Only a revocation cancels a job that has expired.
            let ended = if has_expired {
                self.api().revoke_run(latest, reason.clone(), None).await
            } else {
                self.api().end_run(latest, reason.clone(), None).await
            };
            rounds += 1;
            match ended {
                Ok(_) => return self.job(latest).await,
                Err(error)
                    if error.code() == Some(ErrorCode::InvalidTransition) && rounds < MAX_CANCEL_ROUNDS =>
                {
                    tracing::debug!(%latest, "the job has changed its state during the cancellation");
                }
                Err(error) => return Err(error),
            }
        }
    }
}

impl Listing<JobDetails> {
    /// Selects the jobs in a [`JobState`], or those that are [ready](JobFilter::Ready) or [stuck](JobFilter::Stuck).
    pub fn state(self, state: impl Into<JobFilter>) -> Self {
        self.filter("state", state.into().as_str())
    }

    /// Selects the jobs with exactly this name.
    pub fn name(self, name: &str) -> Self {
        self.filter("job", name)
    }
}
