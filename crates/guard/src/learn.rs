//! What the fences stream tells, as marks: a late holder is refused before any newer one has written.
use crate::{
    error::GuardError,
    guard::Guard,
    marks::{End, Marks, ModeMarks, Realm},
    store::{InProcess, Transaction, now},
};
use ringfence_protocol::{
    Fence, Mode,
    body::{FenceEvent, TargetEvent},
};

/// How long an end is remembered by the lease's id. A grant runs out within an hour, the longest ttl, of its signing;
/// the rest is for clocks that don't agree.
const REMEMBERED_MS: u64 = 2 * 3_600_000;

impl Guard {
    /// Records a message of `/v1/fences?withdrawals=true`: [`learn_in`](Self::learn_in), plus withdrawn approvals.
    ///
    /// # Errors
    /// The store's error. Nothing was recorded; retry with the same events.
    pub async fn apply_events_in<S: Transaction>(
        &self,
        mut transaction: S,
        events: &[TargetEvent],
    ) -> Result<(), GuardError<S::Error>> {
        let (mut fences, mut withdrawals) = (Vec::new(), Vec::new());
        for event in events {
            if let TargetEvent::Fence(fence) = event {
                fences.push(fence.clone());
            } else if let TargetEvent::Withdrawal(withdrawal) = event {
                withdrawals.push(withdrawal.clone());
            }
        }
        if !withdrawals.is_empty() {
            transaction.withdraw(self.realm(), &withdrawals, self.now_unix_ms()).await?;
        }
        self.learn_in(transaction, &fences).await
    }

    /// [`apply_events_in`](Self::apply_events_in) for a store in this process.
    ///
    /// # Errors
    /// The store's error.
    pub fn apply_events<S: InProcess>(
        &self,
        transaction: S,
        events: &[TargetEvent],
    ) -> Result<(), GuardError<S::Error>> {
        now(self.apply_events_in(transaction, events))
    }
}

/// Takes in some of what was told, in any order and any number of times.
pub(crate) fn learn<M: Marks + ?Sized>(
    marks: &mut M,
    realm: &Realm,
    events: &[FenceEvent],
    now_unix_ms: u64,
) -> Result<(), M::Error> {
    marks.forget_ends(now_unix_ms)?;
    for event in events {
        raise(marks, realm, event)?;
        if let Some(end) = end_by_id(event, now_unix_ms) {
            marks.remember_end(realm.cluster, event.lease, &end)?;
        }
    }
    Ok(())
}

/// Every scope gets the lease's fence, and an exclusive one the fence of an unclean end.
///
/// No live holder is refused by the latter: whoever overlaps an exclusive scope was granted it after that end, under a
/// greater fence. Under another mode it would refuse others who held the scope at the same time, and still do.
fn raise<M: Marks + ?Sized>(marks: &mut M, realm: &Realm, event: &FenceEvent) -> Result<(), M::Error> {
    for scope in &event.scopes {
        let end = unclean_end(event).filter(|_| scope.m == Mode::Exclusive);
        let greatest = end.map_or(event.fence, |end| end.max(event.fence));
        marks.raise(realm, &scope.s, &ModeMarks::of(scope.m, greatest))?;
    }
    Ok(())
}

/// A lease without an exclusive scope can be refused by its id alone. One with such a scope is refused as a whole by
/// the mark there.
fn end_by_id(event: &FenceEvent, now_unix_ms: u64) -> Option<End> {
    let fence = unclean_end(event)?;
    let until_unix_ms = now_unix_ms.saturating_add(REMEMBERED_MS);
    let by_mark = event.scopes.iter().any(|scope| scope.m == Mode::Exclusive);
    (!by_mark).then_some(End { fence, until_unix_ms })
}

fn unclean_end(event: &FenceEvent) -> Option<Fence> {
    event.end_fence.filter(|_| event.ended.is_some_and(|reason| !reason.is_clean()))
}
