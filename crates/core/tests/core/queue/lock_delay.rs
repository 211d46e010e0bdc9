//! Lock delay and reacquisition by the previous holder, which bypasses waiters only below feature level 9.
use super::*;
use ringfence_core::limits;

const fn delayed(ttl_ms: u64, lock_delay_ms: u64) -> Terms {
    Terms { lock_delay_ms, ..Terms::ttl(ttl_ms) }
}

#[test]
fn a_holder_that_keeps_expiring_does_not_starve_a_waiter() {
    let mut stage = stage(2);
    stage.world.apply(Request::RaiseLevel(ringfence_core::level::FIDELITY)).reply.unwrap();
    stage.holds(0, &["svc/orders"], delayed(1000, 3000));
    stage.pass(1000, &[]);
    // With no waiter, its own lock delay does not hold it back.
    stage.holds(0, &["svc/orders"], delayed(1000, 3000));
    let waiter = stage.waits(1, &["svc/orders"], 60_000);
    stage.pass(1000, &[waiter]);
    assert!(matches!(stage.refused(0, &["svc/orders"], delayed(1000, 3000)), Refusal::Conflict { .. }));
    let former = stage.waits(0, &["svc/orders"], 60_000);
    assert_eq!(grants_at(&stage.pass(3000, &[waiter, former])), [(5000, waiter)]);
}

#[test]
fn previous_holder_reacquires_immediately_while_others_wait_out_the_delay() {
    for comes_back in [true, false] {
        let mut stage = stage(2);
        let lost = stage.holds(0, &["svc/orders"], delayed(5000, 10_000));
        let seen = stage.pass(5100, &[]);
        assert_eq!(seen.len(), 1);
        let waiter = stage.waits(1, &["svc/orders"], 60_000);
        assert_eq!(stage.read(waiter).queue_position, Some(1));
        let seen = stage.pass(900, &[waiter]);
        assert_eq!(seen.len(), 0, "{seen:?}");
        if comes_back {
            let again = stage.holds(0, &["svc/orders"], terms(5000, 20_000));
            // Ending the lease consumed a fence.
            assert_eq!(fence(&again).get(), fence(&lost).get() + 2);
            assert_eq!(stage.state(waiter), LeaseState::Waiting);
            assert_eq!(granted(&stage.release(0, again.id)), [], "the delay still runs");
        }
        assert_eq!(grants_at(&stage.pass(9000, &[waiter])), [(15_000, waiter)]);
    }
}

#[test]
fn lock_delay_applies_after_expiry_but_not_after_release() {
    let mut stage = stage(3);
    let clean = stage.holds(0, &["legacy/db"], delayed(5000, 3000));
    stage.release(0, clean.id);
    let lost = stage.holds(1, &["legacy/db"], delayed(5000, 3000));
    stage.pass(5000, &[]);
    let refused = stage.refused(2, &["legacy/db"], terms(5000, 0));
    assert_eq!(in_the_way(&refused), [(lost.id, LeaseState::Ended)]);
    stage.pass(2999, &[]);
    assert!(matches!(stage.refused(2, &["legacy/db"], terms(5000, 0)), Refusal::Conflict { .. }));
    stage.pass(1, &[]);
    stage.holds(2, &["legacy/db"], Terms::ttl(5000));
}

#[test]
fn lock_delay_over_a_minute_is_rejected() {
    let mut stage = stage(1);
    for (lock_delay_ms, taken) in [(60_000, true), (60_001, false), (3_600_000, false)] {
        let asked = stage.ask(0, &exclusive(&["legacy/db"]), delayed(5000, lock_delay_ms), None);
        match asked {
            Ok(_) => assert!(taken),
            Err(Refusal::InvalidField { field, .. }) => assert!(!taken && field == "lock_delay_ms"),
            Err(other) => panic!("{other:?}"),
        }
    }
}

