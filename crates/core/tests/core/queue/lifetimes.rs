//! Lifetimes and end reasons of contended leases.
use super::*;
use ringfence_core::outcome::ObjectKind;
use ringfence_protocol::api::Previous;

#[test]
fn ttl_of_a_queued_lease_starts_at_the_grant() {
    let mut stage = stage(2);
    let silent = stage.holds(0, &["svc/orders"], Terms::ttl(20_000));
    stage.pass(100, &[]);
    let waiter = stage.waits(1, &["svc/orders"], 60_000);
    // The wait is much longer than the 5 s TTL.
    assert_eq!(grants_at(&stage.pass(20_000, &[waiter])), [(20_000, waiter)]);
    assert_eq!(stage.read(waiter).expires_in_ms, 4900, "100 ms ago it had all of it");
    assert_eq!(fence(&stage.read(waiter)).get(), fence(&silent).get() + 2, "the end took one of its own");
    let renewed = stage.renew(1, waiter, None).unwrap();
    assert_eq!((renewed.expires_in_ms, renewed.waited_ms), (5000, 0));
}

#[test]
fn disconnected_waiter_is_not_granted_and_blocks_only_during_its_grace() {
    let mut stage = stage(4);
    let holder = stage.holds(0, &["svc/orders"], Terms::ttl(60_000));
    let (away, next) = (stage.waits(1, &["svc/orders"], 60_000), stage.waits(2, &["svc/orders"], 60_000));
    let last = stage.waits(3, &["svc/orders"], 60_000);
    stage.step_away(&[away, next]);
    assert_eq!(granted(&stage.release(0, holder.id)), []);
    assert_eq!(granted(&stage.attend(&[next, last])), [], "it stands behind one that may still come back");
    assert_eq!(granted(&stage.attend(&[away])), [away]);
    stage.step_away(&[next]);
    stage.release(1, away);
    let seen = stage.pass(5000, &[last]);
    assert_eq!(grants_at(&seen), [(1500, last)]);
    assert_eq!(left(seen.iter().map(|(_, event)| event)), [(next, WaitEnd::Abandoned)]);
}

#[test]
fn waiter_times_out_at_its_deadline_and_is_never_granted() {
    let mut stage = stage(2);
    let silent = stage.holds(0, &["svc/orders"], Terms::ttl(20_000));
    stage.pass(100, &[]);
    let waiter = stage.waits(1, &["svc/orders"], 5000);
    let seen = stage.pass(30_000, &[waiter]);
    let times: Vec<u64> = seen.iter().map(|(at, _)| *at).collect();
    let events: Vec<Event> = seen.into_iter().map(|(_, event)| event).collect();
    assert_eq!(times, [5100, 20_000]);
    assert_eq!(left(&events), [(waiter, WaitEnd::TimedOut)]);
    assert_eq!(ended(&events), [(silent.id, EndReason::Expired)]);
    let over = stage.read(waiter);
    assert_eq!((over.state, over.reason, over.fence), (LeaseState::Ended, Some(EndReason::Expired), None));
    stage.holds(0, &["svc/orders"], Terms::ttl(5000));
}

#[test]
fn expired_lease_cannot_be_renewed_even_if_the_scope_is_free() {
    for taken in [false, true] {
        let mut stage = stage(2);
        let lost = stage.holds(0, &["svc/orders"], Terms::ttl(2000));
        stage.pass(3000, &[]);
        if taken {
            let other = stage.holds(1, &["svc/orders"], Terms::ttl(2000));
            stage.release(1, other.id);
        }
        let ended = Refusal::LeaseEnded { lease: lost.id, reason: EndReason::Expired };
        assert_eq!(stage.renew(0, lost.id, None), Err(ended.clone()));
        assert_eq!(stage.renew(0, lost.id, Some(1)), Err(ended));
        let again = stage.holds(0, &["svc/orders"], Terms::ttl(2000));
        assert_eq!(fence(&again).get(), fence(&lost).get() + 2 + u64::from(taken));
    }
}

