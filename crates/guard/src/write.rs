//! An admitted write and its commit or rollback.
use crate::{
    admission::{Effect, Verdict},
    effects::{
        outbox::{OutboxMessage, Sender},
        receipt::{Receipt, Stage},
    },
    error::GuardError,
    fence::Permit,
    guard::Guard,
    idempotency::{
        Record, RecordId,
        attempt::Attempt,
        preview,
        response::{Done, Outcome, WriteResponse},
        stable_key,
    },
    precondition::{etag::Version, newest_of},
    protection::prepare_for_check,
    refusal::Reason,
    transaction::{
        InProcess, Transaction,
        calls::{FailedWrite, FailureCause, FinishedWrite, WriteError},
        poll_once,
    },
};
use ringfence_protocol::{ErrorCode, OperationState, Problem, api::MAX_CHANGED_FIELDS, problem::Applied};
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
        Self { transaction, guard, attempt, permit, record, messages, changed_fields, seen }
    }

    /// Returns the underlying transaction.
    #[cfg(feature = "postgres")]
    pub(crate) const fn transaction(&self) -> &S {
        &self.transaction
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
        match outcome {
            // Only the check of its rows can still reject a preview.
            Ok(response)
                if self.attempt.preview && (response.status >= 400 || !self.attempt.is_protected) =>
            {
                self.end_preview(None)
            }
            Ok(response) if response.status >= 400 => self.decline(response).await,
            Ok(response) => self.commit_outcome(OperationState::Succeeded, response).await,
            Err(GuardError::Final(mut problem)) if !self.attempt.preview => {
                problem.resource.get_or_insert_with(|| self.record.request.resource.to_string());
                self.transaction.undo().await?;
                self.messages.clear();
                self.changed_fields.clear();
                self.commit_outcome(OperationState::Failed, WriteResponse::from(&*problem)).await
            }
            Err(error) => self.abort(error).await,
        }
    }

    fn end_preview(self, refused: Option<GuardError<S::Error>>) -> Result<Done, GuardError<S::Error>> {
        // Dropping the transaction rolls it back.
        drop(self.transaction);
        preview::build_result(&self.attempt, self.seen, refused)
    }

    async fn commit_outcome(
        mut self,
        state: OperationState,
        mut response: WriteResponse,
    ) -> Result<Done, GuardError<S::Error>> {
        // A route that keeps its own version can also change protected tables.
        let protection = &self.permit.protection;
        let checks_rows = state == OperationState::Succeeded && protection.is_tracked;
        if checks_rows {
            response = prepare_for_check(response, &self.attempt, protection.position.as_deref());
        }
        self.end_record(state, &response);

        let done = Done { outcome: Outcome::Created, state, response };
        if self.permit.protection.handle.is_some() {
            return self.finish_in_database(done, checks_rows).await;
        }

        let receipt = completion(&self.guard, &self.attempt, &self.record, &self.changed_fields, &done);
        self.messages.extend(self.guard.receipt_message(&receipt)?);
        self.transaction.conclude(&self.record, &self.messages).await?;
        self.guard.note_activity();
        #[cfg(feature = "tracing")]
        receipt.emit_event();
        Ok(done)
    }

    fn end_record(&mut self, state: OperationState, response: &WriteResponse) {
        let limit = self.guard.retention().max_answer_bytes;
        self.record.ended(state, response, limit, self.attempt.stores_response, self.guard.now_unix_ms());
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

        // The store gives a protected write its version.
        if self.record.made.is_some() || self.attempt.is_protected {
            let changed = self.changed_fields.iter().take(MAX_CHANGED_FIELDS);
            self.record.changed_fields = changed.cloned().collect();
        }
    }

    /// Ends a write in one statement, which checks its rows, and adds the results to its record and its receipt.
    async fn finish_in_database(
        mut self,
        mut done: Done,
        checks_rows: bool,
    ) -> Result<Done, GuardError<S::Error>> {
        // A signature must cover those results, so such a receipt follows in a statement of its own.
        let signs_later = checks_rows && self.guard.signs_receipts();
        let may_commit = !(signs_later || self.attempt.preview);
        let receipt = completion(&self.guard, &self.attempt, &self.record, &self.changed_fields, &done);
        let receipt = if may_commit { self.guard.receipt_message(&receipt)? } else { None };

        let write = FinishedWrite {
            handle: self.permit.protection.handle.as_deref().unwrap_or_default(),
            record: &self.record,
            messages: &self.messages,
            receipt: receipt.as_ref(),
            may_commit,
        };
        let checked = match self.transaction.finish_write(&write).await {
            Ok(_) if self.attempt.preview => return self.end_preview(None),
            Ok(checked) => checked,
            Err(error) => return self.fail_check(error).await,
        };

        done.response = checked.add_to(done.response);
        let mut receipt = completion(&self.guard, &self.attempt, &self.record, &self.changed_fields, &done);
        receipt.written = checked.written.as_ref();
        if signs_later {
            self.guard.commit(self.transaction, &receipt).await?;
        } else {
            self.guard.commit_stored(self.transaction, &receipt).await?;
        }
        Ok(done)
    }

    async fn fail_check(self, failure: WriteError<S::Error>) -> Result<Done, GuardError<S::Error>> {
        let WriteError { error, wrote_nothing } = failure;
        if matches!(error, GuardError::Uncertain(_)) {
            self.guard.note_activity();
            return Err(error);
        }

        // An approved write also conflicts with a change from between its summary and its admission.
        let is_summarized = self.attempt.has_summary && self.attempt.approval.is_some();
        if wrote_nothing && self.attempt.is_watched && !is_summarized {
            return self.leave_unknown().await;
        }
        self.abort(error).await
    }

    /// Blocks the key of a write whose resource has changed outside its transaction. If the handler made that change, a
    /// rejection would let the caller make it again.
    async fn leave_unknown(self) -> Result<Done, GuardError<S::Error>> {
        let resource = self.record.request.resource.clone();
        let detail = format!(
            "{resource} changed while its handler wrote nothing in the guard's transaction, so the handler may have used a \
             second connection; check the resource, record the outcome with `Guard::resolve`, and make the handler write \
             through its `Writer`"
        );
        #[cfg(feature = "tracing")]
        tracing::warn!("{detail}");

        let cause = FailureCause { is_unexplained: true, ..FailureCause::default() };
        self.roll_back(cause, Stage::Accepted, |receipt| {
            receipt.refused(ErrorCode::OutcomeUnknown).with_transition(None, OperationState::Unknown)
        })
        .await?;

        let mut problem = Problem::new(ErrorCode::OutcomeUnknown, detail);
        (problem.state, problem.applied) = (Some(OperationState::Unknown), Some(Applied::Unknown));
        Err(GuardError::from(problem).about(&resource))
    }

    async fn decline(self, response: WriteResponse) -> Result<Done, GuardError<S::Error>> {
        let status = Some(response.status);
        self.roll_back(FailureCause::default(), Stage::Rejected, |mut receipt| {
            receipt.status = status;
            receipt
        })
        .await?;
        Ok(Done { outcome: Outcome::Created, state: OperationState::Failed, response })
    }

    /// Rolls back the write. For a stale-version error, adds the fields reported as changed since that version.
    async fn abort(self, error: GuardError<S::Error>) -> Result<Done, GuardError<S::Error>> {
        let mut error = error.about(&self.record.request.resource);
        let (mut cause, code) = (FailureCause::default(), error.code());
        let problem = match &mut error {
            GuardError::Refused(refusal) => {
                if let Reason::StaleVersion { expected, .. } = &mut refusal.reason {
                    if expected.is_none() && self.attempt.is_protected {
                        *expected = self.attempt.expected().and_then(crate::precondition::Expected::sent);
                    }
                    cause.seen_version = expected.as_deref().and_then(newest_of);
                }
                Some(Problem::from(refusal.clone()))
            }
            GuardError::Service(problem) | GuardError::Final(problem) => {
                cause.columns = problem.members.as_ref().and_then(|it| it.value().get("columns").cloned());
                Some(Problem::clone(problem))
            }
            GuardError::Busy | GuardError::Store(_) | GuardError::Uncertain(_) => None,
        };

        let has_seen_version = cause.seen_version.is_some();
        let preview = self.attempt.preview.then(|| (self.attempt.clone(), self.seen));
        let changed = self
            .roll_back(cause, Stage::Rejected, move |receipt| match problem {
                Some(problem) => receipt.refused_with(&problem),
                None => receipt.refused(code),
            })
            .await?;
        if let GuardError::Refused(refusal) = &mut error
            && let Reason::StaleVersion { changed_fields, .. } = &mut refusal.reason
            && has_seen_version
        {
            *changed_fields = changed;
        }

        match preview {
            Some((attempt, seen)) => preview::build_result(&attempt, seen, Some(error)),
            None => Err(error),
        }
    }

    /// Undoes the handler's statements, and commits the high-water marks and a receipt unless this is a preview. Returns
    /// the fields that have changed since the version in `cause`.
    async fn roll_back(
        mut self,
        cause: FailureCause,
        stage: Stage,
        describe: impl FnOnce(Receipt<'_>) -> Receipt<'_>,
    ) -> Result<Vec<String>, GuardError<S::Error>> {
        let (now_unix_ms, may_commit) = (self.guard.now_unix_ms(), !self.attempt.preview);
        let receipt = describe(Receipt::of(&self.attempt, stage, now_unix_ms));
        let message = if may_commit { self.guard.receipt_message(&receipt)? } else { None };

        let write = FailedWrite {
            handle: self.permit.protection.handle.as_deref(),
            record: &self.record,
            grant: &self.attempt.grant,
            cause,
            receipt: message.as_ref(),
            may_commit,
            now_unix_ms,
        };
        let changed_fields = self.transaction.fail_write(&write).await?;
        if may_commit {
            self.guard.commit_stored(self.transaction, &receipt).await?;
        }
        Ok(changed_fields)
    }
}

