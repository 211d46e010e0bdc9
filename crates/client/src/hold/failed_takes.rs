//! Keeps the handler of a late message from canceling a job that has continued under another ID.
use crate::{Client, Error, ErrorKind};
use ringfence_protocol::{ErrorCode, Problem, RunId};
use std::{
    collections::VecDeque,
    sync::{Mutex, MutexGuard, PoisonError},
};

const MAX_FAILED_TAKES: usize = 10_000;

/// The latest IDs that a client has tried to take, unless it has then finished or paused their job.
#[derive(Debug, Default)]
pub(crate) struct FailedTakes(Mutex<VecDeque<RunId>>);

impl FailedTakes {
    fn ids(&self) -> MutexGuard<'_, VecDeque<RunId>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) const fn begin(&self, id: RunId) -> PendingTake<'_> {
        PendingTake { takes: self, id, counts: true }
    }

    fn insert(&self, id: RunId) {
        let mut ids = self.ids();
        ids.retain(|other| *other != id);
        if ids.len() == MAX_FAILED_TAKES {
            ids.pop_front();
        }
        ids.push_back(id);
    }

    pub(super) fn remove(&self, id: RunId) {
        self.ids().retain(|other| *other != id);
    }

    fn contains(&self, id: RunId) -> bool {
        self.ids().contains(&id)
    }
}

/// A take without a response. It counts when it is dropped, so that an abandoned call counts too.
pub(super) struct PendingTake<'a> {
    takes: &'a FailedTakes,
    id: RunId,
    counts: bool,
}

impl Drop for PendingTake<'_> {
    fn drop(&mut self) {
        if self.counts {
            self.takes.insert(self.id);
        }
    }
}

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

#[cfg(test)]
mod tests {
    use super::{FailedTakes, MAX_FAILED_TAKES, RunId};

    #[test]
    fn only_the_latest_ids_are_kept() {
        let ids = (0..).map(RunId::from_bits).take(MAX_FAILED_TAKES).collect();
        let takes = FailedTakes(std::sync::Mutex::new(ids));
        takes.insert(RunId::from_bits(0));
        takes.insert(RunId::from_bits(1 << 20));

        assert!(takes.contains(RunId::from_bits(0)) && !takes.contains(RunId::from_bits(1)));
        assert_eq!(takes.ids().len(), MAX_FAILED_TAKES);
    }
}
