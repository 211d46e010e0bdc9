//! The interface of a store.
pub(crate) mod calls;

use crate::{
    admission::{Admission, Verdict},
    effects::outbox::{MessageClaim, OutboxMessage, PendingMessage, RECEIPTS, UNSIGNED_RECEIPTS},
    error::GuardError,
    fence::high_water_marks::ModeFences,
    history::{ClusterDecision, Reseeded, UndecidedCluster},
    idempotency::{Record, RecordId},
    precondition::etag::Version,
    protection::CheckedRows,
    realm::Realm,
};
use calls::{
    BegunRead, ClaimedMessages, EndedMessages, FailedWrite, FinishedWrite, LookupRequest, MessageRequest,
    ReadRequest, WriteError,
};
use ringfence_protocol::{
    ErrorCode, Mode, Problem, ResourceId, Scope,
    api::{FenceEvent, FenceScope, LookupResult, Withdrawal},
    claims::GrantClaims,
    id::ClusterId,
};

/// A transaction begun by the service, in which a [`Guard`](crate::Guard) checks, writes and commits.
///
/// Implementations must exclude conflicting transactions from the first read of a high-water mark until the
/// commit. Dropping an uncommitted transaction must roll it back.
pub trait Transaction: Sized + Send {
    /// The store's error type.
    type Error: Send;
    /// The handle through which the service writes.
    type Target;

    /// Raises the grant's high-water marks and checks the attempt. If it is permitted, no other transaction
    /// can start the same operation until this one ends.
    fn judge(
        &mut self,
        admission: &Admission<'_>,
    ) -> impl Future<Output = Result<Verdict, GuardError<Self::Error>>> + Send;

    /// Returns the store's random key, under which the credentials in a command are concealed. It must never change,
    /// and must exist before this transaction, which may be rolled back. The default fails.
    fn command_key(&mut self) -> impl Future<Output = Result<Vec<u8>, GuardError<Self::Error>>> + Send {
        let detail =
            "the command has a credential, but this store does not implement `Transaction::command_key`";
        async move { Err(Problem::new(ErrorCode::Internal, detail).into()) }
    }

    /// Checks the changed rows of a write for which the admission has returned a handle, and stores its outcome. Only
    /// [`Self::commit`] or [`Self::fail_write`] may follow, unless `may_commit` is false.
    #[doc(hidden)]
    fn finish_write(
        &mut self,
        _write: &FinishedWrite<'_>,
    ) -> impl Future<Output = Result<CheckedRows, WriteError<Self::Error>>> + Send {
        async { Err(unsupported("finish_write").into()) }
    }

    /// Rolls a write back to its admission, releases its key and stores its receipt. Returns the fields that have changed
    /// since `seen_version`. Only [`Self::commit`] may follow.
    #[doc(hidden)]
    fn fail_write(
        &mut self,
        write: &FailedWrite<'_>,
    ) -> impl Future<Output = Result<Vec<String>, GuardError<Self::Error>>> + Send {
        async move {
            let Record { id, request, .. } = write.record;
            self.undo().await?;
            let changed_fields = match write.cause.seen_version {
                Some(version) => self.changed_since(&id.realm, &request.resource, version).await?,
                None => Vec::new(),
            };

            self.free(write.record).await?;
            if let Some(receipt) = write.receipt {
                self.post(&id.realm, receipt).await?;
            }
            Ok(changed_fields)
        }
    }

    /// Returns all that a read of protected tables needs before it starts. Only [`Self::commit`] may follow.
    #[doc(hidden)]
    fn begin_read(
        &mut self,
        _read: &ReadRequest,
    ) -> impl Future<Output = Result<BegunRead, GuardError<Self::Error>>> + Send {
        async { Ok(BegunRead::default()) }
    }

    /// Answers a lookup, or returns `None` to leave that to the guard.
    #[doc(hidden)]
    fn look_up(
        &mut self,
        _lookup: &LookupRequest<'_>,
    ) -> impl Future<Output = Result<Option<LookupResult>, GuardError<Self::Error>>> + Send {
        async { Ok(None) }
    }

    /// Returns the templates of the protected tables' resources, as a JSON array.
    #[doc(hidden)]
    fn protected_resources(
        &mut self,
    ) -> impl Future<Output = Result<Option<serde_json::Value>, GuardError<Self::Error>>> + Send {
        async { Ok(None) }
    }

    /// Returns a value that changes when another server or a restored copy takes the store's place, if that can happen
    /// while the process runs.
    #[doc(hidden)]
    fn instance(&mut self) -> impl Future<Output = Result<Option<String>, GuardError<Self::Error>>> + Send {
        async { Ok(None) }
    }