#[test]
fn every_unclean_end_starts_the_lock_delay() {
    for way in 0..6 {
        let mut stage = stage(2);
        let hold = Terms { max_hold_ms: Some(2000), ..delayed(5000, 3000) };
        let stall = Terms { stall_ms: Some(2000), ..delayed(5000, 3000) };
        let asked =
            [delayed(2000, 3000), hold, stall, delayed(5000, 3000), delayed(5000, 3000), delayed(5000, 3000)];
        let lease = stage.holds(0, &["legacy/db"], asked[way]);
        let waiter = stage.waits(1, &["legacy/db"], 60_000);
        let before = stage.pass(1999, &[waiter]);
        assert_eq!(before.len(), 0);
        stage.world.log_ms += 1;
        let (events, reason) = match way {
            0 => (stage.attend(&[waiter]), EndReason::Expired),
            1 => (stage.attend(&[waiter]), EndReason::MaxHold),
            2 => (stage.attend(&[waiter]), EndReason::Stalled),
            3 => (stage.revoke(lease.id, fence(&lease)).1, EndReason::Revoked),
            4 => {
                let run = stage.runs[0];
                let operation = RequestKind::EndRun { run, revoke: false, reason: "test".parse().unwrap() };
                (stage.world.ask(stage.planner, None, operation).events, EndReason::RunEnded)
            }
            _ => {
                // Release the break-glass lease immediately. The preempted lease's lock delay still applies.
                let (taken, events) = stage.break_glass(None, &["legacy/db"]);
                let operation = RequestKind::Release { lease: held(taken.unwrap()).id };
                stage.world.ask(stage.admin, None, operation).reply.unwrap();
                (events, EndReason::BreakGlass)
            }
        };
        assert_eq!(ended(&events), [(lease.id, reason)]);
        assert_eq!(grants_at(&stage.pass(4000, &[waiter])), [(5000, waiter)], "{reason:?}");
    }
}

#[test]
fn only_break_glass_bypasses_a_lock_delay() {
    let mut stage = stage(3);
    stage.holds(0, &["legacy/db"], delayed(1000, 60_000));
    stage.pass(1000, &[]);
    let waiter = stage.waits(1, &["legacy/db"], 60_000);
    let (taken, _) = stage.break_glass(Some(2), &["legacy/db"]);
    assert_eq!(held(taken.unwrap()).state, LeaseState::Held);
    assert_eq!(stage.state(waiter), LeaseState::Waiting);
}

#[test]
fn reacquire_after_max_hold_does_not_bypass_waiters() {
    let mut stage = stage(2);
    let hold = Terms { max_hold_ms: Some(1000), lock_delay_ms: 2000, ..Terms::ttl(5000) };
    stage.holds(0, &["svc/orders"], hold);
    let waiter = stage.waits(1, &["svc/orders"], 20_000);
    stage.pass(1000, &[waiter]);
    // The lease reached its maximum hold time, so its run must queue behind the waiters.
    let refused = stage.refused(0, &["svc/orders"], Terms { wait_ms: 0, ..hold });
    assert_eq!(in_the_way(&refused), [(waiter, LeaseState::Waiting)]);
    assert_eq!(grants_at(&stage.pass(2000, &[waiter])), [(3000, waiter)]);
}

#[test]
fn reacquire_after_revocation_does_not_bypass_waiters() {
    let mut stage = stage(2);
    let lease = stage.holds(0, &["svc/orders"], delayed(5000, 2000));
    let waiter = stage.waits(1, &["svc/orders"], 20_000);
    stage.revoke(lease.id, fence(&lease)).0.unwrap();
    let refused = stage.refused(0, &["svc/orders"], terms(5000, 0));
    assert_eq!(in_the_way(&refused), [(waiter, LeaseState::Waiting)]);
}

#[test]
fn reacquire_bypasses_waiters_only_for_previously_held_scopes() {
    let mut stage = stage(2);
    stage.holds(0, &["svc/x"], delayed(1000, 2000));
    stage.pass(1000, &[]);
    let waiter = stage.waits(1, &["svc/x", "svc/y"], 20_000);
    // The run never held y.
    let refused = stage.refused(0, &["svc/y"], terms(5000, 0));
    assert_eq!(in_the_way(&refused), [(waiter, LeaseState::Waiting)]);
    stage.holds(0, &["svc/x"], Terms::ttl(5000));
}

