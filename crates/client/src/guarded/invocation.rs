//! The write of an invocation of `retry_on_conflict`, with its resends.
use super::{
    convert::{describe, response_of, whole},
    keys::Sending,
};
use crate::{
    Error, LeaseView,
    first_write::FirstWrite,
    job_error::JobError,
    reads::{WriteReads, is_read_response},
    retry::{Conflict, Invocation, MAX_RESENDS, wait_to_resend},
    verdict::{Earlier, KeyState, Verdict, is_success},
};
use bytes::Bytes;
use http::Extensions;
use reqwest::{Request, Response};
use reqwest_middleware::{Next, Result};
use ringfence_protocol::{api::FindingKind, idempotency::IdempotencyKey};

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
            let cloned = request.try_clone().expect("the body is in memory");
            let result = next.clone().run(cloned, extensions).await;
            let Tries { in_doubt, refusal } = extensions.remove().unwrap_or_default();
            sends += 1;

            let last = match result {
                Ok(response) => match whole(response).await {
                    Ok(response) => {
                        // The count can include this send, besides those that a middleware has sent.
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

/// The tries of a write so far.
#[derive(Clone, Default)]
pub(super) struct Tries {
    /// The number of those that may have taken effect unseen.
    pub(super) in_doubt: u32,
    /// The reason that the last one was not sent.
    pub(super) refusal: Option<Error>,
}
