//! Lease and queue limits, and their errors.
use super::*;
use ringfence_core::limits;

/// Returns the invalid field of these terms, if any.
fn wrong(stage: &mut Stage, terms: Terms) -> Option<String> {
    match stage.ask(0, &exclusive(&["svc/orders"]), terms, None) {
        Ok(done) => {
            let lease = held(done);
            stage.release(0, lease.id);
            None
        }
        Err(Refusal::InvalidField { field, .. }) => Some(field),
        Err(other) => panic!("{other:?}"),
    }
}

#[test]
fn out_of_range_terms_error_names_the_field() {
    let mut stage = stage(1);
    let plain = Terms::ttl(5000);
    let of = |field: &'static str, ms: u64| match field {
        "ttl_ms" => Terms { ttl_ms: ms, ..plain },
        "wait_ms" => Terms { wait_ms: ms, ..plain },
        "max_hold_ms" => Terms { max_hold_ms: Some(ms), ..plain },
        "stall_ms" => Terms { stall_ms: Some(ms), ..plain },
        _ => Terms { lock_delay_ms: ms, ..plain },
    };
    let bounds = [
        ("ttl_ms", 1000, 3_600_000),
        ("wait_ms", 0, 300_000),
        ("max_hold_ms", 1000, 2_592_000_000),
        ("stall_ms", 1000, 3_600_000),
        ("lock_delay_ms", 0, 60_000),
    ];
    for (field, min, max) in bounds {
        assert_eq!(wrong(&mut stage, of(field, min)), None, "{field} {min}");
        assert_eq!(wrong(&mut stage, of(field, max)), None, "{field} {max}");
        assert_eq!(wrong(&mut stage, of(field, max + 1)).as_deref(), Some(field));
        assert_eq!(wrong(&mut stage, of(field, u64::MAX)).as_deref(), Some(field));
        if let Some(less) = u64::checked_sub(min, 1) {
            assert_eq!(wrong(&mut stage, of(field, less)).as_deref(), Some(field));
        }
    }
}

#[test]
fn break_glass_cannot_wait() {
    let mut stage = stage(1);
    let operation = RequestKind::Acquire {
        id: LeaseId::from_bits(stage.world.id()),
        run: None,
        write_set: exclusive(&["svc/orders"]),
        terms: terms(5000, 1),
        attributes: Default::default(),
        break_glass: Some(BreakGlassRequest {
            reason: "fire".parse().unwrap(),
            new_run: RunId::from_bits(77),
        }),
    };
    let refused = stage.world.ask(stage.admin, None, operation).reply.unwrap_err();
    assert!(matches!(&refused, Refusal::InvalidField { field, .. } if field == "wait_ms"), "{refused:?}");
}

#[test]
fn batch_renewal_requires_unique_leases_and_renews_each_independently() {
    let mut stage = stage(2);
    let own = stage.holds(0, &["svc/a"], Terms::ttl(5000));
    let others = stage.holds(1, &["svc/b"], Terms::ttl(5000));
    let never = LeaseId::from_bits(999_999);
    stage.world.log_ms += 1000;
    let mut renew = |leases: &[LeaseId]| {
        let leases = leases.iter().map(|lease| (*lease, None)).collect();
        stage.world.ask(Actor::Run(stage.runs[0]), None, RequestKind::RenewMany { leases }).reply
    };
    assert!(matches!(renew(&[]), Err(Refusal::InvalidField { .. })));
    assert!(matches!(renew(&[own.id, never, own.id]), Err(Refusal::InvalidField { .. })));
    let Reply::Renewals(each) = renew(&[never, others.id, own.id]).unwrap().reply else {
        panic!("no renewals")
    };
    let ids: Vec<LeaseId> = each.iter().map(|(lease, _)| *lease).collect();
    assert_eq!(ids, [never, others.id, own.id], "in the order in which they were named");
    assert!(matches!(each[0].1, Err(Refusal::NotFound(_))));
    assert!(matches!(each[1].1, Err(Refusal::Forbidden(_))));
    assert_eq!(each[2].1.as_ref().unwrap().expires_in_ms, 5000);
    assert_eq!(stage.read(others.id).expires_in_ms, 4000);
}

#[test]
fn heartbeat_reports_the_latest_thousand_lost_leases() {
    let mut stage = stage(1);
    let more = limits::MAX_ENDED_IN_HEARTBEAT + 1;
    let lost: Vec<LeaseId> =
        (0..more).map(|at| stage.holds(0, &[&format!("svc/{at}")], Terms::ttl(1000)).id).collect();
    stage.world.tick(1000);
    let ended: Vec<LeaseId> = stage.heartbeat(0, &[]).ended.into_iter().map(|(lease, _)| lease).collect();
    assert_eq!(ended, lost[1..]);
}

#[test]
fn waiter_learns_its_outcome_even_when_retention_is_full() {
    let mut stage = stage(3);
    stage.holds(0, &["svc/orders"], terms(3_600_000, 0));
    // This waiter has a lower ID than all later ones.
    let patient = stage.waits(1, &["svc/orders"], 300_000);
    let mut oldest = None;
    for _ in 0..=limits::MAX_ENDED_WAITS {
        let lease = stage.waits(2, &["svc/orders"], 300_000);
        stage.release(2, lease);
        oldest.get_or_insert(lease);
    }
    stage.release(1, patient);
    assert_eq!(stage.read(patient).reason, Some(EndReason::Released));
    stage.world.state.check_invariants().unwrap();
    // The next log entry evicts the excess.
    stage.world.apply(Request::Tick);
    let reader = stage.world.state.subject(&stage.planner).unwrap();
    let forgotten = stage.world.state.read_lease(&reader, oldest.unwrap(), stage.now());
    assert!(matches!(forgotten, Err(Refusal::NotFound(_))), "{forgotten:?}");
}
