//! Effects outside of the store: a payment, a mail, a deployment.
//!
//! Nothing can commit them together with a record. So the operation is claimed durably first, then done, then recorded:
//!
//! 1. [`Guard::claim`] judges the attempt as for a write, and commits that it has begun, by whom and until when;
//! 2. the service does it, and sends [`Claim::stable_key`] along, which is the same on every attempt;
//! 3. [`Guard::settle`] records what became of it.
//!
//! Whoever repeats the request meanwhile is told that it is under way. A process that dies between 1 and 3 leaves an
//! operation that is `unknown` once its time is over. It is never begun again for that alone: a service that can look up
//! what became of it says so ([`Outside::with_lookup`]) and is asked to; else a person resolves it
//! ([`Guard::resolve`]). Until then no other write to the resource passes, since a late call may still be under way.
use crate::{
    answer::{Answer, Done, Outcome},
    attempt::Attempt,
    error::GuardError,
    guard::Guard,
    judge::{Effect, Verdict},
    preview,
    receipt::{Receipt, Stage},
    record::{Record, RecordId},
    refusal::{Reason, Refusal},
    store::Transaction,
};
use ringfence_protocol::{ErrorCode, OperationState, Problem};
use sha2::{Digest, Sha256};

/// How an effect outside of the store is done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Outside {
    deadline_ms: u64,
    lookup: bool,
}

impl Outside {
    /// An effect that takes this long at most. Whoever does it must give up by then.
    #[must_use]
    pub const fn within_ms(deadline_ms: u64) -> Self {
        Self { deadline_ms, lookup: false }
    }

    /// The service can find out what became of an unknown one, and is asked to by [`Claimed::InDoubt`].
    #[must_use]
    pub const fn with_lookup(mut self) -> Self {
        self.lookup = true;
        self
    }
}

/// What a claim came to.
#[derive(Debug)]
#[must_use = "a claim that is not settled is unknown for ever"]
pub enum Claimed {
    /// Nobody has begun it before: do it.
    Begun(Claim),
    /// An earlier attempt may have done it, or may still: find out. Do it only if it did not happen and never will.
    InDoubt(Claim),
    /// It was done before, and this is what came of it.
    Done(Done),
}

/// An operation that was claimed, durably, and is to be settled.
#[derive(Debug, Clone)]
pub struct Claim {
    record: Record,
    attempt: Attempt,
}

/// What became of an effect outside of the store.
#[derive(Debug, Clone, PartialEq)]
pub enum Ended {
    /// It happened.
    Done(Answer),
    /// It was refused for good: whoever repeats the request gets the same refusal.
    Refused(Problem),
    /// It did not happen and will not: the key is free, and the same request may be sent again.
    NoEffect(Problem),
    /// Nobody knows.
    Unknown,
}

impl Claim {
    /// What others should know the operation by: the same on every attempt, and nobody else's. To be sent as the
    /// provider's own idempotency key.
    #[must_use]
    pub fn stable_key(&self) -> String {
        stable_key(&self.record.id)
    }

    /// How often the operation was begun, this time included.
    #[must_use]
    pub const fn begun(&self) -> u32 {
        self.record.begun
    }

    /// Notes what others know the operation by: a provider's own id.
    pub fn refer_to(&mut self, reference: &str) {
        self.record.reference = Some(reference.into());
    }
}

