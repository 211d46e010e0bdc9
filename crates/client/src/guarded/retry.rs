//! `retry_on_conflict` under a lease.
use super::Http;
use crate::{Error, LeaseView, job_error::JobError, reads::Drafts, retry::Retries};

impl LeaseView {
    /// Calls a function that reads, decides and makes one write, and calls it again after a conflict.
    ///
    /// **The write passes if no one else has changed its rows since this call of the function first read.** A resource
    /// that the function has read directly counts as one of those rows. Any read resolves a conflict, also a list or a
    /// [search by POST](Http::read). In return, the function must decide from its own reads.
    ///
    /// ```no_run
    /// # use ringfence_client::{RunLease, reqwest};
    /// # async fn example(lease: RunLease, url: &str) -> anyhow::Result<()> {
    /// let mut http = lease.http(reqwest::Client::builder())?;
    /// lease
    ///     .retry_on_conflict(&mut http, async |http| {
    ///         let cents: u32 = http.get(url).send().await?.error_for_status()?.json().await?;
    ///         http.put(url).json(&(cents - cents / 10)).send().await?.error_for_status()?;
    ///         anyhow::Ok(())
    ///     })
    ///     .await
    /// # }
    /// ```
    ///
    /// The function gets a client with the connections and middleware of `http`. Only that client and its clones belong
    /// to the call. Each call uses a clone of the closure, so it can borrow, but not mutably.
    ///
    /// If the write gets `412 stale_version` or `503 busy`, the function's result is dropped, and it is called again
    /// after a random delay, up to 32 times in all. If the write's response is lost, the client resends it with its key,
    /// and the function gets that response. Each call is its own writer, so parallel calls conflict with each other.
    ///
    /// In a job, use [`JobWrite::retry_on_conflict`](crate::job::JobWrite::retry_on_conflict).
    ///
    /// # Errors
    /// Returns the function's error, or:
    ///
    /// - [`JobError::Status`] with the last rejection, even if the function has ignored it. A 412 is final at once if
    ///   the function has read nothing from that database.
    /// - [`JobError::AlreadyWritten`] if the write has taken effect, but its response was lost and is not stored.
    /// - [`ErrorKind::OutcomeUnknown`](crate::ErrorKind::OutcomeUnknown) if eight resends do not show the outcome.
    /// - [`JobError::Lost`] if the lease is lost between two calls.
    ///
    /// Inside the function, a write fails unsent if an earlier one has or may have taken effect, if it uses another client
    /// of the run, or after more than 64 direct reads. A nested call fails too.
    ///
    /// # Cancel safety
    /// If the future is dropped, the write may still take effect.
    pub async fn retry_on_conflict<T, E: From<JobError>>(
        &self,
        http: &mut Http,
        function: impl AsyncFnOnce(&mut Http) -> Result<T, E> + Clone,
    ) -> Result<T, E> {
        // With `AsyncFnMut`, the compiler cannot prove that the future is `Send` if the closure borrows.
        if http.lease.as_ref().map(Self::id) != Some(self.id()) {
            let detail = "the client for `retry_on_conflict` is not this lease's; pass one from `lease.http`, or in a job, \
                          call `write.retry_on_conflict` inside a step";
            return Err(JobError::from(Error::Invalid(detail.to_owned())).into());
        }

        let mut retries = Retries::new(self).map_err(JobError::from)?;
        loop {
            let invocation = retries.next_invocation();
            let mut http = http.for_invocation(&invocation, Some(Drafts::default()));
            if let Some(result) = retries.run(&invocation, function.clone()(&mut http)).await {
                return result;
            }
            retries.back_off().await?;
        }
    }
}
