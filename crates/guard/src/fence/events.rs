//! Applies the fence stream to the high-water marks, so that stale holders are rejected even before a newer
//! holder writes.
use super::high_water_marks::{HighWaterMarks, LeaseTombstone, ModeFences};
use crate::realm::Realm;
use ringfence_protocol::{Fence, Mode, api::FenceEvent};

/// Retention of ended lease IDs: the maximum grant TTL of one hour, plus a margin for clock skew.
const ENDED_LEASE_RETENTION_MS: u64 = 2 * 3_600_000;

/// Applies fence events. Idempotent and independent of order.
pub(crate) fn learn<M: HighWaterMarks + ?Sized>(
    store: &mut M,
    realm: &Realm,
    events: &[FenceEvent],
    now_unix_ms: u64,
) -> Result<(), M::Error> {
    store.evict_lease_ends(now_unix_ms)?;
    for event in events {
        raise(store, realm, event)?;
        if let Some(end) = end_by_id(event, now_unix_ms) {
            store.record_lease_end(realm.cluster, event.lease, &end)?;
        }
    }
    Ok(())
}

/// Raises every scope to the lease's fence, and exclusive scopes to the fence of an unclean end.
///
/// The end fence never rejects a live holder: any lease that overlaps an exclusive scope was granted after
/// that end, with a greater fence. In other modes, it would wrongly reject concurrent holders.
fn raise<M: HighWaterMarks + ?Sized>(
    store: &mut M,
    realm: &Realm,
    event: &FenceEvent,
) -> Result<(), M::Error> {
    for scope in &event.scopes {
        let end = unclean_end(event).filter(|_| scope.m == Mode::Exclusive);
        let greatest = end.map_or(event.fence, |end| end.max(event.fence));
        store.raise(realm, &scope.s, &ModeFences::of(scope.m, greatest))?;
    }
    Ok(())
}

/// Returns the entry to store for an uncleanly ended lease with no exclusive scope. Other leases are already
/// rejected by the high-water mark of their exclusive scope.
fn end_by_id(event: &FenceEvent, now_unix_ms: u64) -> Option<LeaseTombstone> {
    let fence = unclean_end(event)?;
    let until_unix_ms = now_unix_ms.saturating_add(ENDED_LEASE_RETENTION_MS);
    let by_scope = event.scopes.iter().any(|scope| scope.m == Mode::Exclusive);
    (!by_scope).then_some(LeaseTombstone { fence, until_unix_ms })
}

pub(crate) fn unclean_end(event: &FenceEvent) -> Option<Fence> {
    event.end_fence.filter(|_| event.ended.is_some_and(|reason| !reason.is_clean()))
}