#[test]
fn renewals_do_not_extend_a_lease_beyond_max_hold() {
    let mut stage = stage(2);
    let hold = Terms { max_hold_ms: Some(30_000), ..Terms::ttl(5000) };
    let stuck = stage.holds(0, &["svc/orders"], hold);
    let waiter = stage.waits(1, &["svc/orders"], 60_000);
    for second in 1..30 {
        assert_eq!(stage.pass(1000, &[waiter]), []);
        let left_ms = stage.renew(0, stuck.id, Some(second)).unwrap().expires_in_ms;
        assert_eq!(left_ms, 5000.min(30_000 - second * 1000));
    }
    let seen = stage.pass(1000, &[waiter]);
    assert_eq!(ended(seen.iter().map(|(_, event)| event)), [(stuck.id, EndReason::MaxHold)]);
    assert_eq!(grants_at(&seen), [(30_000, waiter)]);
    assert_eq!(fence(&stage.read(waiter)).get(), fence(&stuck).get() + 2, "the end took one of its own");
}

#[test]
fn renewals_do_not_extend_a_stalled_lease() {
    let mut stage = stage(2);
    let stall = Terms { stall_ms: Some(10_000), ..Terms::ttl(5000) };
    let stuck = stage.holds(0, &["svc/orders"], stall);
    let waiter = stage.waits(1, &["svc/orders"], 60_000);
    for second in 1..14 {
        assert_eq!(stage.pass(1000, &[waiter]), []);
        // Progress increases for four seconds. Later reports are equal or lower.
        let progress = if second <= 4 { second } else { second % 5 };
        let left_ms = stage.renew(0, stuck.id, Some(progress)).unwrap().expires_in_ms;
        assert_eq!(left_ms, 5000.min(14_000 - second.max(4) * 1000).min(5000), "after {second} s");
    }
    let seen = stage.pass(1000, &[waiter]);
    assert_eq!(ended(seen.iter().map(|(_, event)| event)), [(stuck.id, EndReason::Stalled)]);
    assert_eq!(grants_at(&seen), [(14_000, waiter)]);
    assert_eq!(fence(&stage.read(waiter)).get(), fence(&stuck).get() + 2, "the end took one of its own");
}

#[test]
fn simultaneous_deadlines_report_the_unavoidable_end_reason() {
    let mut stage = stage(2);
    let both = Terms { max_hold_ms: Some(2000), stall_ms: Some(2000), ..Terms::ttl(5000) };
    let lease = stage.holds(0, &["svc/orders"], both);
    assert_eq!(ended(&stage.world.tick(2000).events), [(lease.id, EndReason::MaxHold)]);
    // This waiter times out at the same moment as it would be abandoned: after the grace period plus 500 ms.
    stage.holds(0, &["svc/orders"], Terms::ttl(60_000));
    let waiter = stage.waits(1, &["svc/orders"], 1500);
    assert_eq!(left(&stage.world.tick(1500).events), [(waiter, WaitEnd::TimedOut)]);
}

#[test]
fn heartbeat_lists_stalling_leases_and_caps_them_at_the_stall_deadline() {
    let mut stage = stage(1);
    let stall = Terms { stall_ms: Some(6000), ..Terms::ttl(5000) };
    let (slow, plain) =
        (stage.holds(0, &["svc/slow"], stall), stage.holds(0, &["svc/plain"], Terms::ttl(5000)));
    stage.pass(2000, &[]);
    let beats = stage.heartbeat(0, &[]);
    let left_ms = |kept: &[(LeaseId, ringfence_core::Renewed)]| -> Vec<_> {
        kept.iter().map(|(lease, kept)| (*lease, kept.expires_in_ms)).collect()
    };
    assert_eq!(left_ms(&beats.stalling), [(slow.id, 4000)]);
    assert_eq!(left_ms(&beats.renewed), [(plain.id, 5000)]);
    let beats = stage.heartbeat(0, &[(slow.id, 0)]);
    assert_eq!(left_ms(&beats.renewed), [(slow.id, 5000), (plain.id, 5000)], "the first progress, even none");
    stage.pass(500, &[]);
    assert_eq!(left_ms(&stage.heartbeat(0, &[(slow.id, 0)]).stalling), [(slow.id, 5000)]);
}

