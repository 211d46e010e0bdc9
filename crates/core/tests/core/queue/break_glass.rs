//! Break-glass acquires and the ownership of their idempotency keys.
use super::*;

impl Stage {
    /// Acquires a scope as an admin, with break-glass and an idempotency key.
    fn emergency(
        &mut self,
        admin: Actor,
        run: Option<RunId>,
        mode: Mode,
        key: &str,
    ) -> Result<Success, Refusal> {
        let new_run = RunId::from_bits(self.world.id());
        let operation = RequestKind::Acquire {
            id: LeaseId::from_bits(self.world.id()),
            run,
            write_set: vec![entry("svc/orders", mode)],
            terms: Terms::ttl(5000),
            attributes: Default::default(),
            break_glass: Some(BreakGlassRequest { reason: "fire".parse().unwrap(), new_run }),
        };
        self.world.ask(admin, Some(crate::world::key(key, 1)), operation).reply
    }
}

#[test]
fn retried_break_glass_without_a_run_creates_one_run() {
    let mut stage = stage(0);
    let first = held(stage.emergency(stage.admin, None, Mode::Exclusive, "k").unwrap());
    let again = stage.emergency(stage.admin, None, Mode::Exclusive, "k").unwrap();
    assert!(again.replayed);
    assert_eq!(held(again), first);
    assert_eq!(stage.world.state.stats().active_runs, 1);
    let runs_key = RequestKind::Cancel { run: Some(first.run), key: "k".to_owned() };
    let done = stage.world.ask(stage.admin, None, runs_key).reply.unwrap();
    assert!(matches!(done.reply, Reply::Cancelled(_, None)), "the key isn't that of the run: {done:?}");
    // Keys are scoped to the admin, so this is a new request that preempts the first.
    let other = stage.world.token("default", "admin", "second");
    let taken = held(stage.emergency(other, None, Mode::Exclusive, "k").unwrap());
    assert_ne!((taken.id, taken.run), (first.id, first.run));
    assert_eq!(stage.read(first.id).reason, Some(EndReason::BreakGlass));
}

#[test]
fn break_glass_key_belongs_to_the_given_run() {
    let mut stage = stage(1);
    let run = stage.runs[0];
    let first = held(stage.emergency(stage.admin, Some(run), Mode::Exclusive, "k").unwrap());
    let other = stage.world.token("default", "admin", "second");
    let again = stage.emergency(other, Some(run), Mode::Exclusive, "k").unwrap();
    assert!(again.replayed);
    assert_eq!(held(again), first);
    let (response, events) = stage.cancel(0, "k");
    response.unwrap();
    assert_eq!(ended(&events), [(first.id, EndReason::Released)]);
}

#[test]
fn break_glass_ends_only_conflicting_leases_in_id_order() {
    let mut stage = stage(4);
    let shared = [entry("svc/orders", Mode::Shared)];
    let first = held(stage.ask(0, &shared, Terms::ttl(60_000), None).unwrap());
    let second = held(stage.ask(1, &shared, Terms::ttl(60_000), None).unwrap());
    let beside = stage.holds(2, &["svc/other"], Terms::ttl(60_000));
    let waiter = stage.waits(3, &["svc/orders"], 60_000);
    // The mode is compatible with the holders, so no holder or waiter is preempted.
    let third = held(stage.emergency(stage.admin, None, Mode::Shared, "k1").unwrap());
    for lease in [first.id, second.id, third.id, beside.id] {
        assert_eq!(stage.state(lease), LeaseState::Held);
    }
    let (taken, events) = stage.break_glass(None, &["svc/orders"]);
    let taken = held(taken.unwrap());
    let glass = EndReason::BreakGlass;
    assert_eq!(ended(&events), [(first.id, glass), (second.id, glass), (third.id, glass)]);
    assert_eq!(granted(&events), [taken.id]);
    assert_eq!(fence(&taken).get(), fence(&third).get() + 4, "three ends, and then the grant");
    assert_eq!((stage.state(beside.id), stage.state(waiter)), (LeaseState::Held, LeaseState::Waiting));
}

#[test]
fn other_scopes_freed_by_break_glass_go_to_waiters() {
    let mut stage = stage(3);
    let wide = stage.holds(0, &["svc/a/**"], Terms::ttl(60_000));
    let (same, other) = (stage.waits(1, &["svc/a/1"], 60_000), stage.waits(2, &["svc/a/2"], 60_000));
    let (taken, events) = stage.break_glass(None, &["svc/a/1"]);
    let taken = held(taken.unwrap());
    assert_eq!(ended(&events), [(wide.id, EndReason::BreakGlass)]);
    assert_eq!(granted(&events), [taken.id, other]);
    assert_eq!(stage.state(same), LeaseState::Waiting);
}

#[test]
fn deadlock_created_by_break_glass_ends_in_timeouts() {
    let mut stage = stage(3);
    stage.holds(0, &["svc/a"], Terms::ttl(60_000));
    stage.holds(2, &["svc/b"], Terms::ttl(60_000));
    let first = stage.waits(0, &["svc/b"], 2000);
    let second = stage.waits(1, &["svc/a"], 3000);
    // Run 0 now waits for run 1, which waits for run 0.
    let (taken, _) = stage.break_glass(Some(1), &["svc/b"]);
    held(taken.unwrap());
    let seen = stage.pass(3000, &[first, second]);
    let timed_out = [(first, WaitEnd::TimedOut), (second, WaitEnd::TimedOut)];
    assert_eq!(left(seen.iter().map(|(_, event)| event)), timed_out);
    // A wait that would create a cycle is still rejected.
    stage.waits(0, &["svc/b"], 2000);
    assert!(matches!(stage.refused(1, &["svc/a"], terms(5000, 2000)), Refusal::Deadlock(_)));
}
