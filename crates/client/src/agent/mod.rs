//! Crash-safe retries for agents: no action is lost or duplicated when a process, a response or the agent's
//! context is lost.
//!
//! New programs should use [a job](crate::Client::assign_job), whose history is in the cluster and needs no directory.
//!
//! ```no_run
//! use ringfence_client::{Client, agent::{Agent, IntentStore, Outcome}};
//!
//! # async fn example(client: Client, spec: ringfence_protocol::body::CreateOperation) -> Result<(), Box<dyn std::error::Error>> {
//! let agent = Agent::new(client, IntentStore::open("/var/lib/my-task/intents")?);
//! // If this step runs again, it returns the outcome of the first run.
//! let record = agent.once("step-2/deploy".parse()?, spec).await?;
//! if record.outcome() == Outcome::Unknown {
//!     let record = agent.retry(&record.key).await?; // Reuses the key, even after a restart.
//!     println!("{}", record.rule().then);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! [`Agent`] persists an intent record before it sends a request. It guarantees that:
//!
//! - Every attempt at an action uses the same key, even from a process that has only the [`IntentStore`].
//! - An operation that may have been sent is looked up before it is retried.
//! - A request known to have completed or been rejected is never retried.
//! - No new operation duplicates an unfinished one.
//!
//! A missing response is never treated as a failure.
mod cancellation;
mod deprecated;
mod execution;
mod record;
mod rules;
mod steps;
mod store;

pub use deprecated::*;
pub use execution::{Route, WriteAttempt, WriteOutcome};
pub use record::{Intent, IntentRecord, IntentStatus, LastResponse, ObservedVersions, Slot, SlotError};
pub use rules::{Outcome, RULES, Rule};
pub use steps::StepWrite;
pub use store::{IntentStore, IntentStoreError};

use crate::{OperationFilter, client::Client, error::Error, response::ApiResponse};
use ringfence_protocol::{
    ErrorCode, LeaseId, OperationId, OperationState,
    body::{AcquireLease, CompleteOperation, CreateOperation, DoubtOperation, Lease, Operation},
    idempotency::IdempotencyKey,
};
use std::time::Duration;
use store::Entry;
use tokio::time::{Instant, sleep_until, timeout_at};