    /// Returns an ID that every guard of this database computes alike, if the store has one.
    #[doc(hidden)]
    fn database_id(
        &mut self,
    ) -> impl Future<Output = Result<Option<String>, GuardError<Self::Error>>> + Send {
        async { Ok(None) }
    }

    /// Rolls back everything written since the admission check.
    fn undo(&mut self) -> impl Future<Output = Result<(), GuardError<Self::Error>>> + Send;

    /// Stores an operation's outcome. Returns `false` and changes nothing if it has been claimed again or has
    /// ended.
    fn settle(
        &mut self,
        record: &Record,
    ) -> impl Future<Output = Result<bool, GuardError<Self::Error>>> + Send;

    /// Releases the key of an operation that had no effect. Returns `false` in the same cases as `settle`.
    fn free(&mut self, record: &Record)
    -> impl Future<Output = Result<bool, GuardError<Self::Error>>> + Send;

    /// Stores the outcome and outbox messages of a transactional write, then commits.
    fn conclude(
        mut self,
        record: &Record,
        messages: &[OutboxMessage],
    ) -> impl Future<Output = Result<(), GuardError<Self::Error>>> + Send {
        async move {
            self.settle(record).await?;
            for message in messages {
                self.post(&record.id.realm, message).await?;
            }
            self.commit().await
        }
    }

    /// Commits the transaction.
    fn commit(self) -> impl Future<Output = Result<(), GuardError<Self::Error>>> + Send;

    /// Returns the handle through which the service writes.
    fn target(&self) -> &Self::Target;

    /// Returns the mutable handle through which the service writes.
    fn target_mut(&mut self) -> &mut Self::Target;

    /// Raises the high-water marks for a grant.
    fn observe(
        &mut self,
        grant: &GrantClaims,
    ) -> impl Future<Output = Result<(), GuardError<Self::Error>>> + Send;

    /// Makes the commit durable, even if the store is configured not to wait for its disk. The default does nothing.
    fn require_durable_commit(&mut self) -> impl Future<Output = Result<(), GuardError<Self::Error>>> + Send {
        async { Ok(()) }
    }

