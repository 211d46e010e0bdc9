//! Where marks and records live: in the same store, and the same transaction, as what they protect.
mod memory;
#[cfg(any(feature = "postgres", feature = "sqlx"))]
pub mod postgres;
#[cfg(feature = "sqlite")]
pub mod sqlite;

pub use memory::{MemoryStore, MemoryTransaction};

use crate::{
    error::GuardError,
    judge::{Admission, Verdict},
    marks::{ModeMarks, Realm},
    outbox::{Letter, Waiting},
    record::{Record, RecordId},
    tag::Version,
};
use ringfence_protocol::{
    ErrorCode, Problem, ResourceId,
    body::{FenceEvent, Withdrawal},
    claims::GrantClaims,
};

/// A transaction that the service has begun, for a [`Guard`](crate::Guard) to judge, write and commit in.
///
/// Isolated from every other one of the store: from the first mark that is read to the commit nobody else's may come
/// between. Dropped without a commit it leaves nothing behind.
pub trait Transaction: Sized + Send {
    /// What the store itself can fail with.
    type Error: Send;
    /// What the service writes through.
    type Target;

    /// Raises the marks of the attempt's grant, and judges it. What it permits is claimed: nobody else can begin the
    /// same operation before the end of this transaction.
    fn judge(
        &mut self,
        admission: &Admission<'_>,
    ) -> impl Future<Output = Result<Verdict, GuardError<Self::Error>>> + Send;

    /// Takes back all that was written since the judgement.
    fn undo(&mut self) -> impl Future<Output = Result<(), GuardError<Self::Error>>> + Send;

    /// Keeps what became of an operation. `false`: it was begun anew since, or is over, and nothing was changed.
    fn settle(
        &mut self,
        record: &Record,
    ) -> impl Future<Output = Result<bool, GuardError<Self::Error>>> + Send;

    /// Frees the key of an operation that had no effect. `false`: as for `settle`.
    fn free(&mut self, record: &Record)
    -> impl Future<Output = Result<bool, GuardError<Self::Error>>> + Send;

    /// Keeps what became of a write in this transaction, with the letters that go out because of it, and commits.
    fn conclude(
        mut self,
        record: &Record,
        letters: &[Letter],
    ) -> impl Future<Output = Result<(), GuardError<Self::Error>>> + Send {
        async move {
            self.settle(record).await?;
            for letter in letters {
                self.post(&record.id.realm, letter).await?;
            }
            self.commit().await
        }
    }

    /// Commits.
    fn commit(self) -> impl Future<Output = Result<(), GuardError<Self::Error>>> + Send;

    /// What the service writes through.
    fn target(&self) -> &Self::Target;

    /// What the service writes through.
    fn target_mut(&mut self) -> &mut Self::Target;

    /// Raises the marks of a grant.
    fn observe(
        &mut self,
        grant: &GrantClaims,
    ) -> impl Future<Output = Result<(), GuardError<Self::Error>>> + Send;

    /// Takes in what the fences stream told.
    fn learn(
        &mut self,
        realm: &Realm,
        events: &[FenceEvent],
        now_unix_ms: u64,
    ) -> impl Future<Output = Result<(), GuardError<Self::Error>>> + Send;

    /// Records withdrawn approvals and evicts expired ones. The default fails, so that none is ignored silently.
    fn withdraw(
        &mut self,
        realm: &Realm,
        withdrawals: &[Withdrawal],
        now_unix_ms: u64,
    ) -> impl Future<Output = Result<(), GuardError<Self::Error>>> + Send {
        let _ = (realm, withdrawals, now_unix_ms);
        async {
            Err(Problem::new(ErrorCode::Internal, "this store does not implement `Transaction::withdraw`")
                .into())
        }
    }

    /// The marks at exactly the scope of this text.
    fn marks_at(
        &mut self,
        realm: &Realm,
        scope: &str,
    ) -> impl Future<Output = Result<ModeMarks, GuardError<Self::Error>>> + Send;

    /// The record of a key.
    fn record(
        &mut self,
        id: &RecordId,
    ) -> impl Future<Output = Result<Option<Record>, GuardError<Self::Error>>> + Send;

    /// Keeps the record of a key under what others know the operation by.
    fn refer(
        &mut self,
        id: &RecordId,
        reference: &str,
    ) -> impl Future<Output = Result<(), GuardError<Self::Error>>> + Send;

    /// The operations of which nobody knows any more at this time what became of them, those of the earliest deadline first.
    fn unknown_at(
        &mut self,
        realm: &Realm,
        now_unix_ms: u64,
        limit: u32,
    ) -> impl Future<Output = Result<Vec<Record>, GuardError<Self::Error>>> + Send;

    /// The fields that were changed on a resource after a version, as far as the service named them.
    fn changed_since(
        &mut self,
        realm: &Realm,
        resource: &ResourceId,
        version: Version,
    ) -> impl Future<Output = Result<Vec<String>, GuardError<Self::Error>>> + Send;

    /// Keeps a letter to be sent once this transaction is committed.
    fn post(
        &mut self,
        realm: &Realm,
        letter: &Letter,
    ) -> impl Future<Output = Result<(), GuardError<Self::Error>>> + Send;

    /// The letters of a topic that wait, the oldest first.
    fn waiting(
        &mut self,
        realm: &Realm,
        topic: &str,
        limit: u32,
    ) -> impl Future<Output = Result<Vec<Waiting>, GuardError<Self::Error>>> + Send;

    /// Forgets a letter that was sent.
    fn forget_letter(
        &mut self,
        number: u64,
    ) -> impl Future<Output = Result<(), GuardError<Self::Error>>> + Send;

    /// Forgets the answers of operations that were over before then; how many.
    fn retire_before(
        &mut self,
        realm: &Realm,
        ended_unix_ms: u64,
    ) -> impl Future<Output = Result<u64, GuardError<Self::Error>>> + Send;
}

/// A store within this process: nothing that it is asked ever waits for another task, so that code without a runtime can
/// use it.
pub trait InProcess: Transaction {}

/// Runs what never waits.
pub(crate) fn now<T>(work: impl Future<Output = T>) -> T {
    use std::task::{Context, Poll, Waker};
    let mut work = std::pin::pin!(work);
    match work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(done) => done,
        Poll::Pending => unreachable!("a store that is `InProcess` never waits for another task"),
    }
}