/// Error from an agent call that returned no intent record or left it unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AgentError {
    /// The intent store failed. No request is sent unless it was recorded first.
    #[error(transparent)]
    Notebook(#[from] IntentStoreError),
    /// The cluster rejected the request or did not respond.
    #[error(transparent)]
    Call(#[from] Error),
    /// The record describes a lease, or an operation that was never claimed.
    #[error("no operation exists for this key yet; retry the request with this key first")]
    NoOperation,
}

/// A client that persists its intents so that retries are safe.
#[derive(Debug, Clone)]
pub struct Agent {
    client: Client,
    intent_store: IntentStore,
}

/// Polling interval for an approval decision when no event arrives.
const APPROVAL_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Errors that can mean the operation will never start. Its state then gives more detail.
const START_REJECTIONS: [ErrorCode; 3] =
    [ErrorCode::InvalidTransition, ErrorCode::ApprovalDenied, ErrorCode::ApprovalExpired];

impl Agent {
    /// Creates an agent backed by an intent store. Reuse the store after a restart.
    #[must_use]
    pub const fn new(client: Client, store: IntentStore) -> Self {
        Self { client, intent_store: store }
    }

    /// Returns the underlying client.
    #[must_use]
    pub const fn client(&self) -> &Client {
        &self.client
    }

    /// Returns all intent records, oldest first.
    ///
    /// # Errors
    /// [`AgentError::Notebook`].
    pub async fn records(&self) -> Result<Vec<IntentRecord>, AgentError> {
        self.with_store(|store| store.records()).await
    }

    /// Creates an operation with a new key, even if an identical one has already ended.
    ///
    /// # Errors
    /// [`IntentStoreError::NotOver`] if an equivalent operation, or an earlier one in this slot, is unfinished.
    pub async fn new_operation(
        &self,
        slot: Slot,
        request: CreateOperation,
    ) -> Result<IntentRecord, AgentError> {
        let record = self.with_store(|store| store.new_operation(slot, Intent::Operation(request))).await?;
        self.claim(record).await
    }

    /// Creates an operation even if an earlier one is unfinished.
    ///
    /// Use this only after establishing that the earlier one will never finish. Both may take effect.
    /// Policies and guard checks still apply.
    ///
    /// # Errors
    /// [`AgentError::Notebook`].
    pub async fn force_new_operation(
        &self,
        slot: Slot,
        request: CreateOperation,
    ) -> Result<IntentRecord, AgentError> {
        let record =
            self.with_store(|store| store.forced_operation(slot, Intent::Operation(request))).await?;
        self.claim(record).await
    }

    /// Creates the slot's operation on the first call and returns its state on later calls.
    ///
    /// A different command yields [`Outcome::Changed`] and sends nothing, unless the first operation ended
    /// without effect.
    ///
    /// # Errors
    /// [`IntentStoreError::NotOver`] if an equivalent operation is in progress in another slot.
    pub async fn once(&self, slot: Slot, request: CreateOperation) -> Result<IntentRecord, AgentError> {
        match self.with_store(|store| store.once(slot, Intent::Operation(request))).await? {
            Entry::New(record) => self.claim(record).await,
            Entry::Known(record) => self.resume(record).await,
            Entry::Other(mut record) => {
                let no_response =
                    || LastResponse::Silence("the slot is used by a different operation".to_owned());
                let last_response =
                    record.standing.take().map_or_else(no_response, |standing| standing.heard);
                record.standing = Some(IntentStatus { outcome: Outcome::Changed, heard: last_response });
                Ok(record)
            }
        }
    }

    /// Looks up the outcome of an intent, and resends it with its original key if it never arrived.
    ///
    /// # Errors
    /// [`AgentError::Notebook`]. Cluster errors are reported in the returned record.
    pub async fn retry(&self, key: &IdempotencyKey) -> Result<IntentRecord, AgentError> {
        self.resume(self.load_record(key).await?).await
    }

    /// Returns the durable idempotency key for a write through a gateway. A slot always has the same key.
    ///
    /// # Errors
    /// If the key cannot be stored. Nothing may be sent then.
    pub async fn gateway_key(&self, slot: Slot) -> Result<IdempotencyKey, AgentError> {
        self.with_store(move |store| store.slot_key(&slot)).await
    }

    /// Reads the current state of a claimed operation and stores it. Sends nothing else.
    ///
    /// # Errors
    /// [`AgentError::Call`] if the cluster cannot be read.
    pub async fn refresh(&self, key: &IdempotencyKey) -> Result<IntentRecord, AgentError> {
        let record = self.load_record(key).await?;
        let Some(known) = record.operation().filter(|_| !record.has_ended()) else { return Ok(record) };
        let current = self.client.operation(known.id).await?.body;
        if current.state == known.state {
            return Ok(record);
        }
        self.record_status(key, IntentStatus::of_operation(current)).await
    }

    async fn resume(&self, record: IntentRecord) -> Result<IntentRecord, AgentError> {
        if record.has_ended() {
            return Ok(record);
        }
        match record.intent {
            Intent::Operation(_) if record.attempts == 0 => self.claim(record).await,
            Intent::Operation(_) => self.look_up_or_claim(record).await,
            Intent::Lease(_) => self.send_acquire(record).await,
        }
    }

    /// Looks up an operation by key, and claims it if it does not exist.
    async fn look_up_or_claim(&self, record: IntentRecord) -> Result<IntentRecord, AgentError> {
        let filter = OperationFilter { key: Some(record.key.clone()), ..OperationFilter::default() };
        match self.client.operations(&filter).await {
            Ok(found) => match found.body.items.into_iter().next() {
                Some(operation) => {
                    let is_ours = record.intent.is_claimed_as(&operation);
                    let mut standing = IntentStatus::of_operation(operation);
                    if !is_ours {
                        standing.outcome = Outcome::Changed;
                    }
                    self.record_status(&record.key, standing).await
                }
                None => self.claim(record).await,
            },
            // Only the lookup failed, so the outcome of the operation is still unknown.
            Err(error) => {
                let known = record.standing.map(|standing| standing.heard);
                let known = known.filter(|last_response| matches!(last_response, LastResponse::Operation(_)));
                let last_response = known.unwrap_or_else(|| IntentStatus::of_error(&error).heard);
                self.record_status(
                    &record.key,
                    IntentStatus { outcome: Outcome::Unknown, heard: last_response },
                )
                .await
            }
        }
    }

    /// Persists the attempt, then sends the claim.
    async fn claim(&self, record: IntentRecord) -> Result<IntentRecord, AgentError> {
        let Intent::Operation(request) = &record.intent else { return Err(AgentError::NoOperation) };
        self.record_attempt(&record.key).await?;
        let standing = match self.client.create_operation(request, record.key.clone()).await {
            Ok(response) => IntentStatus::of_operation(response.body),
            Err(error) => IntentStatus::of_error(&error),
        };
        self.record_status(&record.key, standing).await
    }

    /// Requests approval again for an operation whose approval was given for a different version.
    ///
    /// Resends the claim with its original key and the newly observed versions. An operation whose approval
    /// timed out is canceled and must be replaced by a new one.
    ///
    /// # Errors
    /// [`AgentError::Call`] if the request is rejected. The operation is unchanged.
    pub async fn ask_approval(
        &self,
        key: &IdempotencyKey,
        seen: impl Into<ObservedVersions> + Send,
    ) -> Result<IntentRecord, AgentError> {
        self.claimed_operation_id(key).await?;
        let seen = seen.into();
        let see = |record: &mut IntentRecord| match &mut record.intent {
            Intent::Operation(request) => {
                seen.apply_to(request);
                Some(request.clone())
            }
            Intent::Lease(_) => None,
        };
        let (_, request) = self.change(key, see).await?;
        let request = request.ok_or(AgentError::NoOperation)?;
        self.record_response(key, self.client.create_operation(&request, key.clone()).await).await
    }

    /// Waits up to `within` for an approval decision and returns the updated record.
    ///
    /// # Errors
    /// [`AgentError::Call`] if the operation cannot be read.
    pub async fn await_decision(
        &self,
        key: &IdempotencyKey,
        within: Duration,
    ) -> Result<IntentRecord, AgentError> {
        let (operation, until) = (self.claimed_operation_id(key).await?, Instant::now() + within);
        let mut events = None;
        loop {
            let known = self.client.operation(operation).await;
            let undecided = known.as_ref().ok().map(|known| &known.body);
            let undecided = undecided.filter(|known| known.state == OperationState::AwaitingApproval);
            let Some(undecided) = undecided.filter(|_| Instant::now() < until) else {
                return self.record_response(key, known).await;
            };
            let scope = undecided.resource.scope();
            let events = events.get_or_insert_with(|| self.client.watch(Some(&scope), None));
            // Poll as well, because the stream omits events from before it connected.
            let look_again = until.min(Instant::now() + APPROVAL_POLL_INTERVAL);
            if matches!(timeout_at(look_again, events.next()).await, Ok(Err(_))) {
                sleep_until(look_again).await;
            }
        }
    }

    /// Starts an operation, after which it may take effect.
    ///
    /// A retry after a lost response replays the first start. If the operation has already ended, the record
    /// contains its final state.
    ///
    /// # Errors
    /// [`AgentError::Call`] if the start is rejected or no node responds.
    pub async fn start(
        &self,
        key: &IdempotencyKey,
        lease: Option<LeaseId>,
    ) -> Result<IntentRecord, AgentError> {
        let operation = self.claimed_operation_id(key).await?;
        // The key is derived, so it need not be stored. A start under a different lease gets a different key.
        let lease_part = lease.map(|lease| format!(".{lease}")).unwrap_or_default();
        let start_key = IdempotencyKey::from_text(&format!("{}.start{lease_part}", key.as_str()));
        let start_key = start_key.map_err(|error| Error::Invalid(error.to_string()))?;
        match self.client.start_operation(operation, lease, Some(start_key)).await {
            Err(error) if error.code().is_some_and(|code| START_REJECTIONS.contains(&code)) => {
                let known = self.client.operation(operation).await?;
                // The final state is more informative than the rejection.
                let ended = if known.body.state.is_terminal() { Ok(known) } else { Err(error) };
                self.record_response(key, ended).await
            }
            begun => self.record_response(key, begun).await,
        }
    }

    /// Reports the outcome of a started operation.
    ///
    /// The outcome is persisted first, so it survives a long cluster outage.
    ///
    /// # Errors
    /// [`AgentError::Call`]. Retry until the cluster acknowledges the outcome.
    pub async fn finish(
        &self,
        key: &IdempotencyKey,
        ending: &CompleteOperation,
    ) -> Result<IntentRecord, AgentError> {
        let known = ending.clone();
        self.change(key, move |record| record.ending = Some(known)).await?;
        let operation = self.claimed_operation_id(key).await?;
        self.record_response(key, self.client.complete_operation(operation, ending).await).await
    }

    /// Marks the outcome of a started operation as unknown.
    ///
    /// # Errors
    /// See [`finish`](Self::finish).
    pub async fn doubt(
        &self,
        key: &IdempotencyKey,
        doubt: &DoubtOperation,
    ) -> Result<IntentRecord, AgentError> {
        let operation = self.claimed_operation_id(key).await?;
        self.record_response(key, self.client.doubt_operation(operation, doubt).await).await
    }

    /// Cancels an operation that has not started.
    ///
    /// # Errors
    /// [`AgentError::Call`] if the operation has started.
    pub async fn cancel(&self, key: &IdempotencyKey) -> Result<IntentRecord, AgentError> {
        let operation = self.claimed_operation_id(key).await?;
        self.record_response(key, self.client.cancel_operation(operation).await).await
    }

    /// Acquires a lease, waiting up to the request's `wait_ms`.
    ///
    /// The wait survives a process restart. Sending the same request or [retrying](Self::retry) its key
    /// within the cluster's grace period keeps the queue position.
    ///
    /// # Errors
    /// [`AgentError::Notebook`]. Cluster errors are reported in the returned record.
    pub async fn acquire(&self, request: AcquireLease) -> Result<IntentRecord, AgentError> {
        self.acquire_until(request, &tokio_util::sync::CancellationToken::new()).await
    }

    async fn send_acquire(&self, record: IntentRecord) -> Result<IntentRecord, AgentError> {
        let Intent::Lease(request) = &record.intent else { return Err(AgentError::NoOperation) };
        let begin = |record: &mut IntentRecord| {
            record.attempts = record.attempts.saturating_add(1);
            // The previous response must not be mistaken for the outcome of an interrupted attempt.
            record.standing = None;
        };
        self.change(&record.key, begin).await?;
        let standing = match self.client.acquire(request, Some(record.key.clone())).await {
            Ok(ApiResponse { body, replayed, .. }) => {
                let outcome = if replayed { Outcome::Replayed } else { Outcome::Created };
                IntentStatus { outcome, heard: LastResponse::Lease(Box::new(body)) }
            }
            Err(error) => IntentStatus::of_error(&error),
        };
        self.record_status(&record.key, standing).await
    }

    /// Releases a lease, whether or not the intent store has a record of it.
    ///
    /// # Errors
    /// [`AgentError::Call`]. A retry never affects a later lease.
    pub async fn release(&self, lease: LeaseId) -> Result<Lease, AgentError> {
        let ended = self.client.release(lease).await?.body;
        let of_lease = |record: &IntentRecord| {
            let last_response = record.standing.as_ref().map(|standing| &standing.heard);
            matches!(last_response, Some(LastResponse::Lease(held)) if held.id == lease)
        };
        if let Some(record) = self.records().await?.into_iter().find(of_lease) {
            let last_response = LastResponse::Lease(Box::new(ended.clone()));
            self.record_status(
                &record.key,
                IntentStatus { outcome: Outcome::Replayed, heard: last_response },
            )
            .await?;
        }
        Ok(ended)
    }

    /// Records the start of an attempt. If this fails, nothing is sent.
    async fn record_attempt(&self, key: &IdempotencyKey) -> Result<(), AgentError> {
        self.change(key, |record| record.attempts = record.attempts.saturating_add(1)).await.map(drop)
    }

    /// Records the latest response.
    async fn record_status(
        &self,
        key: &IdempotencyKey,
        standing: IntentStatus,
    ) -> Result<IntentRecord, AgentError> {
        Ok(self.change(key, |record| record.standing = Some(standing)).await?.0)
    }

    async fn change<T: Send + 'static>(
        &self,
        key: &IdempotencyKey,
        change: impl FnOnce(&mut IntentRecord) -> T + Send + 'static,
    ) -> Result<(IntentRecord, T), AgentError> {
        let key = key.clone();
        self.with_store(move |store| store.change(&key, change)).await
    }

    async fn record_response(
        &self,
        key: &IdempotencyKey,
        response: Result<ApiResponse<Operation>, Error>,
    ) -> Result<IntentRecord, AgentError> {
        self.record_status(key, IntentStatus::of_operation(response?.body)).await
    }

    /// Returns the ID of the operation claimed with `key`.
    async fn claimed_operation_id(&self, key: &IdempotencyKey) -> Result<OperationId, AgentError> {
        let mut record = self.load_record(key).await?;
        if record.operation().is_none() && !record.has_ended() {
            record = self.resume(record).await?;
        }
        record.operation().map(|operation| operation.id).ok_or(AgentError::NoOperation)
    }

    async fn load_record(&self, key: &IdempotencyKey) -> Result<IntentRecord, AgentError> {
        let key = key.clone();
        self.with_store(move |store| store.record(&key)).await
    }

    /// Accesses the intent store on a blocking thread.
    async fn with_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&IntentStore) -> Result<T, IntentStoreError> + Send + 'static,
    ) -> Result<T, AgentError> {
        let store = self.intent_store.clone();
        let done = tokio::task::spawn_blocking(move || work(&store)).await;
        // Blocking tasks are cancelled only during runtime shutdown.
        Ok(done.map_err(|error| Error::Invalid(format!("failed to access the intent store: {error}")))??)
    }
}
