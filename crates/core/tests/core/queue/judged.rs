//! Authorization and responses for waiting leases and failed waits.
use super::*;
use ringfence_core::outcome::ObjectKind;

/// A fixture with a holder, a waiter, a timed-out waiter and unrelated actors.
struct Fixture {
    stage: Stage,
    waits: LeaseId,
    gone: LeaseId,
    owner: [Actor; 2],
    stranger: Actor,
    other_tenant: Actor,
}

fn fixture() -> Fixture {
    let mut stage = stage(2);
    stage.holds(0, &["svc/orders"], Terms::ttl(HOUR));
    let gone = stage.waits(1, &["svc/orders"], 500);
    stage.pass(500, &[gone]);
    let waits = stage.waits(1, &["svc/orders"], 60_000);
    let owner = [Actor::Run(stage.runs[1]), stage.planner];
    let stranger = stage.world.token("default", "orchestrator", "other");
    let other_tenant = stage.world.token("elsewhere", "admin", "root");
    Fixture { stage, waits, gone, owner, stranger, other_tenant }
}

fn refused(stage: &mut Stage, actor: Actor, operation: RequestKind) -> Refusal {
    let before = stage.world.state.to_bytes();
    let refused = stage.world.ask(actor, None, operation).reply.unwrap_err();
    assert_eq!(stage.world.state.to_bytes(), before, "what is refused changes nothing");
    refused
}

#[test]
fn only_the_run_and_its_owner_can_act_on_a_waiter() {
    let Fixture { mut stage, waits, gone, stranger, other_tenant, .. } = fixture();
    let another_run = Actor::Run(stage.runs[0]);
    for lease in [waits, gone] {
        let renew = || RequestKind::Renew { lease, progress: None };
        let release = || RequestKind::Release { lease };
        for actor in [another_run, stranger, stage.admin] {
            assert!(matches!(refused(&mut stage, actor, renew()), Refusal::Forbidden(_)));
            assert!(matches!(refused(&mut stage, actor, release()), Refusal::Forbidden(_)));
        }
        for operation in [renew(), release()] {
            assert_eq!(refused(&mut stage, other_tenant, operation), Refusal::NotFound(ObjectKind::Lease));
        }
    }
    assert_eq!(stage.state(waits), LeaseState::Waiting);
}

#[test]
fn ungranted_lease_cannot_be_revoked_by_fence() {
    let Fixture { mut stage, waits, gone, stranger, other_tenant, .. } = fixture();
    let fence = Fence::new(1).unwrap();
    for lease in [waits, gone] {
        let revoke = || RequestKind::RevokeLease { lease, fence, reason: "test".parse().unwrap() };
        for actor in [stage.planner, stage.admin] {
            assert_eq!(refused(&mut stage, actor, revoke()), Refusal::StaleFence { fence, current: None });
        }
        // An actor without permission to revoke learns nothing about the fence.
        assert!(matches!(refused(&mut stage, stranger, revoke()), Refusal::Forbidden(_)));
        assert_eq!(refused(&mut stage, other_tenant, revoke()), Refusal::NotFound(ObjectKind::Lease));
    }
    assert_eq!(stage.state(waits), LeaseState::Waiting);
}

#[test]
fn waiter_cannot_be_renewed_and_failed_wait_reports_its_reason() {
    for by in 0..2 {
        let Fixture { mut stage, waits, gone, owner, .. } = fixture();
        let renew = |lease| RequestKind::Renew { lease, progress: None };
        let refusal = refused(&mut stage, owner[by], renew(waits));
        assert!(matches!(refusal, Refusal::InvalidTransition(_)), "{refusal:?}");
        let over = |lease, reason| Refusal::LeaseEnded { lease, reason };
        assert_eq!(refused(&mut stage, owner[by], renew(gone)), over(gone, EndReason::Expired));
        let released = stage.world.ask(owner[by], None, RequestKind::Release { lease: waits });
        assert_eq!(left(&released.events), [(waits, WaitEnd::Canceled)]);
        let view = held(released.reply.unwrap());
        assert_eq!((view.id, view.state, view.fence), (waits, LeaseState::Ended, None));
        assert_eq!(view.reason, Some(EndReason::Released));
        assert_eq!(refused(&mut stage, owner[by], renew(waits)), over(waits, EndReason::Released));
        // A retry does not change the end reason.
        for (lease, reason) in [(waits, EndReason::Released), (gone, EndReason::Expired)] {
            let again = stage.world.ask(owner[by], None, RequestKind::Release { lease });
            assert_eq!(again.events, []);
            let view = held(again.reply.unwrap());
            assert_eq!((view.state, view.reason, view.fence), (LeaseState::Ended, Some(reason), None));
        }
    }
}

#[test]
fn failed_wait_is_retained_for_ten_minutes() {
    let Fixture { mut stage, gone, .. } = fixture();
    stage.world.tick(599_999);
    assert_eq!(stage.read(gone).reason, Some(EndReason::Expired));
    stage.world.tick(1);
    let reader = stage.world.state.subject(&stage.planner).unwrap();
    let forgotten = stage.world.state.read_lease(&reader, gone, stage.now());
    assert_eq!(forgotten, Err(Refusal::NotFound(ObjectKind::Lease)));
}

#[test]
fn holders_and_waiters_are_visible_only_within_the_tenant() {
    let Fixture { mut stage, waits, other_tenant, .. } = fixture();
    stage.pass(700, &[waits]);
    let third = stage.world.create_run(stage.planner, HOUR);
    stage.runs.push(third);
    let Refusal::Conflict { conflicts, truncated, queue_position } =
        stage.refused(2, &["svc/orders"], terms(5000, 0))
    else {
        panic!("no conflict");
    };
    assert_eq!((truncated, queue_position), (false, None));
    let [holder, waiter] = &conflicts[..] else { panic!("{conflicts:?}") };
    assert_eq!(
        (holder.state, holder.run, holder.expires_in_ms),
        (LeaseState::Held, stage.runs[0], HOUR - 1200)
    );
    assert!(holder.fence.is_some());
    assert_eq!((waiter.state, waiter.run, waiter.lease), (LeaseState::Waiting, stage.runs[1], waits));
    assert_eq!((waiter.fence, waiter.expires_in_ms), (None, 60_000 - 700));
    let timed_out = stage.waits(2, &["svc/orders"], 500);
    stage.pass(500, &[waits, timed_out]);
    let refusal = stage.world.state.wait_refusal(timed_out).unwrap();
    assert!(matches!(refusal, Refusal::Conflict { queue_position: Some(2), .. }), "{refusal:?}");
    let stranger = stage.world.state.subject(&other_tenant).unwrap();
    for lease in [holder.lease, waits] {
        let seen = stage.world.state.read_lease(&stranger, lease, stage.now());
        assert_eq!(seen, Err(Refusal::NotFound(ObjectKind::Lease)));
    }
    assert!(!stage.world.state.owns_lease(&stranger, waits));
    let planner = stage.world.token("elsewhere", "orchestrator", "planner");
    let theirs = stage.world.create_run(planner, HOUR);
    // The scope is free in the other tenant.
    stage.world.exclusive(theirs, "svc/orders", 5000).unwrap();
}
