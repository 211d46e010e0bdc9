//! An admitted write and its commit or rollback.
use crate::{
    admission::Effect,
    effects::{
        external::stable_key,
        outbox::{OutboxMessage, Sender},
        receipt::{Receipt, Stage, Written},
    },
    error::GuardError,
    fence::Permit,
    guard::Guard,
    idempotency::{
        Record, RecordId,
        attempt::Attempt,
        preview,
        response::{Done, Outcome, WriteResponse},
    },
    precondition::{etag::Version, newest_of},
    protection::{CheckedRows, FinalVersion, with_changed},
    refusal::Reason,
    store::Transaction,
};
use ringfence_protocol::{
    ErrorCode, OperationState, Problem, READ_POSITION_HEADER, RESOURCE_HEADER, api::MAX_CHANGED_FIELDS,
    problem::Applied,
};
use std::ops::{Deref, DerefMut};

/// An admitted write, bound to the transaction in which it was checked. Dereferences to the store's
/// connection or data.
///
/// Complete it with [`Write::finish`]. Dropping it rolls back the write, the operation record and the
/// high-water marks.
#[derive(Debug)]
#[must_use = "the write is rolled back unless `finish` is called"]
pub struct Write<S> {
    transaction: S,
    guard: Guard,
    attempt: Attempt,
    permit: Permit,
    record: Record,
    messages: Vec<OutboxMessage>,
    changed_fields: Vec<String>,
    /// The version before the write, for preview responses.
    seen: Option<Version>,
    final_version: Option<FinalVersion>,
    written: Option<Written>,
    /// Whether the handler is known to have sent no write in this transaction.
    pub(crate) wrote_nothing: bool,
}

impl<S: Transaction> Deref for Write<S> {
    type Target = S::Target;

    fn deref(&self) -> &S::Target {
        self.transaction.target()
    }
}

impl<S: Transaction> DerefMut for Write<S> {
    fn deref_mut(&mut self) -> &mut S::Target {
        self.transaction.target_mut()
    }
}

impl<S: Transaction> Write<S> {
    pub(crate) fn new(
        transaction: S,
        guard: &Guard,
        attempt: &Attempt,
        permit: Permit,
        record: Record,
    ) -> Self {
        let (guard, attempt) = (guard.clone(), attempt.clone());
        let (messages, changed_fields, seen) = (Vec::new(), Vec::new(), permit.protection.version);
        Self {
            transaction,
            guard,
            attempt,
            permit,
            record,
            messages,
            changed_fields,
            seen,
            final_version: None,
            written: None,
            wrote_nothing: false,
        }
    }

    /// Returns the underlying transaction.
    #[cfg(feature = "postgres")]
    pub(crate) const fn transaction(&self) -> &S {
        &self.transaction
    }