#[test]
fn reacquire_does_not_create_a_deadlock() {
    let mut stage = stage(2);
    stage.holds(0, &["svc/x"], delayed(1000, 2000));
    stage.holds(1, &["svc/b"], Terms::ttl(60_000));
    stage.pass(1000, &[]);
    let other = stage.waits(1, &["svc/x"], 20_000);
    let own = stage.waits(0, &["svc/b"], 20_000);
    // Run 0 waits for run 1, so bypassing run 1 would deadlock.
    assert!(stage.ask(0, &exclusive(&["svc/x"]), terms(5000, 0), None).is_err());
    assert_eq!(grants_at(&stage.pass(2000, &[other, own])), [(3000, other)]);
}

#[test]
fn lock_delay_survives_eviction_of_its_lease() {
    let mut stage = stage(3);
    let lost = stage.holds(0, &["legacy/db"], delayed(1000, 60_000));
    stage.pass(1000, &[]);
    // End enough leases to evict this one early.
    let scopes: Vec<String> = (0..256).map(|at| format!("svc/{at}")).collect();
    let scopes: Vec<&str> = scopes.iter().map(String::as_str).collect();
    for _ in 0..=limits::MAX_ENDED_ENTRIES / 256 {
        let lease = stage.holds(2, &scopes, Terms::ttl(5000));
        stage.revoke(lease.id, fence(&lease)).0.unwrap();
    }
    stage.world.tick(0);
    let reader = stage.world.state.subject(&stage.planner).unwrap();
    assert!(stage.world.state.read_lease(&reader, lost.id, stage.now()).is_err(), "it is forgotten");
    let refused = stage.refused(1, &["legacy/db"], terms(5000, 0));
    assert_eq!(in_the_way(&refused), [(lost.id, LeaseState::Ended)]);
    let waiter = stage.waits(1, &["legacy/db"], 120_000);
    let again = stage.holds(0, &["legacy/db"], Terms::ttl(5000));
    stage.release(0, again.id);
    assert_eq!(grants_at(&stage.pass(60_000, &[waiter])), [(61_000, waiter)]);
}

#[test]
fn partial_reacquire_bypasses_a_waiter_for_the_whole_scope() {
    let mut stage = stage(3);
    stage.holds(0, &["svc/a/x/**"], delayed(1000, 2000));
    stage.pass(1000, &[]);
    let waiter = stage.waits(1, &["svc/a/x/1"], 20_000);
    // The waiter blocks a request for more than the run held.
    let refused = stage.refused(0, &["svc/a/**"], terms(5000, 0));
    assert_eq!(in_the_way(&refused), [(waiter, LeaseState::Waiting)]);
    let part = stage.holds(0, &["svc/a/x/1"], Terms::ttl(5000));
    assert_eq!(fence(&part).get(), 3);
    // Other runs still queue behind the waiter.
    let refused = stage.refused(2, &["svc/a/x/1"], terms(5000, 0));
    assert_eq!(in_the_way(&refused).len(), 3, "{refused:?}");
}

#[test]
fn reacquire_bypasses_only_waiters_blocked_by_its_lock_delay() {
    let mut stage = stage(3);
    let shared = [entry("svc/x", Mode::Shared)];
    held(stage.ask(0, &shared, delayed(1000, 5000), None).unwrap());
    stage.holds(2, &["svc/y"], Terms::ttl(60_000));
    stage.pass(1000, &[]);
    let both = [entry("svc/x", Mode::Shared), entry("svc/y", Mode::Exclusive)];
    let waiter = waiting(stage.ask(1, &both, terms(5000, 20_000), None).unwrap()).id;
    // Both the lost lease and the waiter use x in shared mode, so an exclusive request queues behind the
    // waiter.
    let refused = stage.refused(0, &["svc/x"], terms(5000, 0));
    assert_eq!(in_the_way(&refused), [(waiter, LeaseState::Waiting)]);
    held(stage.ask(0, &shared, Terms::ttl(5000), None).unwrap());
}

#[test]
fn reacquire_does_not_bypass_waiters_after_the_lock_delay() {
    let mut stage = stage(3);
    stage.holds(0, &["svc/x"], delayed(1000, 2000));
    stage.holds(2, &["svc/y"], Terms::ttl(60_000));
    stage.pass(1000, &[]);
    let waiter = stage.waits(1, &["svc/x", "svc/y"], 20_000);
    stage.pass(2000, &[waiter]);
    let refused = stage.refused(0, &["svc/x"], terms(5000, 0));
    assert_eq!(in_the_way(&refused), [(waiter, LeaseState::Waiting)]);
}
