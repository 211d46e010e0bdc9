//! Retrying and cancelling acquires that are queued, granted or not yet received.
use super::*;
use ringfence_protocol::api::Cancellation;

fn cancelled(reply: Result<Success, Refusal>) -> (Cancellation, Option<LeaseId>) {
    let Reply::Cancelled(what, lease) = reply.unwrap().reply else { panic!("no cancellation") };
    (what, lease)
}

#[test]
fn retried_acquire_returns_the_same_lease_and_cancel_frees_the_scope() {
    let mut stage = stage(2);
    let orders = exclusive(&["svc/orders"]);
    let first = held(stage.ask(0, &orders, Terms::ttl(5000), Some("q1")).unwrap());
    let again = stage.ask(0, &orders, Terms::ttl(5000), Some("q1")).unwrap();
    assert!(again.replayed);
    assert_eq!(held(again), first);
    let waiter = stage.waits(1, &["svc/orders"], 20_000);
    let (response, events) = stage.cancel(0, "q1");
    assert_eq!(cancelled(response), (Cancellation::Released, Some(first.id)));
    assert_eq!(ended(&events), [(first.id, EndReason::Released)]);
    assert_eq!(granted(&events), [waiter], "free at once");
    // The key remains bound to the lease.
    let late = stage.ask(0, &orders, Terms::ttl(5000), Some("q1"));
    assert_eq!(late, Err(Refusal::LeaseEnded { lease: first.id, reason: EndReason::Released }));
    assert_eq!(cancelled(stage.cancel(0, "q1").0), (Cancellation::Over, Some(first.id)));
}

#[test]
fn cancel_before_acquire_blocks_the_key_for_ten_minutes() {
    let mut stage = stage(2);
    let orders = exclusive(&["svc/orders"]);
    assert_eq!(cancelled(stage.cancel(0, "q1").0), (Cancellation::Prevented, None));
    for wait_ms in [0, 20_000] {
        let late = stage.ask(0, &orders, terms(5000, wait_ms), Some("q1"));
        assert_eq!(late, Err(Refusal::Canceled));
    }
    assert_eq!(cancelled(stage.cancel(0, "q1").0), (Cancellation::Prevented, None));
    // Keys are scoped to the run.
    let other = held(stage.ask(1, &orders, Terms::ttl(5000), Some("q1")).unwrap());
    stage.release(1, other.id);
    stage.world.tick(599_999);
    assert_eq!(stage.ask(0, &orders, Terms::ttl(5000), Some("q1")), Err(Refusal::Canceled));
    stage.world.tick(1);
    held(stage.ask(0, &orders, Terms::ttl(5000), Some("q1")).unwrap());
}

#[test]
fn cancelled_waiter_is_not_requeued_by_a_late_retry() {
    let mut stage = stage(2);
    let holder = stage.holds(0, &["svc/orders"], Terms::ttl(HOUR));
    let orders = exclusive(&["svc/orders"]);
    let waiter = waiting(stage.ask(1, &orders, terms(5000, 60_000), Some("q1")).unwrap()).id;
    let (response, events) = stage.cancel(1, "q1");
    assert_eq!(cancelled(response), (Cancellation::LeftQueue, Some(waiter)));
    assert_eq!(left(&events), [(waiter, WaitEnd::Canceled)]);
    assert_eq!(stage.ask(1, &orders, terms(5000, 60_000), Some("q1")), Err(Refusal::Canceled));
    assert_eq!(cancelled(stage.cancel(1, "q1").0), (Cancellation::Prevented, None));
    assert_eq!(granted(&stage.release(0, holder.id)), []);
    stage.world.tick(599_999);
    assert_eq!(stage.ask(1, &orders, Terms::ttl(5000), Some("q1")), Err(Refusal::Canceled));
    stage.world.tick(1);
    held(stage.ask(1, &orders, Terms::ttl(5000), Some("q1")).unwrap());
}