/// A hash over all that makes a key somebody's own. Parts are told apart by their lengths.
pub(crate) fn stable_key(id: &RecordId) -> String {
    let RecordId { realm, principal, key } = id;
    let mut hash = Sha256::new_with_prefix(b"ringfence/stable-key/1\n");
    for part in [&*realm.cluster.to_string(), realm.tenant.as_str(), principal.as_str(), key] {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hex(&hash.finalize()[..16])
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

impl Guard {
    /// Judges an attempt whose effect is outside of the store, and commits that it has begun.
    ///
    /// The transaction must be one of its own, and no savepoint of another: once this returns, the claim has to outlive whatever comes.
    ///
    /// # Errors
    /// As [`Guard::admit`]; with any of them nothing has begun.
    pub async fn claim<S: Transaction>(
        &self,
        mut transaction: S,
        attempt: &Attempt,
        outside: Outside,
    ) -> Result<Claimed, GuardError<S::Error>> {
        let Outside { deadline_ms, lookup } = outside;
        if deadline_ms == 0 {
            return Err(Problem::invalid_field(
                "deadline_ms",
                "the deadline of an external effect must be positive",
            )
            .into());
        }
        let effect = Effect::Outside { deadline_ms, lookup };
        let verdict = self.judged(&mut transaction, attempt, effect).await?;
        if let (Verdict::Permitted { .. }, Some(doubt)) = (&verdict, &attempt.doubt) {
            // Dropped as a whole: there may be a record of an earlier attempt that nobody knows the outcome of.
            return Err(doubt.clone().into());
        }
        match verdict {
            Verdict::Refused(reason) => self.refuse(transaction, attempt, reason).await.map(Claimed::Done),
            Verdict::Permitted { .. } | Verdict::Done(_) if attempt.preview => {
                preview::told(attempt, None, None).map(Claimed::Done)
            }
            Verdict::Permitted { record, .. } => {
                let is_first = record.begun == 1;
                let before = if is_first { None } else { Some(OperationState::Unknown) };
                let receipt = Receipt::of(attempt, Stage::Accepted, self.now_unix_ms());
                self.commit(transaction, &receipt.going(before, OperationState::Running)).await?;
                let claim = Claim { record: *record, attempt: attempt.clone() };
                Ok(if is_first { Claimed::Begun(claim) } else { Claimed::InDoubt(claim) })
            }
            Verdict::Done(done) => {
                let receipt = Receipt::of(attempt, Stage::Replayed, self.now_unix_ms()).told(&done);
                self.commit(transaction, &receipt).await?;
                Ok(Claimed::Done(done))
            }
        }
    }

    /// Records what became of a claimed operation. May come late: who did it knows.
    ///
    /// # Errors
    /// [`Reason::Superseded`] where somebody else has begun it anew since, or resolved it: nothing was changed.
    /// [`Reason::OutcomeUnknown`] for [`Ended::Unknown`], and the problem of [`Ended::NoEffect`]: what the caller is to
    /// be told. [`GuardError::Busy`] and [`GuardError::Store`] where the store failed: settle it again.
    pub async fn settle<S: Transaction>(
        &self,
        transaction: S,
        claim: Claim,
        ended: Ended,
    ) -> Result<Done, GuardError<S::Error>> {
        let resource = claim.record.request.resource.clone();
        let Claim { record, attempt } = claim;
        self.end(transaction, record, ended, Some(&attempt)).await.map_err(|error| error.about(&resource))
    }

    /// The operations that are `unknown`, those that have been so for longest first: to be looked up, and then resolved.
    ///
    /// # Errors
    /// [`GuardError`] of the store.
    pub async fn unknown<S: Transaction>(
        &self,
        mut transaction: S,
        limit: u32,
    ) -> Result<Vec<Record>, GuardError<S::Error>> {
        let found = transaction.unknown_at(self.realm(), self.now_unix_ms(), limit).await?;
        transaction.commit().await?;
        Ok(found)
    }

    /// Records what a person found out about an operation that was left `unknown`, and on what evidence.
    ///
    /// # Errors
    /// `not_found` where there is no such operation; `invalid_field` without evidence; [`Reason::Superseded`] where it is
    /// over, or under way; [`Reason::OperationInProgress`] for [`Ended::NoEffect`] before its time is over.
    pub async fn resolve<S: Transaction>(
        &self,
        mut transaction: S,
        id: &RecordId,
        ended: Ended,
        evidence: &str,
    ) -> Result<Done, GuardError<S::Error>> {
        if evidence.trim().is_empty() {
            return Err(Problem::invalid_field("evidence", "say how it is known what became of it").into());
        }
        let Some(mut record) = transaction.record(id).await? else {
            let detail = "there is no operation under this key";
            return Err(Problem::new(ErrorCode::NotFound, detail).into());
        };
        let now_unix_ms = self.now_unix_ms();
        if record.state_at(now_unix_ms) != OperationState::Unknown {
            return Err(Refusal::from(Reason::Superseded).into());
        }
        // Of a call that is still on its way there is nothing to be found yet.
        let left_ms = record.left_ms(now_unix_ms).filter(|_| matches!(ended, Ended::NoEffect(_)));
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
        ended: Ended,
        attempt: Option<&Attempt>,
    ) -> Result<Done, GuardError<S::Error>> {
        let limit = self.keeping().max_answer_bytes;
        let before = Some(record.state_at(self.now_unix_ms()));
        let (state, answer) = match ended {
            Ended::Done(answer) => (OperationState::Succeeded, answer),
            Ended::Refused(problem) => (OperationState::Failed, Answer::from(&problem)),
            Ended::NoEffect(problem) => {
                if !transaction.free(&record).await? {
                    return Err(Refusal::from(Reason::Superseded).into());
                }
                let receipt = self.receipt(&record, attempt, Stage::Rejected).refused(problem.error);
                self.commit(transaction, &receipt).await?;
                return Err(problem.into());
            }
            Ended::Unknown => {
                record.state = OperationState::Unknown;
                if transaction.settle(&record).await? {
                    let receipt = self.receipt(&record, attempt, Stage::Accepted);
                    let receipt = receipt.refused(ErrorCode::OutcomeUnknown);
                    self.commit(transaction, &receipt.going(before, OperationState::Unknown)).await?;
                }
                return Err(Refusal::from(Reason::OutcomeUnknown).into());
            }
        };
        record.ended(state, &answer, limit, self.now_unix_ms());
        if !transaction.settle(&record).await? {
            return Err(Refusal::from(Reason::Superseded).into());
        }
        let done = Done { outcome: Outcome::Created, state, answer };
        let receipt = self.receipt(&record, attempt, Stage::Completed).told(&done).going(before, state);
        self.commit(transaction, &receipt.changing(&[], record.reference.as_deref())).await?;
        Ok(done)
    }

    /// Of an attempt, or of what is left of one that somebody else resolves.
    fn receipt<'a>(&self, record: &'a Record, attempt: Option<&'a Attempt>, stage: Stage) -> Receipt<'a> {
        let now_unix_ms = self.now_unix_ms();
        attempt.map_or_else(
            || Receipt::of_record(record, stage, now_unix_ms),
            |attempt| Receipt::of(attempt, stage, now_unix_ms),
        )
    }
}