/// Returns the receipt of a write that has a definite outcome.
fn completion<'a>(
    guard: &Guard,
    attempt: &'a Attempt,
    record: &'a Record,
    changed_fields: &'a [String],
    done: &'a Done,
) -> Receipt<'a> {
    Receipt::of(attempt, Stage::Completed, guard.now_unix_ms())
        .with_result(done)
        .with_changes(changed_fields, record.reference.as_deref())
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
    pub(crate) fn into_claim(self) -> (S, Guard, crate::effects::external::Claim) {
        (
            self.transaction,
            self.guard,
            crate::effects::external::Claim { record: self.record, attempt: self.attempt },
        )
    }
}

impl<S: InProcess> Write<S> {
    /// Returns the version that follows `current`, and that no restore can have lost. Returns `None` on overflow.
    ///
    /// On PostgreSQL, use the SQL function `ringfence.next_version`.
    pub fn version_after(&self, current: Option<Version>) -> Option<Version> {
        Version::new(current.map_or(0, Version::get).max(self.permit.version_floor) + 1)
    }
}

/// The result of admitting an attempt, before the service writes.
#[derive(Debug)]
#[must_use = "the write is rolled back unless `finish` is called"]
pub enum Admitted<S> {
    /// The write may proceed.
    Write(Box<Write<S>>),
    /// No write is needed: return this stored or preview result.
    Done(Done),
}

