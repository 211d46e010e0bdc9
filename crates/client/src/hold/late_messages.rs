//! Keeps the handler of a late message from canceling a job that has continued under another ID.
use crate::{Client, Error, ErrorKind, client::failed_takes::PendingTake};
use ringfence_protocol::{ErrorCode, Problem, RunId};

impl Client {
    /// Keeps the second delivery of a message from counting as a failure, which would stop a later cancel of the job.
    pub(super) async fn excuse_duplicate(&self, mut take: PendingTake<'_>, error: &Error) {
        let Some(problem) = error.problem() else { return };

        // The holder may be another task of this client, whose own take still counts.
        if problem.error == ErrorCode::WriteSetConflict {
            take.counts = false;
        }

        // Once a paused job has continued, the message is a late one.
        let is_paused = ErrorKind::of_problem(problem) == ErrorKind::JobPaused;
        if is_paused && !self.latest_id(take.id).await.is_ok_and(|latest| latest != take.id) {
            take.counts = false;
            self.failed_takes.remove(take.id);
        }
    }

    async fn latest_id(&self, id: RunId) -> Result<RunId, Error> {
        match Box::pin(self.job(id)).await {
            Ok(response) => Ok(response.body.continued_by.unwrap_or(response.body.id)),
            // The ID is not that of a job, or the job has been evicted.
            Err(error) if error.code() == Some(ErrorCode::NotFound) => Ok(id),
            Err(error) => Err(error),
        }
    }

    /// Fails if this client's take of `id` has failed and the job has continued. Ending an ID that was paused would
    /// also end the later one.
    pub(crate) async fn check_not_late(&self, id: RunId) -> Result<(), Error> {
        if !self.failed_takes.contains(id) {
            return Ok(());
        }
        self.check_not_outdated(id, self.latest_id(id).await?, false)
    }

    /// Fails if this client's take of `id` has failed, and its job has continued under `latest` or still can.
    pub(crate) fn check_not_outdated(
        &self,
        id: RunId,
        latest: RunId,
        has_expired: bool,
    ) -> Result<(), Error> {
        if !self.failed_takes.contains(id) || (latest == id && !has_expired) {
            return Ok(());
        }

        let fate = if latest == id {
            "its job has expired or stopped, but can be continued".to_owned()
        } else {
            format!("{latest} continues its job")
        };
        let detail = format!(
            "the job was not canceled, because this client's take of {id} has failed, and {fate}; to cancel it, call `cancel_job_with(id, false)`"
        );
        let problem = Box::new(Problem::new(ErrorCode::InvalidTransition, detail.as_str()));
        Err(Error::Refused { problem, unanswered: None })
    }
}
