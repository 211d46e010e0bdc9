//! The runs that a client has created, and their extension by the time that their leases wait.
//!
//! Only a run with the default lifetime is extended, because an explicit lifetime is a limit that the caller chose.
//! Overlapping waits count once. To keep waiting cheap, the time is credited when a wait ends, and during a wait only
//! once that has used half of what the run had left.
use super::waiters::Poller;
use crate::{
    call::fresh_key,
    clock::millis,
    error::{Error, is_transient},
    token::Token,
};
use ringfence_protocol::{RunId, api::Run, idempotency::IdempotencyKey};
use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::time::Instant;

/// The cluster's limit of 30 days, less a minute for the difference between its clock and the client's.
const MAX_LIFETIME: Duration = Duration::from_secs(30 * 86_400 - 60);
/// Limits the memory for runs that other clients end. The oldest are evicted.
const MAX_RUNS: usize = 65_536;

/// The runs that a client or one of its clones has created, with any credential.
#[derive(Default)]
pub(crate) struct CreatedRuns(Mutex<BTreeMap<RunId, Arc<CreatedRun>>>);

impl fmt::Debug for CreatedRuns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CreatedRuns({})", self.lock().len())
    }
}

pub(crate) struct CreatedRun {
    pub(crate) id: RunId,
    /// The creator's credential and polls. A whole client would keep this record alive in a cycle.
    pub(crate) token: Option<Token>,
    pub(crate) poller: Arc<Poller>,
    created: Instant,
    credit: Mutex<Credit>,
}

/// The waiting time that a run is owed.
struct Credit {
    is_automatic: bool,
    ends: Instant,
    waiters: usize,
    counted_until: Instant,
    uncredited: Duration,
    is_sending: bool,
    /// An extension whose outcome is unknown, to repeat with its key.
    unconfirmed: Option<(IdempotencyKey, Duration)>,
}

impl CreatedRuns {
    pub(crate) fn insert(
        &self,
        token: Option<Token>,
        poller: Arc<Poller>,
        run: &Run,
        has_default_lifetime: bool,
    ) {
        let now = Instant::now();
        let credit = Credit {
            is_automatic: has_default_lifetime,
            ends: now + Duration::from_millis(run.expires_in_ms).min(MAX_LIFETIME),
            waiters: 0,
            counted_until: now,
            uncredited: Duration::ZERO,
            is_sending: false,
            unconfirmed: None,
        };
        let created = CreatedRun { id: run.id, token, poller, created: now, credit: Mutex::new(credit) };

        let mut runs = self.lock();
        while runs.len() >= MAX_RUNS || runs.values().next().is_some_and(|oldest| oldest.lock().ends < now) {
            runs.pop_first();
        }
        runs.entry(run.id).or_insert_with(|| Arc::new(created));
    }

    pub(crate) fn remove(&self, run: RunId) {
        self.lock().remove(&run);
    }

    /// Records an extension that the caller has requested.
    pub(crate) fn note_extension(&self, run: RunId, by: Duration) {
        if let Some(run) = self.get(run) {
            run.lock().ends += by.min(MAX_LIFETIME);
        }
    }

    pub(crate) fn get(&self, run: RunId) -> Option<Arc<CreatedRun>> {
        self.lock().get(&run).cloned()
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, BTreeMap<RunId, Arc<CreatedRun>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CreatedRun {
    /// Returns the credit, counted up to now.
    fn lock(&self) -> MutexGuard<'_, Credit> {
        let mut credit = self.credit.lock().unwrap_or_else(PoisonError::into_inner);
        if credit.waiters > 0 {
            let now = Instant::now();
            let waited = now - credit.counted_until;
            credit.uncredited += waited;
            credit.counted_until = now;
        }
        credit
    }

    /// Returns the time until the run has no more time left than it is owed, or `None` if it is not extended.
    pub(crate) fn until_due(&self) -> Option<Duration> {
        let credit = self.lock();
        let left = credit.ends.saturating_duration_since(Instant::now());
        credit.is_automatic.then(|| left.saturating_sub(credit.uncredited) / 2)
    }

    /// Returns the extension to send, if at least `least` is owed and none is in flight.
    pub(crate) fn begin_extension(&self, least: Duration) -> Option<(IdempotencyKey, Duration)> {
        let mut credit = self.lock();
        let room = MAX_LIFETIME.saturating_sub(credit.ends - self.created);
        let by = Duration::from_millis(millis(credit.uncredited.min(room)));
        if !credit.is_automatic || credit.is_sending || by < least {
            return None;
        }
        credit.is_sending = true;
        Some(credit.unconfirmed.get_or_insert_with(|| (fresh_key(), by)).clone())
    }

    pub(crate) fn end_extension(&self, by: Duration, error: Option<&Error>) {
        let mut credit = self.lock();
        credit.is_sending = false;
        match error {
            None => {
                credit.ends += by;
                credit.uncredited = credit.uncredited.saturating_sub(by);
                credit.unconfirmed = None;
            }
            Some(error) if is_transient(error) => {
                tracing::debug!(run = %self.id, %error, "failed to extend the run; retrying later");
            }
            Some(error) => {
                tracing::debug!(run = %self.id, %error, "the run cannot be extended");
                credit.is_automatic = false;
            }
        }
    }
}

/// Drop guard that counts a run as waiting.
pub(crate) struct Waiting<'a>(&'a CreatedRun);

impl<'a> Waiting<'a> {
    pub(crate) fn since(run: &'a CreatedRun, started: Instant) -> Self {
        let mut credit = run.lock();
        credit.counted_until = credit.counted_until.max(started);
        credit.waiters += 1;
        Self(run)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.lock().waiters -= 1;
    }
}
