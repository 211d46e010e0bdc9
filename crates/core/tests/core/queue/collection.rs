//! The first deadline of a lease that is granted from the queue.
use super::{support::*, *};
use ringfence_core::{OperationRequest, State, level, limits::COLLECTION_MS};
use ringfence_protocol::{ApprovalId, OperationId};
use serde_json::json;

const LONG: Terms = Terms { wait_ms: HOUR, lock_delay_ms: 30_000, ..Terms::ttl(600_000) };

/// Grants `a/b` from the queue to the second run, with the third waiting behind it.
fn hand_over(stage: &mut Stage, terms: Terms) -> (LeaseId, LeaseId, Node) {
    let holder = stage.holds(0, &["a/b"], Terms::ttl(HOUR)).id;
    let first = waiting(stage.ask(1, &exclusive(&["a/b"]), terms, Some("first")).unwrap()).id;
    let (next, mut node) = (stage.waits(2, &["a/b"], HOUR), Node::new(1));
    node.report(stage, &[(next, CONNECTED)]);
    assert_eq!(granted(&stage.release(0, holder)), [first]);
    (first, next, node)
}

#[test]
fn lease_that_is_never_renewed_passes_on_soon_and_without_a_lock_delay() {
    let mut stage = current_stage(3);
    let (dead, next, mut node) = hand_over(&mut stage, LONG);
    assert_eq!(stage.read(dead).expires_in_ms, COLLECTION_MS);
    stage.world.state = State::from_bytes(&stage.world.state.to_bytes()).unwrap();

    assert_eq!(node.idle(&mut stage, COLLECTION_MS - 1), []);
    let events = node.idle(&mut stage, 1);
    assert_eq!((ended(&events), granted(&events)), (vec![(dead, EndReason::Expired)], vec![next]));
    stage.world.state.check_invariants().unwrap();
}

#[test]
fn each_request_that_returns_a_grant_gives_the_whole_ttl_and_the_lock_delay() {
    let requests: [fn(&mut Stage, LeaseId) -> u64; 3] = [
        |stage, lease| stage.renew(1, lease, None).unwrap().expires_in_ms,
        |stage, _| stage.heartbeat(1, &[]).renewed[0].1.expires_in_ms,
        |stage, _| held(stage.ask(1, &exclusive(&["a/b"]), LONG, Some("first")).unwrap()).expires_in_ms,
    ];
    for request in requests {
        let mut stage = current_stage(3);
        let (lease, next, mut node) = hand_over(&mut stage, LONG);
        node.idle(&mut stage, COLLECTION_MS - 1);
        assert_eq!(request(&mut stage, lease), LONG.ttl_ms);
        assert!(!stage.world.state.is_uncollected(lease));

        assert_eq!(granted(&node.idle(&mut stage, LONG.ttl_ms + LONG.lock_delay_ms - 1)), []);
        assert_eq!(granted(&node.idle(&mut stage, 1)), [next]);
    }
}

#[test]
fn start_of_an_operation_collects_its_lease() {
    let mut stage = current_stage(3);
    let (lease, ..) = hand_over(&mut stage, LONG);
    let run = Actor::Run(stage.runs[1]);
    let (operation, spec) =
        (OperationId::from_bits(1), json!({"resource": "a/b", "action": "edit", "command": {}}));
    let claim = OperationRequest::Claim {
        id: operation,
        approval: ApprovalId::from_bits(1),
        fingerprint: format!("sha256:{:064x}", 1).parse().unwrap(),
        spec: Box::new(serde_json::from_value(spec).unwrap()),
    };
    stage
        .world
        .ask(run, Some(crate::world::key("edit", 2)), RequestKind::Operation(Box::new(claim)))
        .reply
        .unwrap();
    let start = OperationRequest::Start { operation, lease: Some(lease) };
    stage.world.ask(run, None, RequestKind::Operation(Box::new(start))).reply.unwrap();
    assert!(!stage.world.state.is_uncollected(lease));
    assert_eq!(stage.read(lease).expires_in_ms, LONG.ttl_ms);
}

#[test]
fn short_lease_needs_collection_only_for_its_lock_delay() {
    for (lock_delay_ms, is_uncollected) in [(0, false), (1, true)] {
        let mut stage = current_stage(3);
        let (lease, ..) = hand_over(&mut stage, Terms { lock_delay_ms, ..terms(5000, HOUR) });
        assert_eq!(stage.world.state.is_uncollected(lease), is_uncollected);
        assert_eq!(stage.read(lease).expires_in_ms, 5000);
    }
}

#[test]
fn only_a_lock_delay_rules_out_an_early_grant() {
    for (lock_delay_ms, must_collect) in [(0, false), (1, true)] {
        let mut stage = current_stage(3);
        let (lease, ..) = hand_over(&mut stage, Terms { lock_delay_ms, ..LONG });
        assert_eq!(stage.world.state.must_collect_first(lease), must_collect);
        stage.renew(1, lease, None).unwrap();
        assert!(!stage.world.state.must_collect_first(lease));
    }
}

#[test]
fn lease_without_a_wait_has_its_whole_ttl_at_once() {
    assert_eq!(current_stage(1).holds(0, &["a/b"], LONG).expires_in_ms, LONG.ttl_ms);
}

#[test]
fn reservation_of_a_job_needs_no_collection() {
    let mut stage = current_stage(1);
    let holder = stage.holds(0, &["a/b"], Terms::ttl(HOUR)).id;
    let job = stage.new_job("job", &["a/b"], &[], HOUR);
    stage.assign_strict(&job).unwrap();
    assert_eq!(granted(&stage.release(0, holder)), [job.reservation]);
    assert_eq!(stage.read(job.reservation).expires_in_ms, job.expires_in_ms);
}

#[test]
fn earlier_level_replays_with_the_whole_ttl() {
    let mut stage = stage_at(level::QUEUE, 3);
    let (lease, ..) = hand_over(&mut stage, LONG);
    assert_eq!(stage.read(lease).expires_in_ms, LONG.ttl_ms);
}
