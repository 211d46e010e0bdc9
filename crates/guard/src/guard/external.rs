//! Claims, settles and resolves external effects.
use super::Guard;
use crate::{
    admission::{Effect, Verdict},
    effects::{
        external::{Claim, Claimed, EffectOutcome, ExternalEffect},
        receipt::{Receipt, Stage, Written},
    },
    error::GuardError,
    idempotency::{
        Record, RecordId,
        attempt::Attempt,
        preview,
        response::{Done, Outcome, WriteResponse},
    },
    refusal::{Reason, Refusal},
    transaction::Transaction,
};
use ringfence_protocol::{ErrorCode, OperationState, Problem};

impl Guard {
    /// Checks an attempt at an external effect and commits the claim.
    ///
    /// The transaction must be top-level, not a savepoint, because the claim must be durable when this
    /// returns.
    ///
    /// # Errors
    /// See [`Guard::admit`]. On any error, do not perform the effect.
    pub async fn claim<S: Transaction>(
        &self,
        mut transaction: S,
        attempt: &Attempt,
        outside: ExternalEffect,
    ) -> Result<Claimed, GuardError<S::Error>> {
        let ExternalEffect { deadline_ms, lookup } = outside;
        if deadline_ms == 0 {
            return Err(Problem::invalid_field(
                "deadline_ms",
                "the deadline of an external effect must be positive",
            )
            .into());
        }
        if attempt.is_protected && !attempt.is_resumed {
            let detail = "an external effect cannot be a protected attempt; use `GuardedRouter::effect`, or change the protected rows in a write of their own";
            return Err(Problem::new(ErrorCode::Internal, detail).into());
        }
        let effect = Effect::External { deadline_ms, lookup };
        let attempt = attempt.identified(&mut transaction).await?;
        let attempt = &*attempt;
        let verdict = self.check_attempt(&mut transaction, attempt, effect).await?;
        if let (Verdict::Permitted { .. }, Some(doubt)) = (&verdict, &attempt.doubt) {
            // Roll back rather than release the key, which may belong to an earlier attempt with an unknown
            // outcome.
            return Err(doubt.clone().into());
        }
        match verdict {
            Verdict::Refused(reason) => self.refuse(transaction, attempt, reason).await.map(Claimed::Done),
            Verdict::Permitted { .. } | Verdict::Done(_) if attempt.preview => {
                preview::build_result(attempt, None, None).map(Claimed::Done)
            }
            Verdict::Permitted { record, .. } => {
                let is_first = record.begun == 1;
                let before = if is_first { None } else { Some(OperationState::Unknown) };
                let receipt = Receipt::of(attempt, Stage::Accepted, self.now_unix_ms());
                self.commit(transaction, &receipt.with_transition(before, OperationState::Running)).await?;
                let claim = Claim { record: *record, attempt: attempt.clone() };
                Ok(if is_first { Claimed::Begun(claim) } else { Claimed::InDoubt(claim) })
            }
            Verdict::Done(done) => {
                let receipt = Receipt::of(attempt, Stage::Replayed, self.now_unix_ms()).with_result(&done);
                self.commit(transaction, &receipt).await?;
                Ok(Claimed::Done(done))
            }
        }
    }

    /// Records the outcome of a claimed operation. May be called after the deadline.
    ///
    /// # Errors
    /// - [`Reason::Superseded`] if the operation has since been claimed again or resolved. Nothing is
    ///   changed.
    /// - [`Reason::OutcomeUnknown`] for [`EffectOutcome::Unknown`], or the problem in [`EffectOutcome::NoEffect`]. Return
    ///   these to the client.
    /// - [`GuardError::Busy`] or [`GuardError::Store`] if the store fails. Settle the claim again.
    pub async fn settle<S: Transaction>(
        &self,
        transaction: S,
        claim: Claim,
        ended: EffectOutcome,
    ) -> Result<Done, GuardError<S::Error>> {
        let resource = claim.record.request.resource.clone();
        let Claim { record, attempt } = claim;
        self.end(transaction, record, ended, Some(&attempt)).await.map_err(|error| error.about(&resource))
    }

    /// Lists `unknown` operations that await resolution, earliest deadline first.
    ///
    /// # Errors
    /// Returns [`GuardError`] if the store fails.
    pub async fn unknown<S: Transaction>(
        &self,
        mut transaction: S,
        limit: u32,
    ) -> Result<Vec<Record>, GuardError<S::Error>> {
        let found = transaction.unknown_at(self.realm(), self.now_unix_ms(), limit).await?;
        transaction.commit().await?;
        Ok(found)
    }