    /// Applies events from the fence stream.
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
        async { Err(unsupported("withdraw")) }
    }

    /// Rejects the grants before `grant` on `scopes`, or everywhere if there are none, and raises the version floor. The
    /// default needs scopes, and only raises their high-water marks.
    fn reseed(
        &mut self,
        grant: &GrantClaims,
        scopes: &[Scope],
    ) -> impl Future<Output = Result<Reseeded, GuardError<Self::Error>>> + Send {
        async move {
            if scopes.is_empty() {
                return Err(unsupported("reseed"));
            }
            let (realm, fence) = (Realm { cluster: grant.iss, tenant: grant.tenant.clone() }, grant.fence);
            let entries =
                scopes.iter().map(|scope| FenceScope { s: scope.clone(), m: Mode::Exclusive }).collect();
            let event =
                FenceEvent { lease: grant.lease, fence, scopes: entries, ended: None, end_fence: None };
            self.observe(grant).await?;
            self.learn(&realm, &[event], grant.iat.saturating_mul(1000)).await?;
            let scopes = scopes.iter().map(Scope::to_string).collect();
            Ok(Reseeded { fence, previous_fence: None, scopes, resources: 0, uncovered: 0, version_floor: 0 })
        }
    }

    /// Lists the other clusters whose records await a decision. The default lists none.
    fn undecided_clusters(
        &mut self,
        realm: &Realm,
    ) -> impl Future<Output = Result<Vec<UndecidedCluster>, GuardError<Self::Error>>> + Send {
        let _ = realm;
        async { Ok(Vec::new()) }
    }

    /// Stores a decision about another cluster's records. The default fails.
    fn decide_cluster(
        &mut self,
        realm: &Realm,
        other: ClusterId,
        decision: ClusterDecision,
    ) -> impl Future<Output = Result<(), GuardError<Self::Error>>> + Send {
        let _ = (realm, other, decision);
        async { Err(unsupported("decide_cluster")) }
    }

    /// Returns the high-water marks at exactly this scope.
    fn fences_at(
        &mut self,
        realm: &Realm,
        scope: &str,
    ) -> impl Future<Output = Result<ModeFences, GuardError<Self::Error>>> + Send;

    /// Returns the record for an idempotency key.
    fn record(
        &mut self,
        id: &RecordId,
    ) -> impl Future<Output = Result<Option<Record>, GuardError<Self::Error>>> + Send;

    /// Sets a record's external reference.
    fn refer(
        &mut self,
        id: &RecordId,
        reference: &str,
    ) -> impl Future<Output = Result<(), GuardError<Self::Error>>> + Send;

    /// Lists the operations that are `unknown` at `now_unix_ms`, earliest deadline first.
    fn unknown_at(
        &mut self,
        realm: &Realm,
        now_unix_ms: u64,
        limit: u32,
    ) -> impl Future<Output = Result<Vec<Record>, GuardError<Self::Error>>> + Send;

    /// Returns the fields changed after `version`, as declared by the service. The default fails.
    fn changed_since(
        &mut self,
        realm: &Realm,
        resource: &ResourceId,
        version: Version,
    ) -> impl Future<Output = Result<Vec<String>, GuardError<Self::Error>>> + Send {
        let _ = (realm, resource, version);
        async { Err(unsupported("changed_since")) }
    }

    /// Adds an outbox message, to be sent after this transaction commits.
    fn post(
        &mut self,
        realm: &Realm,
        message: &OutboxMessage,
    ) -> impl Future<Output = Result<(), GuardError<Self::Error>>> + Send;

    /// Lists a topic's pending outbox messages, oldest first.
    fn waiting(
        &mut self,
        realm: &Realm,
        topic: &str,
        limit: u32,
    ) -> impl Future<Output = Result<Vec<PendingMessage>, GuardError<Self::Error>>> + Send;

    /// Claims an outbox message. Returns false if it is gone, or if another claimant's claim has not expired. The default
    /// fails.
    fn claim_message(
        &mut self,
        number: u64,
        claim: &MessageClaim,
    ) -> impl Future<Output = Result<bool, GuardError<Self::Error>>> + Send {
        let _ = (number, claim);
        async { Err(unsupported("claim_message")) }
    }

    /// Claims a topic's oldest messages. [`RECEIPTS`] also stands for the unsigned ones. Only [`Self::commit`] may follow.
    #[doc(hidden)]
    fn claim_messages(
        &mut self,
        realm: &Realm,
        request: &MessageRequest<'_>,
    ) -> impl Future<Output = Result<ClaimedMessages, GuardError<Self::Error>>> + Send {
        async move {
            let mut oldest = self.waiting(realm, request.topic, request.max_count).await?;
            if request.topic == RECEIPTS {
                oldest.extend(self.waiting(realm, UNSIGNED_RECEIPTS, request.max_count).await?);
                oldest.sort_by_key(|message| message.number);
                oldest.truncate(request.max_count as usize);
            }

            let pending = oldest.len().try_into().unwrap_or(request.max_count);
            let (mut messages, mut bytes) = (Vec::new(), 0);
            for message in oldest {
                if request.max_bytes.is_some_and(|max_bytes| bytes >= max_bytes) {
                    break;
                }
                if self.claim_message(message.number, &request.claim).await? {
                    bytes += message.letter.body.len() as u64;
                    messages.push(message);
                } else if request.in_order {
                    break;
                }
            }
            Ok(ClaimedMessages { messages, pending })
        }
    }

    /// Removes claimed receipts from their topic. Only [`Self::commit`] may follow.
    #[doc(hidden)]
    fn end_messages(
        &mut self,
        _claimant: &str,
        ended: &EndedMessages,
    ) -> impl Future<Output = Result<(), GuardError<Self::Error>>> + Send {
        async move {
            for number in ended.delivered.iter().chain(&ended.invalid) {
                self.forget_letter(*number).await?;
            }
            Ok(())
        }
    }

    /// Deletes a delivered outbox message.
    fn forget_letter(
        &mut self,
        number: u64,
    ) -> impl Future<Output = Result<(), GuardError<Self::Error>>> + Send;

    /// Evicts the responses of operations that ended before `ended_unix_ms`, and returns their number.
    fn retire_before(
        &mut self,
        realm: &Realm,
        ended_unix_ms: u64,
    ) -> impl Future<Output = Result<u64, GuardError<Self::Error>>> + Send;
}

fn unsupported<E>(method: &str) -> GuardError<E> {
    Problem::new(ErrorCode::Internal, format!("this store does not implement `Transaction::{method}`")).into()
}

/// An in-process store whose futures complete on the first poll, so that it needs no async runtime.
pub trait InProcess: Transaction {}

/// Polls a future that must complete immediately.
pub(crate) fn poll_once<T>(work: impl Future<Output = T>) -> T {
    use std::task::{Context, Poll, Waker};
    let mut work = std::pin::pin!(work);
    match work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(done) => done,
        Poll::Pending => unreachable!("an `InProcess` store must never return `Poll::Pending`"),
    }
}