#[test]
fn timed_out_or_abandoned_wait_frees_its_key() {
    for attended in [true, false] {
        let mut stage = stage(2);
        let holder = stage.holds(0, &["svc/orders"], Terms::ttl(HOUR));
        let orders = exclusive(&["svc/orders"]);
        let waiter = waiting(stage.ask(1, &orders, terms(5000, 2000), Some("q1")).unwrap()).id;
        let attends: &[LeaseId] = if attended { &[waiter] } else { &[] };
        let seen = stage.pass(2000, attends);
        let why = if attended { WaitEnd::TimedOut } else { WaitEnd::Abandoned };
        assert_eq!(left(seen.iter().map(|(_, event)| event)), [(waiter, why)]);
        let again = waiting(stage.ask(1, &orders, terms(5000, 2000), Some("q1")).unwrap());
        assert_ne!(again.id, waiter);
        assert_eq!(granted(&stage.release(0, holder.id)), [again.id]);
    }
}

#[test]
fn retry_keeps_the_queue_position_and_acts_as_a_keepalive() {
    let mut stage = stage(3);
    stage.holds(0, &["svc/orders"], Terms::ttl(60_000));
    let orders = exclusive(&["svc/orders"]);
    let first = waiting(stage.ask(1, &orders, terms(5000, 10_000), Some("q1")).unwrap());
    let second = stage.waits(2, &["svc/orders"], 60_000);
    for _ in 0..9 {
        stage.pass(1000, &[second]);
        let again = stage.ask(1, &orders, terms(5000, 10_000), Some("q1")).unwrap();
        assert!(again.replayed);
        let again = waiting(again);
        assert_eq!((again.id, again.queue_position), (first.id, Some(1)));
        assert_eq!(again.expires_in_ms, 10_000 - stage.world.log_ms, "waiting is not prolonged");
    }
    let seen = stage.pass(1000, &[second]);
    assert_eq!(left(seen.iter().map(|(_, event)| event)), [(first.id, WaitEnd::TimedOut)]);
}

#[test]
fn retry_of_an_unblocked_disconnected_waiter_is_granted_immediately() {
    let mut stage = stage(2);
    let orders = exclusive(&["svc/orders"]);
    let holder = stage.holds(0, &["svc/orders"], Terms::ttl(60_000));
    let asked = |stage: &mut Stage| stage.ask(1, &orders, terms(5000, 60_000), Some("q1"));
    let lease = waiting(asked(&mut stage).unwrap()).id;
    stage.step_away(&[lease]);
    assert_eq!(granted(&stage.release(0, holder.id)), []);
    asked(&mut stage).unwrap();
    assert_eq!(stage.state(lease), LeaseState::Held);
}

#[test]
fn retry_after_the_grant_reports_zero_wait_time() {
    let mut stage = stage(2);
    let holder = stage.holds(0, &["svc/orders"], Terms::ttl(60_000));
    let orders = exclusive(&["svc/orders"]);
    let waiter = waiting(stage.ask(1, &orders, terms(5000, 20_000), Some("q1")).unwrap()).id;
    stage.pass(3000, &[waiter]);
    assert_eq!(stage.read(waiter).waited_ms, 3000);
    stage.release(0, holder.id);
    stage.pass(1000, &[]);
    let again = stage.ask(1, &orders, terms(5000, 20_000), Some("q1")).unwrap();
    assert!(again.replayed);
    let again = held(again);
    // The holder measures from when it sent this request, so earlier waiting is excluded.
    assert_eq!((again.id, again.waited_ms, again.expires_in_ms), (waiter, 0, 4000));
}

#[test]
fn key_of_a_queued_lease_is_evicted_ten_minutes_after_it_ends() {
    let mut stage = stage(2);
    let holder = stage.holds(0, &["svc/orders"], Terms::ttl(60_000));
    let orders = exclusive(&["svc/orders"]);
    let waiter = waiting(stage.ask(1, &orders, terms(5000, 20_000), Some("q1")).unwrap()).id;
    stage.release(0, holder.id);
    stage.release(1, waiter);
    stage.world.tick(599_999);
    let late = stage.ask(1, &orders, terms(5000, 20_000), Some("q1"));
    assert_eq!(late, Err(Refusal::LeaseEnded { lease: waiter, reason: EndReason::Released }));
    stage.world.tick(1);
    let again = held(stage.ask(1, &orders, terms(5000, 20_000), Some("q1")).unwrap());
    assert_ne!(again.id, waiter);
    assert_eq!(stage.world.state.stats().request_records, 1);
}

