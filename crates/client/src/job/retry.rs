//! `retry_on_conflict` inside a step.
use super::write::JobWrite;
use crate::{
    Http,
    job_error::{JobError, invalid},
    reads::TaskReads,
    retry::{Invocation, Retries},
};

impl<'a> JobWrite<'a> {
    /// Calls a function that reads, decides and makes the step's write, and calls it again after a conflict.
    ///
    /// The rules are those of [`LeaseView::retry_on_conflict`](crate::LeaseView::retry_on_conflict). `http` is the step's
    /// client. Approvals work as for any write, and so does [`Self::to_gateway`], after reads that the function's client
    /// sends with the run's token in `bearer_auth`.
    ///
    /// ```no_run
    /// # use ringfence_client::job::Job;
    /// # async fn example(job: &mut Job, url: &str) -> anyhow::Result<()> {
    /// job.step("discount", &url, async |write, http| {
    ///     write
    ///         .retry_on_conflict(http, async |write, http| {
    ///             let cents: u32 = http.get(url).send().await?.error_for_status()?.json().await?;
    ///             write.send(http.put(url).json(&(cents - cents / 10))).await?;
    ///             anyhow::Ok(())
    ///         })
    ///         .await
    /// })
    /// .await
    /// # }
    /// ```
    ///
    /// The write can be built on the result of an earlier step that has only read, which is a *draft*. So it is also
    /// checked against the reads behind each draft, unless you call [`Self::uses_drafts`] with false.
    ///
    /// # Errors
    /// Returns the function's error, or [`JobError::Status`] with the last rejection. A 412 is final at once if a draft
    /// applies, because only a retry of the job can run that step again. A step inside the function fails.
    ///
    /// # Cancel safety
    /// See [`Self::send`].
    pub async fn retry_on_conflict<T, E: From<JobError>>(
        &mut self,
        http: &mut Http,
        function: impl AsyncFnOnce(&mut JobWrite<'a>, &mut Http) -> Result<T, E> + Clone,
    ) -> Result<T, E> {
        let mut retries = Retries::new(self.job.lease()).map_err(JobError::from)?;
        if !self.task.as_ref().is_some_and(|task| task.is_same_task(http.reads())) {
            let detail = "the client for `retry_on_conflict` is not this step's; pass the one that `Job::step` gives to \
                          the step's function";
            return Err(invalid(detail).into());
        }

        loop {
            let invocation = retries.next_invocation();
            let mut http =
                http.for_invocation(&invocation, self.uses_drafts.then(|| self.job.reads.drafts()));
            {
                let lent = Lent::new(self, &invocation, http.reads());
                if let Some(result) = retries.run(&invocation, function.clone()(lent.write, &mut http)).await
                {
                    return result;
                }
            }
            self.forget_conflict();
            retries.back_off().await?;
        }
    }

    /// Sets whether the write of [`Self::retry_on_conflict`] can be built on the results of earlier steps that have only
    /// read. If not, only the function's own reads count. Default: true.
    pub const fn uses_drafts(&mut self, is_used: bool) -> &mut Self {
        self.uses_drafts = is_used;
        self
    }
}

/// Gives a step's write to an invocation, until this is dropped.
struct Lent<'w, 'a> {
    write: &'w mut JobWrite<'a>,
    of_step: Option<TaskReads>,
}

impl<'w, 'a> Lent<'w, 'a> {
    fn new(write: &'w mut JobWrite<'a>, invocation: &Invocation, reads: &TaskReads) -> Self {
        write.invocation = Some(invocation.clone());
        let of_step = write.task.replace(reads.clone());
        Self { write, of_step }
    }
}

impl Drop for Lent<'_, '_> {
    fn drop(&mut self) {
        (self.write.invocation, self.write.task) = (None, self.of_step.take());
    }
}
