//! The rules of `retry_on_conflict` that a lease and a job's step share.
//!
//! An *invocation* is one call of the caller's function. It has its own reads, and makes at most one write.
#![cfg_attr(not(feature = "reqwest"), allow(dead_code, reason = "the call needs the HTTP client"))]
mod conflict;

pub(crate) use conflict::Conflict;

use crate::{Error, LeaseView, Lost, first_write::FirstWrite, job_error::JobError};
use ringfence_protocol::{ErrorCode, Problem, RunId, idempotency::IdempotencyKey};
use std::{
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

/// Tells the gateway to which invocation a request belongs.
pub(crate) const CALL_HEADER: &str = "ringfence-call";
pub(crate) const MAX_RESENDS: u32 = 8;
const MAX_INVOCATIONS: u32 = 32;
const FIRST_DELAY: Duration = Duration::from_millis(10);
/// Shorter delays let writes starve if dozens of tasks keep writing one row.
const MAX_DELAY: Duration = Duration::from_secs(5);
/// The first send of a request needs time to end.
const MIN_RESEND_DELAY: Duration = Duration::from_millis(100);

tokio::task_local! {
    /// The run whose invocation is being polled.
    static INVOKING: RunId;
}

/// Fails inside an invocation of the run, because the next one would repeat `action`.
pub(crate) fn check_outside(run: RunId, action: &str, remedy: &str) -> Result<(), Error> {
    if INVOKING.try_with(|it| *it == run).unwrap_or(false) {
        let detail = format!("{action} inside `retry_on_conflict`, whose function can run again; {remedy}");
        return Err(Error::Invalid(detail));
    }
    Ok(())
}

/// Returns a random delay whose limit doubles with each try.
fn delay_after(tries: u32) -> Duration {
    FIRST_DELAY.saturating_mul(1 << tries.min(10)).min(MAX_DELAY).mul_f64(rand::random())
}

/// Waits before a write's resend with this number, which starts at 1.
pub(crate) async fn wait_to_resend(lease: &LeaseView, resend: u32) -> Result<(), Lost> {
    lease.sleep(delay_after(resend).max(MIN_RESEND_DELAY)).await
}

#[derive(Debug)]
enum WriteState {
    /// No write has had an effect. The last one has met this conflict, if any.
    Open(Option<Box<Conflict>>),
    /// A write is in flight, or has or may have taken effect.
    Used,
    /// An earlier send of the write has taken effect, and its response is not available.
    AlreadyWritten(Box<FirstWrite>),
    /// No resend has shown the write's outcome.
    Unknown(Error),
    /// The function has returned.
    Closed,
}

/// The write of one invocation. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct Invocation {
    write: Arc<Mutex<WriteState>>,
    lost_key: Arc<Mutex<Option<IdempotencyKey>>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Invocation {
    /// Counts a write as made until it is [released](Self::release), and returns the previous one's conflict.
    pub(crate) fn begin_write(&self) -> Result<Option<Box<Conflict>>, Error> {
        let mut state = lock(&self.write);
        let detail = match &mut *state {
            WriteState::Open(conflict) => {
                let conflict = conflict.take();
                *state = WriteState::Used;
                return Ok(conflict);
            }
            WriteState::Used | WriteState::AlreadyWritten(_) | WriteState::Unknown(_) => {
                "the function of `retry_on_conflict` can make only one write, and has sent one that has or may have \
                 taken effect; give each write its own call, and send a search with `Http::read`"
            }
            WriteState::Closed => {
                "this client belongs to a function of `retry_on_conflict` that has returned; write inside that function"
            }
        };
        Err(Error::Invalid(detail.to_owned()))
    }

    /// Takes note that the write has had no effect.
    pub(crate) fn release(&self, conflict: Option<Box<Conflict>>) {
        self.end_write(WriteState::Open(conflict));
    }

    pub(crate) fn note_already_written(&self, first: Box<FirstWrite>) {
        self.end_write(WriteState::AlreadyWritten(first));
    }

    /// Takes note that the resends have ended without an outcome, and returns the error for that.
    pub(crate) fn note_unknown(&self, key: Option<IdempotencyKey>, last: &str) -> Error {
        let detail = format!(
            "the write may have taken effect, because its response was lost and no resend has shown its outcome (last: \
             {last}); send the same request again with the key {}, which a step does by itself",
            key.as_ref().map_or("", IdempotencyKey::as_str)
        );
        let error = Error::Refused {
            problem: Box::new(Problem::new(ErrorCode::OutcomeUnknown, detail)),
            unanswered: key,
        };
        self.end_write(WriteState::Unknown(error.clone()));
        error
    }

    fn end_write(&self, next: WriteState) {
        let mut state = lock(&self.write);
        if matches!(*state, WriteState::Used) {
            *state = next;
        }
    }

    /// Returns the key of a write of this call that was rejected, although another send of it may exist.
    ///
    /// That send can still be on its way, and a handler that chooses its rows can then choose others. Later writes
    /// therefore keep the key, so that only one takes effect.
    pub(crate) fn lost_key(&self) -> Option<IdempotencyKey> {
        lock(&self.lost_key).clone()
    }

    pub(crate) fn keep_key(&self, key: Option<IdempotencyKey>) {
        *lock(&self.lost_key) = key;
    }
}

/// One call of `retry_on_conflict`.
#[derive(Debug)]
pub(crate) struct Retries {
    lease: LeaseView,
    invocations: u32,
    /// The least delay before the next invocation.
    min_delay: Duration,
    lost_key: Arc<Mutex<Option<IdempotencyKey>>>,
}

impl Retries {
    pub(crate) fn new(lease: &LeaseView) -> Result<Self, Error> {
        check_outside(
            lease.run(),
            "`retry_on_conflict` was called",
            "make the two calls one after the other",
        )?;
        Ok(Self { lease: lease.clone(), invocations: 0, min_delay: Duration::ZERO, lost_key: Arc::default() })
    }

    pub(crate) fn next_invocation(&mut self) -> Invocation {
        self.invocations += 1;
        Invocation {
            write: Arc::new(Mutex::new(WriteState::Open(None))),
            lost_key: Arc::clone(&self.lost_key),
        }
    }

    /// Runs an invocation's future. Returns the result of the call, or `None` if the function is to be called again.
    pub(crate) async fn run<T, E: From<JobError>>(
        &mut self,
        invocation: &Invocation,
        future: impl Future<Output = Result<T, E>>,
    ) -> Option<Result<T, E>> {
        let result = INVOKING.scope(self.lease.run(), future).await;
        let state = mem::replace(&mut *lock(&invocation.write), WriteState::Closed);

        match state {
            WriteState::Open(Some(conflict))
                if conflict.is_final() || self.invocations == MAX_INVOCATIONS =>
            {
                Some(Err(conflict.into_error().into()))
            }
            WriteState::Open(Some(conflict)) => {
                self.min_delay = conflict.grant_delay();
                tracing::debug!(
                    self.invocations,
                    "the write has met a conflict, so the function is called again"
                );
                None
            }
            // reqwest's middleware has wrapped this error, so the caller could not match on it.
            WriteState::AlreadyWritten(first) => {
                Some(result.map_err(|_| JobError::AlreadyWritten(first).into()))
            }
            WriteState::Unknown(error) => Some(Err(JobError::from(error).into())),
            WriteState::Open(None) | WriteState::Used | WriteState::Closed => Some(result),
        }
    }

    pub(crate) async fn back_off(&self) -> Result<(), JobError> {
        Ok(self.lease.sleep(delay_after(self.invocations).max(self.min_delay)).await?)
    }
}