    #[cfg(all(
        feature = "axum",
        feature = "cluster-no-provider",
        any(feature = "postgres", feature = "sqlx")
    ))]
    pub(crate) const fn transaction_mut(&mut self) -> &mut S {
        &mut self.transaction
    }

    /// Returns the permit that authorizes the write.
    pub const fn permit(&self) -> &Permit {
        &self.permit
    }

    /// Returns whether this is a preview, which is always rolled back.
    pub const fn is_preview(&self) -> bool {
        self.attempt.preview
    }

    /// Records the current version for the preview response.
    pub const fn set_current_version(&mut self, version: Option<Version>) {
        self.seen = version;
    }

    /// Adds a message to the [`outbox`](crate::effects::outbox), to be sent after the write commits.
    pub fn post(&mut self, topic: &str, body: impl Into<String>) {
        let key = format!("{}-{}", stable_key(&self.record.id), self.messages.len());
        let RecordId { principal, key: of, .. } = &self.record.id;
        let sender = Some(Sender { principal: principal.clone(), key: of.clone() });
        self.messages.push(OutboxMessage { key, topic: topic.to_owned(), body: body.into(), sender });
    }

    /// Records the names of the changed fields, for the receipt and for later stale-version errors. Never
    /// pass values.
    pub fn changed<'f>(&mut self, fields: impl IntoIterator<Item = &'f str>) {
        self.changed_fields.extend(fields.into_iter().map(str::to_owned));
    }

    /// Records an external reference, such as a provider's ID for the operation.
    pub fn refer_to(&mut self, reference: &str) {
        self.record.reference = Some(reference.into());
    }

    /// Commits or rolls back the write, depending on `outcome`.
    ///
    /// On success, the write and its record commit together. On [`GuardError::Final`], the write is rolled
    /// back and the rejection is stored. On any other error, the write is rolled back and the idempotency key
    /// stays unused, but the high-water marks stay raised. The same holds for a response with a status of 400 or
    /// more, because clients take it to mean that nothing was written.
    ///
    /// # Errors
    /// Returns the error in `outcome` unless it is final. Returns [`GuardError::Busy`] or
    /// [`GuardError::Store`] if the store fails, in which case nothing was written.
    pub async fn finish(
        mut self,
        outcome: Result<WriteResponse, GuardError<S::Error>>,
    ) -> Result<Done, GuardError<S::Error>> {
        let outcome = match outcome {
            Ok(mut response) if self.attempt.is_protected && response.status < 400 => {
                if let Some(position) = self.permit.protection.position.take() {
                    response = response.with_header(READ_POSITION_HEADER, position);
                }
                let checked = self.transaction.check_created_rows(&self.record.id).await;
                let code = checked.as_ref().err().map(GuardError::code);
                let has_changed = matches!(code, Some(ErrorCode::StaleVersion | ErrorCode::Busy));
                // An approved write also conflicts with a change from between its summary and its admission.
                let is_summarized = self.attempt.has_summary && self.attempt.approval.is_some();
                if has_changed && self.wrote_nothing && !(self.attempt.preview || is_summarized) {
                    return self.leave_unknown().await;
                }
                checked.map(|CheckedRows { version, created, written, changed }| {
                    self.written = written;
                    let resource = created.unwrap_or_else(|| self.record.request.resource.to_string());
                    self.final_version
                        .insert(version)
                        .apply_to(with_changed(response, changed))
                        .with_header(RESOURCE_HEADER, resource)
                })
            }
            // A route that keeps its own version can also change protected tables.
            Ok(response)
                if self.permit.protection.is_tracked && response.status < 400 && !self.attempt.preview =>
            {
                self.transaction.check_created_rows(&self.record.id).await.map(|checked| {
                    self.written = checked.written;
                    with_changed(response, checked.changed)
                })
            }
            other => other,
        };
        if self.attempt.preview {
            let refused = match outcome {
                Ok(_) => None,
                Err(error) => Some(self.roll_back(error).await?),
            };
            // Dropping the transaction rolls it back.
            drop(self.transaction);
            return preview::build_result(&self.attempt, self.seen, refused);
        }
        match outcome {
            Ok(response) if response.status >= 400 => self.decline(response).await,
            Ok(response) => self.commit_outcome(OperationState::Succeeded, response).await,
            Err(GuardError::Final(mut problem)) => {
                problem.resource.get_or_insert_with(|| self.record.request.resource.to_string());
                self.transaction.undo().await?;
                self.messages.clear();
                self.changed_fields.clear();
                self.commit_outcome(OperationState::Failed, WriteResponse::from(&*problem)).await
            }
            Err(error) => self.abort(error).await,
        }
    }

    /// Rolls back the write. For a stale-version error, adds the fields reported as changed since that
    /// version.
    async fn roll_back(
        &mut self,
        mut error: GuardError<S::Error>,
    ) -> Result<GuardError<S::Error>, GuardError<S::Error>> {
        self.transaction.undo().await?;
        if let GuardError::Refused(refusal) = &mut error
            && let Reason::StaleVersion { expected: expected @ None, .. } = &mut refusal.reason
            && self.attempt.is_protected
        {
            *expected = self.attempt.expected().and_then(crate::Expected::sent);
        }
        if let GuardError::Refused(refusal) = &mut error
            && let Reason::StaleVersion { expected: Some(expected), changed_fields, .. } = &mut refusal.reason
            && let Some(seen) = newest_of(expected)
        {
            let Record { id, request, .. } = &self.record;
            *changed_fields = self.transaction.changed_since(&id.realm, &request.resource, seen).await?;
        }
        Ok(error)
    }

    async fn commit_outcome(
        mut self,
        state: OperationState,
        response: WriteResponse,
    ) -> Result<Done, GuardError<S::Error>> {
        let now_unix_ms = self.guard.now_unix_ms();
        self.record.ended(state, &response, self.guard.retention().max_answer_bytes, now_unix_ms);
        if self.final_version.is_some_and(|version| !version.is_own_change) {
            self.record.made = None;
        }
        crate::idempotency::route::store(&mut self.record, &self.attempt);
        #[cfg(feature = "tracing")]
        if self.record.made.is_some_and(|made| made.get() <= self.permit.version_floor) {
            static WARNING: std::sync::Once = std::sync::Once::new();
            WARNING.call_once(|| {
                tracing::warn!(
                    "a write has a version that a restore may have lost; count from the guard's version floor"
                );
            });
        }
        if self.record.made.is_some() {
            let changed = self.changed_fields.iter().take(MAX_CHANGED_FIELDS);
            self.record.changed_fields = changed.cloned().collect();
        }
        let done = Done { outcome: Outcome::Created, state, response };
        let receipt = Receipt::of(&self.attempt, Stage::Completed, now_unix_ms).with_result(&done);
        let mut receipt = receipt.with_changes(&self.changed_fields, self.record.reference.as_deref());
        receipt.written = self.written.as_ref();
        self.messages.extend(self.guard.receipt_message(&receipt)?);
        self.transaction.conclude(&self.record, &self.messages).await?;
        #[cfg(feature = "tracing")]
        receipt.emit_event();
        Ok(done)
    }

    /// Blocks the key of a write whose resource has changed outside its transaction. If the handler made that change, a
    /// rejection would let the caller make it again.
    async fn leave_unknown(mut self) -> Result<Done, GuardError<S::Error>> {
        let resource = &self.record.request.resource;
        let detail = format!(
            "{resource} changed while its handler wrote nothing in the guard's transaction, so the handler may have used a \
             second connection; check the resource, record the outcome with `Guard::resolve`, and make the handler write \
             through its `Writer`"
        );
        #[cfg(feature = "tracing")]
        tracing::warn!("{detail}");

        self.transaction.undo().await?;
        self.transaction.record_unknown(&self.guard.admission(&self.attempt, Effect::Inside)?).await?;
        let receipt = Receipt::of(&self.attempt, Stage::Accepted, self.guard.now_unix_ms());
        let receipt =
            receipt.refused(ErrorCode::OutcomeUnknown).with_transition(None, OperationState::Unknown);
        self.guard.commit(self.transaction, &receipt).await?;

        let mut problem = Problem::new(ErrorCode::OutcomeUnknown, detail);
        (problem.state, problem.applied) = (Some(OperationState::Unknown), Some(Applied::Unknown));
        Err(GuardError::from(problem).about(resource))
    }

    async fn decline(mut self, response: WriteResponse) -> Result<Done, GuardError<S::Error>> {
        self.transaction.undo().await?;
        self.transaction.free(&self.record).await?;
        let done = Done { outcome: Outcome::Created, state: OperationState::Failed, response };
        let mut receipt = Receipt::of(&self.attempt, Stage::Rejected, self.guard.now_unix_ms());
        receipt.status = Some(done.response.status);
        self.guard.commit(self.transaction, &receipt).await?;
        Ok(done)
    }

    async fn abort(mut self, error: GuardError<S::Error>) -> Result<Done, GuardError<S::Error>> {
        let error = self.roll_back(error).await?.about(&self.record.request.resource);
        self.transaction.free(&self.record).await?;
        if let GuardError::Service(problem) = &error
            && let Some(columns) = problem.members.as_ref().and_then(|it| it.value().get("columns").cloned())
        {
            let admission = self.guard.admission(&self.attempt, Effect::Inside)?;
            self.transaction.note_failed_approval(&admission, columns).await?;
        }
        let receipt = Receipt::of(&self.attempt, Stage::Rejected, self.guard.now_unix_ms());
        let receipt = match &error {
            GuardError::Refused(refusal) => receipt.refused_with(&refusal.clone().into()),
            GuardError::Service(problem) | GuardError::Final(problem) => receipt.refused_with(problem),
            GuardError::Busy | GuardError::Store(_) | GuardError::Uncertain(_) => {
                receipt.refused(error.code())
            }
        };
        self.guard.commit(self.transaction, &receipt).await?;
        Err(error)
    }
}

#[cfg(all(feature = "axum", feature = "cluster-no-provider", feature = "sqlx"))]
impl<S> Write<S> {
    pub(crate) const fn guard(&self) -> &Guard {
        &self.guard
    }

    pub(crate) fn stable_key(&self) -> String {
        self.record.stable_key()
    }

    /// Ends a write whose record the store has turned into a claim. The caller commits the transaction.
    pub(crate) fn into_claim(self) -> (S, Guard, crate::Claim) {
        (self.transaction, self.guard, crate::Claim { record: self.record, attempt: self.attempt })
    }
}

impl<S: crate::store::InProcess> Write<S> {
    /// Returns the version that follows `current`, and that no restore can have lost. Returns `None` on overflow.
    ///
    /// On PostgreSQL, use the SQL function `ringfence.next_version`.
    pub fn version_after(&self, current: Option<Version>) -> Option<Version> {
        Version::new(current.map_or(0, Version::get).max(self.permit.version_floor) + 1)
    }
}