#[test]
fn run_never_waits_for_its_own_lease() {
    let mut stage = stage(2);
    let orders = exclusive(&["svc/orders"]);
    let first = held(stage.ask(0, &orders, Terms::ttl(5000), Some("q1")).unwrap());
    let shared = [entry("svc/orders/**", Mode::Shared)];
    for spec in [&orders[..], &shared] {
        let own = Refusal::AlreadyHeld { lease: first.id, scope: "svc/orders".parse().unwrap() };
        assert_eq!(stage.ask(0, spec, terms(5000, 30_000), Some("q2")), Err(own));
    }
    assert_eq!(held(stage.ask(0, &orders, Terms::ttl(5000), Some("q1")).unwrap()), first);
    assert_eq!(stage.world.state.stats().last_fence, fence(&first).get());
    // A second request for a scope the run is waiting for is also rejected.
    let waiter = stage.waits(1, &["svc/orders"], 20_000);
    let own = Refusal::AlreadyWaiting { lease: waiter, scope: "svc/orders".parse().unwrap() };
    assert_eq!(stage.refused(1, &["svc/orders/**"], terms(5000, 30_000)), own);
    assert_eq!(stage.world.state.stats().waiters, 1);
}

#[test]
fn failed_acquire_leaves_no_waiter() {
    let mut stage = stage(3);
    let holder = stage.holds(0, &["svc/orders"], Terms::ttl(60_000));
    assert!(stage.ask(1, &exclusive(&["svc/orders"]), terms(5000, 0), Some("q1")).is_err());
    // An abandoned waiter does not become a holder either.
    let gone = stage.waits(1, &["svc/orders"], 300_000);
    let seen = stage.pass(1500, &[]);
    assert_eq!(left(seen.iter().map(|(_, event)| event)), [(gone, WaitEnd::Abandoned)]);
    assert_eq!(granted(&stage.release(0, holder.id)), []);
    assert_eq!(stage.world.state.stats().live_leases, 0);
    stage.holds(2, &["svc/orders"], Terms::ttl(5000));
}

#[test]
fn reacquire_after_expiry_queues_behind_waiters() {
    let mut stage = stage(2);
    let orders = exclusive(&["svc/orders"]);
    let lost = held(stage.ask(0, &orders, Terms::ttl(4000), Some("q1")).unwrap());
    stage.pass(1000, &[]);
    let waiter = stage.waits(1, &["svc/orders"], 60_000);
    // No entry is written until 4.6 s. The first request then comes from the run whose lease expired at 4 s.
    stage.attend(&[waiter]);
    stage.world.log_ms = 3600;
    stage.attend(&[waiter]);
    stage.world.log_ms = 4600;
    let back = waiting(stage.ask(0, &orders, terms(4000, 20_000), Some("q2")).unwrap());
    assert_eq!((stage.state(waiter), back.fence), (LeaseState::Held, None));
    assert_eq!(fence(&stage.read(waiter)).get(), fence(&lost).get() + 2);
    let old = stage.ask(0, &orders, Terms::ttl(4000), Some("q1"));
    assert_eq!(old, Err(Refusal::LeaseEnded { lease: lost.id, reason: EndReason::Expired }));
    assert_eq!(granted(&stage.release(1, waiter)), [back.id]);
    assert_eq!(fence(&stage.read(back.id)).get(), fence(&lost).get() + 3);
}

#[test]
fn key_that_ended_a_run_is_not_a_lease_key() {
    let mut stage = stage(1);
    let run = stage.runs[0];
    let end = RequestKind::EndRun { run, revoke: false, reason: "done".parse().unwrap() };
    let key = crate::world::key("q1", 1);
    stage.world.ask(stage.planner, Some(key), end).reply.unwrap();
    let before = stage.world.state.to_bytes();
    let cancel = RequestKind::Cancel { run: Some(run), key: "q1".to_owned() };
    let refused = stage.world.ask(stage.planner, None, cancel).reply.unwrap_err();
    assert!(matches!(refused, Refusal::InvalidTransition(_)), "{refused:?}");
    assert_eq!(stage.world.state.to_bytes(), before);
}
