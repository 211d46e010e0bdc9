//! Deadlock detection.
use super::*;

/// Returns the edges of the cycle: waiting run, blocking run, lease and scope.
fn cycle(refusal: &Refusal) -> Vec<(RunId, RunId, LeaseId, String)> {
    let Refusal::Deadlock(cycle) = refusal else { panic!("no circle: {refusal:?}") };
    cycle.iter().map(|link| (link.run, link.waits_for, link.lease, link.scope.as_str().to_owned())).collect()
}

#[test]
fn two_run_deadlock_is_rejected_without_queueing() {
    let mut stage = stage(2);
    let a = stage.holds(0, &["svc/a"], Terms::ttl(60_000));
    let b = stage.holds(1, &["svc/b/**"], Terms::ttl(60_000));
    let waiter = stage.waits(0, &["svc/b/1"], 20_000);
    let refused = stage.refused(1, &["svc/a"], terms(5000, 20_000));
    assert_eq!(
        cycle(&refused),
        [
            (stage.runs[1], stage.runs[0], a.id, "svc/a".to_owned()),
            (stage.runs[0], stage.runs[1], b.id, "svc/b/**".to_owned()),
        ]
    );
    // Without a wait, the same request is an ordinary conflict.
    assert_eq!(in_the_way(&stage.refused(1, &["svc/a"], terms(5000, 0))), [(a.id, LeaseState::Held)]);
    // Once the cycle is broken, the same request is queued.
    stage.release(0, waiter);
    stage.waits(1, &["svc/a"], 20_000);
}

#[test]
fn three_run_deadlock_reports_the_whole_cycle() {
    let mut stage = stage(3);
    let leases = [
        stage.holds(0, &["svc/0"], Terms::ttl(60_000)).id,
        stage.holds(1, &["svc/1"], Terms::ttl(60_000)).id,
        stage.holds(2, &["svc/2"], Terms::ttl(60_000)).id,
    ];
    stage.waits(0, &["svc/1"], 20_000);
    stage.waits(1, &["svc/2"], 20_000);
    let refused = stage.refused(2, &["svc/0"], terms(5000, 20_000));
    let runs = &stage.runs;
    assert_eq!(
        cycle(&refused),
        [
            (runs[2], runs[0], leases[0], "svc/0".to_owned()),
            (runs[0], runs[1], leases[1], "svc/1".to_owned()),
            (runs[1], runs[2], leases[2], "svc/2".to_owned()),
        ]
    );
}

#[test]
fn deadlock_through_a_run_that_only_waits_is_detected() {
    let mut stage = stage(3);
    let a = stage.holds(0, &["svc/a"], Terms::ttl(60_000));
    stage.holds(2, &["svc/x"], Terms::ttl(60_000));
    // Run 1 holds nothing. It waits for x, and blocks later requests for y.
    let ahead = stage.waits(1, &["svc/x", "svc/y"], 20_000);
    let behind = stage.waits(0, &["svc/y"], 20_000);
    // Run 2 would wait for run 0, which waits behind run 1, which waits for run 2.
    let refused = stage.refused(2, &["svc/a"], terms(5000, 20_000));
    let cycle = cycle(&refused);
    assert_eq!(cycle.len(), 3);
    assert_eq!(cycle[0], (stage.runs[2], stage.runs[0], a.id, "svc/a".to_owned()));
    assert_eq!(cycle[1], (stage.runs[0], stage.runs[1], ahead, "svc/y".to_owned()));
    assert_eq!(stage.state(behind), LeaseState::Waiting);
}

#[test]
fn deadlock_starting_behind_a_waiter_is_detected() {
    let mut stage = stage(3);
    let b = stage.holds(1, &["svc/b"], Terms::ttl(60_000));
    stage.holds(2, &["svc/c"], Terms::ttl(60_000));
    // Run 0 waits for c and d. Although d is free, later requests for it queue behind run 0.
    let ahead = stage.waits(0, &["svc/c", "svc/d"], 20_000);
    // Run 2 waits for b.
    stage.waits(2, &["svc/b"], 20_000);
    // Run 1 would wait behind run 0, which waits for run 2, which waits for run 1.
    let cycle = cycle(&stage.refused(1, &["svc/d"], terms(5000, 20_000)));
    assert_eq!(cycle[0], (stage.runs[1], stage.runs[0], ahead, "svc/d".to_owned()));
    assert_eq!(cycle[2], (stage.runs[2], stage.runs[1], b.id, "svc/b".to_owned()));
}

#[test]
fn compatible_modes_and_acyclic_waits_are_not_deadlocks() {
    let mut stage = stage(3);
    let shared = |stage: &mut Stage, run, scope, wait| {
        stage.ask(run, &[entry(scope, Mode::Shared)], terms(60_000, wait), None).unwrap()
    };
    held(shared(&mut stage, 0, "svc/a", 0));
    held(shared(&mut stage, 1, "svc/a", 0));
    stage.holds(2, &["svc/b"], Terms::ttl(60_000));
    stage.waits(0, &["svc/b"], 20_000);
    // Two waiters queued behind the same holder do not form a cycle.
    stage.waits(1, &["svc/b"], 20_000);
    assert!(matches!(stage.refused(2, &["svc/a"], terms(5000, 20_000)), Refusal::Deadlock(_)));
}

#[test]
fn lock_delay_does_not_cause_a_deadlock() {
    let mut stage = stage(2);
    let delayed = Terms { lock_delay_ms: 5000, ..Terms::ttl(1000) };
    stage.holds(0, &["svc/a"], delayed);
    stage.holds(1, &["svc/b"], Terms::ttl(60_000));
    stage.pass(1000, &[]);
    let delay = stage.waits(1, &["svc/a"], 20_000);
    let holder = stage.waits(0, &["svc/b"], 20_000);
    let seen = stage.pass(5000, &[delay, holder]);
    assert_eq!(grants_at(&seen), [(6000, delay)]);
}
