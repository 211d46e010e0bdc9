//! Leader changes and leader stalls.
use super::*;

#[test]
fn brief_leader_stall_does_not_drop_waiters() {
    let mut stage = stage(2);
    stage.holds(0, &["svc/orders"], Terms::ttl(60_000));
    let waiter = stage.waits(1, &["svc/orders"], 60_000);
    stage.world.tick(499);
    stage.attend(&[waiter]);
    // The leader writes an entry, then stalls just before the keepalive due at 500 ms. On resuming, log time
    // has advanced by the maximum of 1 s, and other entries are applied first.
    stage.world.tick(499);
    stage.world.tick(1000);
    stage.world.log_ms += 20;
    assert_eq!(left(&stage.attend(&[waiter])), []);
    assert_eq!(stage.state(waiter), LeaseState::Waiting);
}

#[test]
fn ten_leader_changes_drop_no_waiter_and_extend_no_wait_or_lease() {
    let mut stage = stage(3);
    let lost = stage.holds(0, &["svc/orders"], Terms::ttl(600_000));
    stage.world.tick(350_000);
    let patient = stage.waits(1, &["svc/orders"], 300_000);
    let hasty = stage.waits(2, &["svc/orders"], 200_000);
    let mut seen = Vec::new();
    for term in 1..=10 {
        seen.extend(stage.pass(18_501, &[patient, hasty]));
        stage.world.state.begin_term(term);
        // No keepalive is required during this period.
        stage.world.log_ms += 1499;
        let events = stage.attend(&[patient, hasty]);
        seen.extend(events.into_iter().map(|event| (stage.world.log_ms, event)));
    }
    seen.extend(stage.pass(50_000, &[patient, hasty]));
    let (times, events): (Vec<u64>, Vec<Event>) = seen.into_iter().unzip();
    assert_eq!(left(&events), [(hasty, WaitEnd::TimedOut)]);
    assert_eq!(ended(&events), [(lost.id, EndReason::Expired)]);
    assert_eq!(granted(&events), [patient]);
    assert_eq!(times, [550_000, 600_000, 600_000]);
}

#[test]
fn stalled_leader_keeps_waiters_but_expires_unrenewed_leases() {
    let mut stage = stage(3);
    let lease = stage.holds(0, &["svc/orders"], Terms::ttl(2000));
    let waiter = stage.waits(1, &["svc/orders"], 60_000);
    stage.pass(1000, &[waiter]);
    // The stall exceeds the keepalive timeout, but the first keepalive afterwards covers the whole stall.
    stage.world.log_ms += 30_000;
    let events = stage.attend(&[waiter]);
    assert_eq!(ended(&events), [(lease.id, EndReason::Expired)]);
    assert_eq!((granted(&events), left(&events)), (vec![waiter], Vec::new()));
    assert_eq!(stage.read(waiter).expires_in_ms, 5000);
    // A renewal is too late even if it is the first entry after the stall.
    stage.world.log_ms += 5000;
    let refused = stage.renew(1, waiter, None);
    assert_eq!(refused, Err(Refusal::LeaseEnded { lease: waiter, reason: EndReason::Expired }));
}

#[test]
fn new_leader_gives_waiters_time_to_reconnect() {
    let mut stage = stage(3);
    stage.holds(0, &["svc/orders"], Terms::ttl(60_000));
    let (kept, gone) = (stage.waits(1, &["svc/orders"], 60_000), stage.waits(2, &["svc/orders"], 60_000));
    stage.world.tick(1499);
    stage.world.state.begin_term(1);
    assert_eq!(stage.world.tick(1499).events, []);
    stage.attend(&[kept]);
    assert_eq!(left(&stage.world.tick(1).events), [(gone, WaitEnd::Abandoned)]);
    assert_eq!(stage.state(kept), LeaseState::Waiting);
}

#[test]
fn new_leader_gives_holders_time_to_report_progress() {
    let mut stage = stage(1);
    let stall = Terms { stall_ms: Some(3000), ..Terms::ttl(60_000) };
    let lease = stage.holds(0, &["svc/orders"], stall);
    assert_eq!(stage.world.tick(2999).events, []);
    stage.world.state.begin_term(1);
    assert_eq!(stage.read(lease.id).expires_in_ms, 1000, "a grace, and no more");
    assert_eq!(stage.world.tick(999).events, []);
    assert_eq!(stage.renew(0, lease.id, Some(1)).unwrap().expires_in_ms, 3000);
    assert_eq!(ended(&stage.world.tick(3000).events), [(lease.id, EndReason::Stalled)]);
}
