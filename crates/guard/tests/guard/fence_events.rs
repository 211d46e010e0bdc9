//! The fence stream lets the guard reject stale holders before a newer holder writes.
use crate::conformance::{Bench, Stage, on_every_store, wait};
use ringfence_guard::{
    Expiry, ModeFences, VerifiedGrant,
    protocol::{
        ErrorCode, Fence, Mode,
        api::{FenceEvent, FenceScope},
        problem::EndReason,
    },
};

on_every_store!(
    stale_exclusive_holder_is_rejected_without_a_newer_write,
    stale_non_exclusive_holder_is_rejected_without_affecting_others,
    stale_lease_with_an_exclusive_scope_is_rejected_on_all_scopes,
    clean_release_raises_no_high_water_mark_above_its_fence,
    a_newer_grant_is_known_before_its_holder_writes,
    duplicate_or_late_events_change_nothing,
    lease_end_is_retained_past_the_max_grant_lifetime_then_evicted,
    received_events_still_apply_while_the_stream_is_down,
);

fn granted(grant: &VerifiedGrant) -> FenceEvent {
    let claims = grant.claims();
    let scopes = claims.scopes.iter().map(|entry| FenceScope { s: entry.s.clone(), m: entry.m });
    FenceEvent {
        lease: claims.lease,
        fence: claims.fence,
        scopes: scopes.collect(),
        ended: None,
        end_fence: None,
    }
}

fn ended(grant: &VerifiedGrant, reason: EndReason, end_fence: Option<u64>) -> FenceEvent {
    let end_fence = end_fence.map(|fence| Fence::new(fence).unwrap());
    FenceEvent { ended: Some(reason), end_fence, ..granted(grant) }
}

impl<S: Bench> Stage<S> {
    fn deliver(&mut self, events: &[FenceEvent]) {
        wait(async { self.guard.learn_in(self.store.begin().await, events).await }).unwrap();
    }
}

fn stale_exclusive_holder_is_rejected_without_a_newer_write<S: Bench>() {
    for reason in [EndReason::Expired, EndReason::Revoked, EndReason::RunEnded, EndReason::Stalled] {
        let mut stage = Stage::<S>::new();
        let late = stage.grant(5, &[("a/**", Mode::Exclusive)]);
        let elsewhere = stage.grant(4, &[("b/c", Mode::Exclusive)]);
        assert_eq!(stage.write(&late, "a/b", 1), Ok(()));
        stage.deliver(&[ended(&late, reason, Some(6))]);
        assert_eq!(stage.write(&late, "a/b", 2), Err(ErrorCode::StaleFence), "{reason}");
        assert_eq!(stage.write(&elsewhere, "b/c", 3), Ok(()));
        let next = stage.grant(7, &[("a/b", Mode::Optimistic)]);
        assert_eq!(stage.write(&next, "a/b", 4), Ok(()), "whoever comes after the end is not refused by it");
        assert_eq!(stage.write(&late, "a/b", 5), Err(ErrorCode::StaleFence));
    }
}

fn stale_non_exclusive_holder_is_rejected_without_affecting_others<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let late = stage.grant(5, &[("a/b", Mode::Optimistic), ("c/d", Mode::Shared)]);
    let earlier = stage.grant(3, &[("a/**", Mode::Optimistic), ("c/d", Mode::Shared)]);
    stage.deliver(&[granted(&earlier), granted(&late), ended(&late, EndReason::Expired, Some(6))]);
    assert_eq!(stage.write(&late, "a/b", 1), Err(ErrorCode::StaleFence));
    assert_eq!(stage.write(&earlier, "a/b", 2), Ok(()), "a live holder beside it");
    let problem = stage.refusal(&late, "a/b", 3).unwrap();
    assert_eq!((problem.fence, problem.current_fence), (Fence::new(5), Fence::new(6)));
}

