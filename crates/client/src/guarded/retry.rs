//! `retry_on_conflict` under a lease.
use super::{Http, describe, keys::Sending, middleware::Tries, response_of, whole};
use crate::{
    Error, LeaseView,
    job::{FirstWrite, JobError},
    reads::{Drafts, WriteReads, is_read_response},
    retry::{Conflict, Invocation, MAX_RESENDS, Retries, wait_to_resend},
    verdict::{Earlier, KeyState, Verdict, is_success},
};
use bytes::Bytes;
use http::Extensions;
use reqwest::{Request, Response};
use reqwest_middleware::{Next, Result};
use ringfence_protocol::{api::FindingKind, idempotency::IdempotencyKey};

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
        function: impl AsyncFnOnce(&mut Http) -> std::result::Result<T, E> + Clone,
    ) -> std::result::Result<T, E> {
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

/// The write of an invocation, with its key.
pub(super) struct InvocationWrite<'a> {
    pub(super) invocation: &'a Invocation,
    pub(super) lease: &'a LeaseView,
    pub(super) key: Option<IdempotencyKey>,
    pub(super) sending: Sending,
    /// The conflict of the invocation's previous write, which still counts if this request proves to be a read.
    pub(super) previous: Option<Box<Conflict>>,
}

impl InvocationWrite<'_> {
    /// Sends the write, and again while its response is lost. Its body must be in memory.
    pub(super) async fn send(
        self,
        request: Request,
        extensions: &mut Extensions,
        next: Next<'_>,
    ) -> Result<Response> {
        let (mut was_lost, mut sends) = (self.sending.earlier == Earlier::Lost, 0);
        loop {
            let copy = request.try_clone().expect("the body is in memory");
            let result = next.clone().run(copy, extensions).await;
            let Tries { in_doubt, refusal } = extensions.remove().unwrap_or_default();
            sends += 1;

            let last = match result {
                Ok(response) => match whole(response).await {
                    Ok(response) => {
                        // The count can include this copy, besides those that a middleware has sent.
                        let is_counted = Verdict::of(&response, Earlier::None).key == KeyState::Open;
                        was_lost |= in_doubt > u32::from(is_counted);
                        let verdict = Verdict::of(&response, Earlier::followed(was_lost));
                        if !verdict.needs_resend {
                            let positions = extensions.remove::<WriteReads>();
                            return self.finish(response, &request, positions.as_ref(), verdict);
                        }
                        format!("the status {}", response.status())
                    }
                    Err(error) => describe(&error),
                },
                Err(error) if was_lost || in_doubt > 0 => describe(&error),
                Err(error) => {
                    self.sending.end_unsent();
                    self.invocation.release(None);
                    return Err(refusal.map_or(error, reqwest_middleware::Error::middleware));
                }
            };

            was_lost = true;
            if sends > MAX_RESENDS || wait_to_resend(self.lease, sends).await.is_err() {
                let unknown = self.invocation.note_unknown(self.key, &last);
                return Err(reqwest_middleware::Error::middleware(unknown));
            }
            tracing::debug!(sends, last, "the write's response was lost, so it is resent");
        }
    }

    fn finish(
        self,
        response: http::Response<Bytes>,
        request: &Request,
        positions: Option<&WriteReads>,
        verdict: Verdict,
    ) -> Result<Response> {
        let Self { invocation, key, sending, previous, .. } = self;
        if verdict.evidence == Some(FindingKind::Done) && !is_success(response.status(), response.headers()) {
            sending.settle(verdict);
            if let Some(positions) = positions {
                positions.adopt(response.headers());
                positions.note_changes(response.headers(), false);
            }
            let first = FirstWrite::new(None, response.headers().clone());
            invocation.note_already_written(first.clone());
            return Err(reqwest_middleware::Error::middleware(JobError::AlreadyWritten(first)));
        }

        let conflict = Conflict::of(&response, positions.and_then(WriteReads::is_final));
        let response = response_of(response, request.url().clone());
        if is_read_response(response.headers()) {
            sending.withdraw();
            invocation.release(previous);
            return Ok(response);
        }

        if verdict.is_stored || verdict.binds_key {
            invocation.keep_key(key.filter(|_| verdict.binds_key));
        }
        // The next call of the function decides again, so an equal write is not a retry.
        if conflict.is_some() {
            sending.withdraw();
        } else {
            sending.settle(verdict);
        }
        if matches!(verdict.evidence, Some(FindingKind::Rejected | FindingKind::Spent)) {
            invocation.release(conflict);
        }
        Ok(response)
    }
}