#[test]
fn heartbeat_reports_lost_leases_but_not_failed_waits() {
    let mut stage = stage(2);
    let lost = stage.holds(0, &["svc/lost"], Terms::ttl(1000));
    let given = stage.holds(0, &["svc/given"], Terms::ttl(60_000));
    stage.release(0, given.id);
    stage.holds(1, &["svc/other"], Terms::ttl(60_000));
    let gone = stage.waits(0, &["svc/other"], 500);
    stage.pass(1000, &[gone]);
    let waits = stage.waits(0, &["svc/other"], 20_000);
    let of_other = stage.holds(1, &["svc/mine"], Terms::ttl(60_000));
    let never = LeaseId::from_bits(999_999);
    let named = [gone, waits, lost.id, given.id, of_other.id, never].map(|lease| (lease, 1));
    let beats = stage.heartbeat(0, &named);
    assert_eq!(beats.ended, [(lost.id, Some(EndReason::Expired)), (of_other.id, None), (never, None)]);
}

#[test]
fn unrenewed_lease_lasts_exactly_its_ttl() {
    let mut stage = stage(101);
    for run in 0..100 {
        let ttl_ms = [1000, 5000, 30_000][run % 3];
        stage.holds(run, &[&format!("svc/{run}")], Terms::ttl(ttl_ms));
    }
    let mut free = [0_u64; 100];
    while free.contains(&0) {
        stage.world.log_ms += 500;
        for run in (0..100).filter(|run| free[*run] == 0).collect::<Vec<_>>() {
            if let Ok(done) = stage.ask(100, &exclusive(&[&format!("svc/{run}")]), Terms::ttl(60_000), None) {
                assert_eq!(held(done).state, LeaseState::Held);
                free[run] = stage.world.log_ms;
            }
        }
    }
    for (run, at) in free.into_iter().enumerate() {
        assert_eq!(at, [1000, 5000, 30_000][run % 3], "the lease of run {run}");
    }
}

#[test]
fn waiter_is_notified_of_the_previous_holders_unclean_end() {
    let mut stage = stage(3);
    let dead = stage.holds(0, &["db/orders/1"], Terms::ttl(10_000));
    let waiter = stage.waits(1, &["db/orders/1"], 60_000);
    let seen = stage.pass(10_000, &[waiter]);
    let reported: Vec<_> = seen
        .iter()
        .filter_map(|(_, event)| {
            let Event::Granted { lease, fence, .. } = event else { return None };
            Some((*lease, *fence))
        })
        .collect();
    let previous = Previous {
        unknown_operations: Vec::new(),
        scope: "db/orders/1".parse().unwrap(),
        lease: dead.id,
        run: stage.runs[0],
        ended: EndReason::Expired,
    };
    let next = Fence::new(fence(&dead).get() + 2).unwrap();
    assert_eq!(reported, [(waiter, next)]);
    assert_eq!(stage.granted(waiter, 0).previous, [previous]);
    // Later holders have nothing to clean up.
    stage.release(1, waiter);
    assert_eq!(stage.holds(2, &["db/orders/1"], Terms::ttl(5000)).previous, []);
}