fn stale_lease_with_an_exclusive_scope_is_rejected_on_all_scopes<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let late = stage.grant(5, &[("a/b", Mode::Optimistic), ("c/d", Mode::Exclusive)]);
    let beside = stage.grant(4, &[("a/b", Mode::Optimistic)]);
    stage.deliver(&[ended(&late, EndReason::Expired, Some(6))]);
    for resource in ["a/b", "c/d"] {
        assert_eq!(stage.write(&late, resource, 1), Err(ErrorCode::StaleFence), "{resource}");
    }
    assert_eq!(stage.write(&beside, "a/b", 2), Ok(()));
}

fn clean_release_raises_no_high_water_mark_above_its_fence<S: Bench>() {
    for mode in Mode::ALL {
        let mut stage = Stage::<S>::new();
        let grant = stage.grant(5, &[("a/b", mode)]);
        stage.deliver(&[granted(&grant), ended(&grant, EndReason::Released, None)]);
        assert_eq!(stage.fences("a/b"), ModeFences::of(mode, grant.fence()));
        if mode.may_write() {
            assert_eq!(
                stage.write(&grant, "a/b", 1),
                Ok(()),
                "{mode}: its holder's last write is still its own"
            );
        }
    }
}

fn a_newer_grant_is_known_before_its_holder_writes<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let older = stage.grant(5, &[("a/b", Mode::Exclusive)]);
    let newer = stage.grant(6, &[("a/**", Mode::Shared)]);
    assert_eq!(stage.write(&older, "a/b", 1), Ok(()));
    stage.deliver(&[granted(&newer)]);
    assert_eq!(stage.write(&older, "a/b", 2), Err(ErrorCode::StaleFence));
}

fn duplicate_or_late_events_change_nothing<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let late = stage.grant(5, &[("a/b", Mode::Exclusive), ("c/d", Mode::Optimistic)]);
    let other = stage.grant(7, &[("c/d", Mode::Optimistic)]);
    let all = [
        granted(&late),
        ended(&late, EndReason::Expired, Some(6)),
        granted(&other),
        ended(&other, EndReason::Expired, Some(8)),
    ];
    stage.deliver(&all);
    let fences = [stage.fences("a/b"), stage.fences("c/d")];
    let backwards: Vec<_> = all.iter().rev().cloned().collect();
    for again in [&all[..], &all[..1], &backwards[..]] {
        stage.deliver(again);
        assert_eq!([stage.fences("a/b"), stage.fences("c/d")], fences);
        assert_eq!(stage.write(&late, "a/b", 1), Err(ErrorCode::StaleFence));
        assert_eq!(stage.write(&other, "c/d", 1), Err(ErrorCode::StaleFence));
    }
}

fn lease_end_is_retained_past_the_max_grant_lifetime_then_evicted<S: Bench>() {
    const LONGEST_TTL_MS: u64 = 3_600_000;
    let mut stage = Stage::<S>::new();
    stage.guard = stage.guard.clone().with_expiry(Expiry::OrderOnly);
    let late = stage.grant(5, &[("a/b", Mode::Optimistic)]);
    stage.deliver(&[ended(&late, EndReason::Expired, Some(6))]);
    stage.clock.advance_ms(LONGEST_TTL_MS + 5000);
    stage.deliver(&[]);
    assert_eq!(stage.write(&late, "a/b", 1), Err(ErrorCode::StaleFence));
    stage.clock.advance_ms(LONGEST_TTL_MS);
    stage.deliver(&[]);
    assert_eq!(stage.write(&late, "a/b", 1), Ok(()), "what is remembered is bounded");
}

fn received_events_still_apply_while_the_stream_is_down<S: Bench>() {
    let mut stage = Stage::<S>::new();
    let late = stage.grant(5, &[("a/b", Mode::Exclusive)]);
    let live = stage.grant(7, &[("a/b", Mode::Exclusive)]);
    stage.deliver(&[ended(&late, EndReason::Expired, Some(6))]);
    // No event arrives for the newer lease, so the guard relies on the grants it has seen, as it does without
    // a stream.
    assert_eq!(stage.write(&live, "a/b", 1), Ok(()));
    assert_eq!(stage.write(&late, "a/b", 2), Err(ErrorCode::StaleFence));
    assert_eq!(stage.store.value(), 1);
}