impl Guard {
    /// Checks an attempt within a transaction begun by the service.
    ///
    /// The checks run in this order: idempotency key, scope and action, fence, expiry, conflicting
    /// operations, approval.
    ///
    /// A completed operation returns its stored response. A rejected attempt still commits its high-water
    /// marks. A permitted attempt returns a [`Write`], whose statements must check the version unless the attempt is
    /// [protected](Attempt::protected).
    ///
    /// # Errors
    /// Returns [`GuardError::Refused`] if a check fails, and [`GuardError::Busy`] or [`GuardError::Store`] if
    /// the store fails.
    pub async fn admit<S: Transaction>(
        &self,
        mut transaction: S,
        attempt: &Attempt,
    ) -> Result<Admitted<S>, GuardError<S::Error>> {
        let attempt = attempt.identified(&mut transaction).await?;
        let attempt = &*attempt;
        match self.check_attempt(&mut transaction, attempt, Effect::Inside).await? {
            Verdict::Permitted { permit, record } => {
                permit.protection.require(attempt)?;
                let write = Write::new(transaction, self, attempt, permit, *record);
                match &attempt.doubt {
                    None => Ok(Admitted::Write(Box::new(write))),
                    Some(doubt) => write.finish(Err(doubt.clone().into())).await.map(Admitted::Done),
                }
            }
            Verdict::Refused(reason) => self.refuse(transaction, attempt, reason).await.map(Admitted::Done),
            Verdict::Done(_) if attempt.preview => {
                preview::build_result(attempt, None, None).map(Admitted::Done)
            }
            Verdict::Done(done) => {
                let receipt = Receipt::of(attempt, Stage::Replayed, self.now_unix_ms()).with_result(&done);
                self.commit(transaction, &receipt).await?;
                Ok(Admitted::Done(done))
            }
        }
    }

    /// Admits an attempt, runs `write` and commits, for in-process stores.
    ///
    /// `write` must check the version in its statement's predicate. It must also propagate every database
    /// error, because any of them may have aborted the transaction. If it panics, the transaction is rolled
    /// back.
    ///
    /// # Errors
    /// See [`Guard::admit`] and [`Write::finish`].
    pub fn write<S, W>(
        &self,
        transaction: S,
        attempt: &Attempt,
        write: W,
    ) -> Result<Done, GuardError<S::Error>>
    where
        S: InProcess,
        W: FnOnce(&mut Write<S>) -> Result<WriteResponse, GuardError<S::Error>>,
    {
        poll_once(async {
            match self.admit(transaction, attempt).await? {
                Admitted::Done(done) => Ok(done),
                Admitted::Write(mut permitted) => {
                    let outcome = write(&mut permitted);
                    permitted.finish(outcome).await
                }
            }
        })
    }
}