#[test]
fn retry_reports_the_previous_unclean_end_again() {
    let mut stage = stage(2);
    let dead = stage.holds(0, &["db/orders/1"], Terms::ttl(1000));
    stage.pass(1000, &[]);
    let request = exclusive(&["db/orders/1"]);
    let lease = held(stage.ask(1, &request, Terms::ttl(5000), Some("mine")).unwrap());
    assert_eq!(lease.previous.iter().map(|previous| previous.lease).collect::<Vec<_>>(), [dead.id]);
    // The response is lost, the lease is renewed, and the holder retries.
    stage.renew(1, lease.id, None).unwrap();
    let again = stage.ask(1, &request, Terms::ttl(5000), Some("mine")).unwrap();
    assert!(again.replayed);
    assert_eq!(held(again).previous, lease.previous);
}

#[test]
fn remaining_ttl_is_measured_at_read_time() {
    let mut stage = stage(1);
    let lease = stage.holds(0, &["svc/orders"], Terms::ttl(5000));
    assert_eq!(stage.granted(lease.id, 400).expires_in_ms, 4600);
}

#[test]
fn revoke_targets_one_lease_and_fence_and_never_a_successor() {
    let mut stage = stage(3);
    let old = stage.holds(0, &["svc/orders"], Terms::ttl(2000));
    let new = stage.waits(1, &["svc/orders"], 20_000);
    stage.pass(2000, &[new]);
    let current = fence(&stage.read(new));
    // The old lease has ended and is returned in its final state.
    let (response, events) = stage.revoke(old.id, fence(&old));
    assert_eq!(held(response.unwrap()).reason, Some(EndReason::Expired));
    assert_eq!(events, []);
    let stale = |fence, current| Err(Refusal::StaleFence { fence, current });
    assert_eq!(stage.revoke(new, fence(&old)).0, stale(fence(&old), Some(current)));
    assert_eq!(stage.revoke(old.id, current).0, stale(current, old.fence));
    assert_eq!(stage.state(new), LeaseState::Held);
    let waiter = stage.waits(2, &["svc/orders"], 20_000);
    let (response, events) = stage.revoke(new, current);
    assert_eq!(held(response.unwrap()).reason, Some(EndReason::Revoked));
    assert_eq!((ended(&events), granted(&events)), (vec![(new, EndReason::Revoked)], vec![waiter]));
    assert_eq!(fence(&stage.read(waiter)).get(), current.get() + 2);
    let never = LeaseId::from_bits(999_999);
    assert_eq!(stage.revoke(never, current).0, Err(Refusal::NotFound(ObjectKind::Lease)));
}

#[test]
fn waiter_is_not_granted_if_its_run_ends_in_the_same_entry() {
    let mut stage = stage(2);
    let short = stage.world.create_run(stage.planner, 5000);
    stage.runs.push(short);
    stage.holds(0, &["svc/orders"], Terms::ttl(3000));
    let dying = stage.waits(2, &["svc/orders"], 60_000);
    let behind = stage.waits(1, &["svc/orders"], 60_000);
    // The first entry after a gap is at 6 s. The lease was due at 3 s and the first waiter's run at 5 s.
    stage.world.log_ms += 6000;
    let events = stage.attend(&[dying, behind]);
    assert_eq!(left(&events), [(dying, WaitEnd::RunEnded)]);
    assert_eq!(granted(&events), [behind]);
    assert_eq!(stage.read(behind).expires_in_ms, 5000, "it counts from the grant");
}

#[test]
fn mass_run_expiry_is_spread_over_log_entries() {
    let mut stage = stage(0);
    let runs: Vec<_> = (0..10).map(|_| stage.world.create_run(stage.planner, 60_000)).collect();
    for (number, run) in runs.iter().enumerate() {
        for lease in 0..1000 {
            let scope = [entry(&format!("svc/{number}/{lease}"), Mode::Exclusive)];
            stage.world.acquire(*run, &scope, HOUR).unwrap();
        }
    }
    let first = ended(&stage.world.tick(60_000).events).len();
    assert!((1000..=3000).contains(&first), "{first} leases in one entry");
    let later: usize = (0..5).map(|_| ended(&stage.world.tick(0).events).len()).sum();
    assert_eq!(first + later, 10_000);
}