    /// Records the manually determined outcome of an `unknown` operation, with the evidence for it.
    ///
    /// # Errors
    /// - `not_found` if the operation does not exist.
    /// - `invalid_field` if `evidence` is empty.
    /// - [`Reason::Superseded`] if the operation has ended or is still running.
    /// - [`Reason::OperationInProgress`] for [`EffectOutcome::NoEffect`] before the deadline.
    pub async fn resolve<S: Transaction>(
        &self,
        mut transaction: S,
        id: &RecordId,
        ended: EffectOutcome,
        evidence: &str,
    ) -> Result<Done, GuardError<S::Error>> {
        if evidence.trim().is_empty() {
            return Err(Problem::invalid_field(
                "evidence",
                "must not be empty; describe how the outcome was determined",
            )
            .into());
        }
        let Some(mut record) = transaction.record(id).await? else {
            let detail = "no operation exists for this principal and idempotency key";
            return Err(Problem::new(ErrorCode::NotFound, detail).into());
        };
        let now_unix_ms = self.now_unix_ms();
        if record.state_at(now_unix_ms) != OperationState::Unknown {
            return Err(Refusal::from(Reason::Superseded).into());
        }
        // Before the deadline the call may still be in flight, so finding no effect proves nothing.
        let left_ms = record.left_ms(now_unix_ms).filter(|_| matches!(ended, EffectOutcome::NoEffect(_)));
        if left_ms.is_some() {
            return Err(Refusal::from(Reason::OperationInProgress { left_ms }).into());
        }
        record.reference = Some(evidence.into());
        self.end(transaction, record, ended, None).await
    }

    async fn end<S: Transaction>(
        &self,
        mut transaction: S,
        mut record: Record,
        ended: EffectOutcome,
        attempt: Option<&Attempt>,
    ) -> Result<Done, GuardError<S::Error>> {
        let before = Some(record.state_at(self.now_unix_ms()));
        let (state, response) = match ended {
            EffectOutcome::Done(response) => (OperationState::Succeeded, response),
            EffectOutcome::Refused(problem) => (OperationState::Failed, WriteResponse::from(&problem)),
            EffectOutcome::NoEffect(problem) => {
                if !transaction.free(&record).await? {
                    return Err(Refusal::from(Reason::Superseded).into());
                }
                let receipt = self.receipt(&record, attempt, Stage::Rejected).refused(problem.error);
                self.commit(transaction, &receipt).await?;
                return Err(problem.into());
            }
            EffectOutcome::Unknown => {
                record.state = OperationState::Unknown;
                if transaction.settle(&record).await? {
                    let receipt = self.receipt(&record, attempt, Stage::Accepted);
                    let receipt = receipt.refused(ErrorCode::OutcomeUnknown);
                    self.commit(transaction, &receipt.with_transition(before, OperationState::Unknown))
                        .await?;
                }
                return Err(Refusal::from(Reason::OutcomeUnknown).into());
            }
        };
        self.store_outcome(transaction, record, attempt, state, response, None).await
    }

    /// Stores a definite outcome and commits. `written` has the effect's changes to protected tables.
    pub(crate) async fn store_outcome<S: Transaction>(
        &self,
        mut transaction: S,
        mut record: Record,
        attempt: Option<&Attempt>,
        state: OperationState,
        response: WriteResponse,
        written: Option<&Written>,
    ) -> Result<Done, GuardError<S::Error>> {
        let before = Some(record.state_at(self.now_unix_ms()));
        let stores_response = attempt.is_some_and(|attempt| attempt.stores_response);
        record.ended(
            state,
            &response,
            self.retention().max_answer_bytes,
            stores_response,
            self.now_unix_ms(),
        );
        if let Some(attempt) = attempt {
            crate::idempotency::route::store(&mut record, attempt);
        }
        if !transaction.settle(&record).await? {
            return Err(Refusal::from(Reason::Superseded).into());
        }
        let done = Done { outcome: Outcome::Created, state, response };
        let mut receipt = self
            .receipt(&record, attempt, Stage::Completed)
            .with_result(&done)
            .with_transition(before, state);
        receipt.written = written;
        self.commit(transaction, &receipt.with_changes(&[], record.reference.as_deref())).await?;
        Ok(done)
    }

    /// Builds a receipt from the attempt, or from the record alone for a manual resolution.
    fn receipt<'a>(&self, record: &'a Record, attempt: Option<&'a Attempt>, stage: Stage) -> Receipt<'a> {
        let now_unix_ms = self.now_unix_ms();
        attempt.map_or_else(
            || Receipt::of_record(record, stage, now_unix_ms),
            |attempt| Receipt::of(attempt, stage, now_unix_ms),
        )
    }
}
