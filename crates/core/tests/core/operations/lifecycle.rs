//! Operation lifecycle.
use super::{HOUR, Stage, WEEK_MS, deploy, here, operation, operation_refusal, operation_spec, releases};
use crate::world::{acquire_operation, entry, key, lease_of};
use ringfence_core::{
    Actor, Now, OperationFilter, OperationRefusal, OperationRequest, Refusal, Restore, State, limits,
    restore::FENCE_JUMP,
};
use ringfence_protocol::{
    LeaseId, Mode, OperationId, OperationState, Timestamp,
    api::{Actions, ClaimOutcome, DoubtOperation, Ending, Json, ResolveOperation, WriteSetEntry},
    id::Incarnation,
    problem::EndReason,
};
use serde_json::json;

fn resolve(operation: OperationId, evidence: &serde_json::Value) -> OperationRequest {
    let evidence = Json::from(evidence);
    let resolution = ResolveOperation { state: Ending::Succeeded, result: None, evidence };
    OperationRequest::Resolve { operation, resolution: Box::new(resolution) }
}

#[test]
fn key_identifies_one_operation_across_runs_of_a_principal() {
    let mut stage = Stage::new();
    let (planner, run) = (stage.planner, stage.run);
    let first = stage.claim(Actor::Run(run), "k", deploy("a")).unwrap();
    assert_eq!((first.outcome, first.state), (Some(ClaimOutcome::Created), OperationState::Queued));
    // The agent restarts under a new run with only its key.
    let next_run = Actor::Run(stage.world.create_run(planner, 100_000));
    for actor in [next_run, planner, Actor::Run(run)] {
        let again = stage.claim(actor, "k", deploy("a")).unwrap();
        assert_eq!((again.id, again.outcome), (first.id, Some(ClaimOutcome::Replayed)));
    }
    let changed = operation_refusal(stage.claim(planner, "k", deploy("b")));
    let state = OperationState::Queued;
    assert_eq!(changed, OperationRefusal::OtherMeaning { operation: first.id, state });
    let stranger = stage.claim(stage.other, "k", deploy("b")).unwrap();
    assert_eq!(stranger.outcome, Some(ClaimOutcome::Created), "a key belongs to its principal");
}

#[test]
fn only_one_of_two_runs_starts_an_operation_with_the_same_key() {
    let mut stage = Stage::new();
    let claimed = stage.claim(stage.planner, "k", deploy("a")).unwrap();
    let second = Actor::Run(stage.world.create_run(stage.planner, 100_000));
    let start = OperationRequest::Start { operation: claimed.id, lease: Some(stage.lease) };
    let first = Actor::Run(stage.run);
    for _ in 0..2 {
        stage.ask(first, Some("start"), start.clone()).unwrap();
    }
    let late = operation_refusal(stage.ask(second, Some("start"), start));
    assert!(matches!(late, OperationRefusal::InProgress { .. }), "{late:?}");
}

#[test]
fn admin_can_cancel_an_orphaned_blocking_operation() {
    let mut stage = Stage::new();
    let claimed = stage.claim(stage.planner, "k", deploy("a")).unwrap();
    let cancel = OperationRequest::Cancel { operation: claimed.id };
    assert!(matches!(stage.ask(stage.other, None, cancel.clone()), Err(Refusal::Forbidden(_))));
    let canceled = stage.ask(stage.admin, None, cancel).map(operation).unwrap();
    assert_eq!(canceled.state, OperationState::Canceled);
    assert!(matches!(stage.start(stage.planner, claimed.id), Err(Refusal::InvalidTransition(_))));
}

#[test]
fn an_operation_with_steps_has_no_command_of_its_own() {
    let mut stage = Stage::new();
    let step = json!({"resource": "release/a", "action": "set", "command": {"to": 2}, "compensation": {"action": "set", "command": {"to": 1}}});
    let both =
        json!({"resource": "release/prod-eu", "action": "move", "command": {"to": 3}, "steps": [step]});
    let refused = stage.claim(stage.planner, "k", operation_spec(&both)).unwrap_err();
    assert!(matches!(&refused, Refusal::InvalidField { field, .. } if field == "command"), "{refused:?}");
}

#[test]
fn different_keys_create_separate_operations_for_the_same_command() {
    let mut stage = Stage::new();
    let (first, second) = (
        stage.claim(stage.planner, "k1", deploy("a")).unwrap(),
        stage.claim(stage.planner, "k2", deploy("a")).unwrap(),
    );
    assert_ne!(first.id, second.id);
    assert_eq!(first.fingerprint, second.fingerprint);
}

#[test]
fn business_key_deduplicates_until_the_operation_ends_without_effect() {
    let mut stage = Stage::new();
    let alert = |title: &str| {
        operation_spec(
            &json!({"resource": "tickets/ops", "action": "create", "business_key": "alert-7c91", "command": {"title": title}}),
        )
    };
    let first = stage.claim(stage.planner, "k1", alert("disk full")).unwrap();
    let second = stage.claim(stage.other, "k2", alert("the disk is full again")).unwrap();
    assert_eq!((second.id, second.outcome), (first.id, Some(ClaimOutcome::Reused)));
    assert_eq!(second.command, first.command, "nothing was changed");
    stage.ask(stage.planner, None, OperationRequest::Cancel { operation: first.id }).unwrap();
    let third = stage.claim(stage.other, "k2", alert("disk full")).unwrap();
    assert_eq!(third.outcome, Some(ClaimOutcome::Created));
}

#[test]
fn operation_has_one_executor_and_becomes_unknown_when_its_lease_ends() {
    let mut stage = Stage::new();
    let (run, planner) = (Actor::Run(stage.run), stage.planner);
    let claimed = stage.claim(run, "k", deploy("a")).unwrap();
    assert!(stage.complete(run, claimed.id, Ending::Succeeded).is_err(), "nobody has begun it");
    stage.start(run, claimed.id).unwrap();
    let second = operation_refusal(stage.start(run, claimed.id));
    assert!(
        matches!(second, OperationRefusal::InProgress { .. }),
        "not even the same run begins twice: {second:?}"
    );
    // The operation becomes unknown in the log entry that ends the lease, whatever the reason.
    let lease = stage.lease;
    let released = stage.world.ask(run, None, ringfence_core::RequestKind::Release { lease });
    assert_eq!(stage.operation(claimed.id).state, OperationState::Unknown);
    assert!(released.events.iter().any(|event| matches!(event, ringfence_core::Event::Operation { .. })));
    assert_eq!(operation_refusal(stage.start(run, claimed.id)), OperationRefusal::OutcomeUnknown(claimed.id));
    // The executor can still report the outcome. The report is idempotent.
    let done = stage.complete(run, claimed.id, Ending::Succeeded).unwrap();
    assert_eq!(done.state, OperationState::Succeeded);
    stage.complete(planner, claimed.id, Ending::Succeeded).unwrap();
    assert!(stage.complete(run, claimed.id, Ending::Failed).is_err());
}

#[test]
fn resolving_an_unknown_outcome_requires_evidence_and_permission() {
    let mut stage = Stage::new();
    let run = Actor::Run(stage.run);
    let id = stage.claim(run, "k", deploy("a")).unwrap().id;
    let evidence = json!({"deployment": "https://ci.example/9"});
    assert!(stage.ask(stage.planner, None, resolve(id, &evidence)).is_err(), "it is not in doubt");
    stage.start(run, id).unwrap();
    let doubt = DoubtOperation { detail: "timed out".parse().ok(), reference: "dep-9".parse().ok() };
    stage.ask(run, None, OperationRequest::Doubt { operation: id, doubt }).unwrap();
    for nothing in [json!(""), json!(null), json!({})] {
        let refused = stage.ask(stage.approver, None, resolve(id, &nothing));
        assert!(matches!(refused, Err(Refusal::InvalidField { .. })), "{refused:?}");
    }
    for actor in [run, stage.admin] {
        assert!(matches!(stage.ask(actor, None, resolve(id, &evidence)), Err(Refusal::Forbidden(_))));
    }
    let resolved = stage.ask(stage.approver, None, resolve(id, &evidence)).map(operation).unwrap();
    assert_eq!(resolved.resolved_by.unwrap().as_str(), "approver:alice");
    assert_eq!(resolved.result.unwrap().reference.unwrap().as_str(), "dep-9");
}

#[test]
fn run_owner_needs_evidence_to_resolve_unless_it_was_the_executor() {
    let mut stage = Stage::new();
    let own = stage.claim(stage.planner, "own", deploy("b")).unwrap().id;
    stage.start(stage.planner, own).unwrap();
    let of_the_run = stage.leave_in_doubt();
    let guessed = stage.complete(stage.planner, of_the_run, Ending::Failed);
    assert!(matches!(guessed, Err(Refusal::Forbidden(_))), "{guessed:?}");
    assert_eq!([own, of_the_run].map(|id| stage.operation(id).state), [OperationState::Unknown; 2]);
    stage.ask(stage.planner, None, resolve(of_the_run, &json!("no such deployment"))).unwrap();
    stage.complete(stage.planner, own, Ending::Failed).unwrap();
}

#[test]
fn start_requires_a_lease_that_covers_the_whole_operation() {
    let mut stage = Stage::new();
    let run = Actor::Run(stage.run);
    let step = |resource: &str| json!({"resource": resource, "action": "set", "command": {"to": 2}, "compensation": {"action": "set", "command": {"to": 1}}});
    let body = json!({"resource": "release/prod-eu", "action": "move", "steps": [step("release/a"), step("config/b")]});
    let claimed = stage.claim(run, "k", operation_spec(&body)).unwrap();
    assert_eq!(claimed.step_keys[1].key, format!("{}.2", claimed.id));
    let refused = stage.start(run, claimed.id);
    assert_eq!(refused, Err(Refusal::OutOfScope("config/b".parse().unwrap())));
    let within = json!({"resource": "release/prod-eu", "action": "move", "steps": [step("release/a"), step("release/b")]});
    let claimed = stage.claim(run, "k2", operation_spec(&within)).unwrap();
    assert_eq!(stage.start(run, claimed.id).unwrap().state, OperationState::Running);

    // The lease must also permit the compensations.
    let id = LeaseId::from_bits(stage.world.id());
    let only = Actions::new(vec!["set".parse().unwrap()]).unwrap();
    let narrow = WriteSetEntry { actions: only, ..entry("shops/a", Mode::Exclusive) };
    let acquire = acquire_operation(id, None, &[narrow], 5000);
    stage.world.ask(run, None, acquire).reply.unwrap();
    let mut step = step("shops/a");
    step["compensation"]["action"] = json!("restore");
    let body = json!({"resource": "shops/a", "action": "move", "lease": id, "steps": [step]});
    let refused = stage.claim(run, "k3", operation_spec(&body));
    assert!(matches!(refused, Err(Refusal::ActionNotPermitted { .. })), "{refused:?}");
}

#[test]
fn operations_are_found_by_key_business_key_state_run_and_resource() {
    let mut stage = Stage::new();
    let run = Actor::Run(stage.run);
    let own = stage.claim(run, "k", deploy("a")).unwrap().id;
    let body = json!({"resource": "tickets/ops", "action": "create", "business_key": "b", "command": 1});
    let other = stage.claim(stage.other, "k", operation_spec(&body)).unwrap().id;
    stage.ask(stage.other, None, OperationRequest::Cancel { operation: other }).unwrap();
    let stranger = stage.world.token("elsewhere", "auditor", "a");
    let found = |actor: Actor, filter: OperationFilter| {
        let subject = stage.world.state.subject(&actor).unwrap();
        let found = stage.world.state.read_operations(&subject, &filter, None, 10).unwrap();
        found.operations.into_iter().map(|operation| operation.id).collect::<Vec<_>>()
    };
    let any = OperationFilter::default;
    assert_eq!(found(stage.admin, any()), [own, other]);
    let by_key = || OperationFilter { key: Some("k".to_owned()), ..any() };
    assert_eq!((found(run, by_key()), found(stage.other, by_key())), (vec![own], vec![other]));
    assert_eq!(found(run, OperationFilter { business_key: "b".parse().ok(), ..any() }), [other]);
    assert_eq!(found(run, OperationFilter { state: Some(OperationState::Canceled), ..any() }), [other]);
    assert_eq!(found(run, OperationFilter { run: Some(stage.run), ..any() }), [own]);
    assert_eq!(found(run, OperationFilter { resource: "tickets/ops".parse().ok(), ..any() }), [other]);
    let subject = stage.world.state.subject(&stranger).unwrap();
    assert!(stage.world.state.read_operation(&subject, own).is_err());
    let theirs = OperationFilter { run: Some(stage.run), ..any() };
    assert_eq!(stage.world.state.read_operations(&subject, &theirs, None, 10).unwrap().operations, []);
}

#[test]
fn ended_operation_is_evicted_and_its_key_never_runs_again() {
    let mut stage = Stage::new();
    let (over, open) = (
        stage.claim(stage.planner, "over", deploy("a")).unwrap().id,
        stage.claim(stage.planner, "open", deploy("a")).unwrap().id,
    );
    stage.ask(stage.planner, None, OperationRequest::Cancel { operation: over }).unwrap();
    stage.world.tick(WEEK_MS - 1);
    assert_eq!(stage.operation(over).state, OperationState::Canceled);
    stage.world.tick(1);
    let subject = stage.world.state.subject(&stage.planner).unwrap();
    assert!(stage.world.state.read_operation(&subject, over).is_err());
    assert_eq!(stage.operation(open).state, OperationState::Queued, "what isn't over is never forgotten");
    assert_eq!(
        operation_refusal(stage.claim(stage.planner, "over", deploy("a"))),
        OperationRefusal::KeyRetired
    );
    stage.world.tick(limits::RETIRED_KEY_RETENTION_MS + 1);
    stage.claim(stage.planner, "over", deploy("a")).unwrap();
}

#[test]
fn restore_records_running_operations_unknown() {
    let mut stage = Stage::new();
    let run = Actor::Run(stage.run);
    let id = stage.claim(run, "k", deploy("a")).unwrap().id;
    stage.start(run, id).unwrap();
    stage.put(0, &json!({"rules": []})).unwrap();
    let state = State::from_bytes(&stage.world.state.to_bytes()).unwrap();
    let wall = Timestamp::from_unix_ms(stage.world.wall_ms + 1000);
    let restore = Restore {
        incarnation: Incarnation::from_bits(2),
        wall,
        taken: wall,
        fence_above: 0,
        keep_tokens: true,
    };
    let restored = state.restored(&restore).unwrap();
    restored.check_invariants().unwrap();
    let subject = restored.subject(&stage.planner).unwrap();
    assert_eq!(here(restored.read_operation(&subject, id)).state, OperationState::Unknown);
    assert!(restored.read_policies(&subject).unwrap().0 > FENCE_JUMP, "no version of the old life fits");
}

/// Minimum retention of a one-hour lease after it ends.
const LONG_AGO_MS: u64 = HOUR + limits::GRANT_SLACK_MS + 1;

#[test]
fn evicting_an_in_doubt_lease_keeps_its_reused_key() {
    let mut stage = Stage::new();
    let run = Actor::Run(stage.run);
    let ask = |stage: &mut Stage| {
        let id = LeaseId::from_bits(stage.world.id());
        let spec = acquire_operation(id, None, &[entry("release/c", Mode::Exclusive)], HOUR);
        lease_of(stage.world.ask(run, Some(key("k", 1)), spec).reply.unwrap().reply).id
    };
    let first = ask(&mut stage);
    let work = operation_spec(&json!({"resource": "release/c", "action": "deploy", "command": 1}));
    let operation = stage.claim(run, "op", work).unwrap().id;
    stage.ask(run, None, OperationRequest::Start { operation, lease: Some(first) }).unwrap();
    stage.world.tick(HOUR);
    stage.world.tick(LONG_AGO_MS);
    let second = ask(&mut stage);
    assert_ne!(first, second);
    stage.ask(stage.planner, None, resolve(operation, &json!("it was done"))).unwrap();
    stage.world.tick(limits::LEASE_RETENTION_MS + 1);
    assert_eq!(ask(&mut stage), second);
}

#[test]
fn unknown_operation_is_reported_to_every_holder_until_resolved() {
    let mut stage = Stage::new();
    let run = Actor::Run(stage.run);
    let in_doubt = stage.leave_in_doubt();
    let next = |stage: &mut Stage| {
        let lease = stage.world.acquire(stage.run, &releases()[..1], 5000).unwrap();
        stage.world.release(run, lease.id).unwrap();
        lease.previous
    };
    // Neither intervening clean releases nor elapsed time clear the report.
    for wait_ms in [0, 0, LONG_AGO_MS, LONG_AGO_MS] {
        stage.world.tick(wait_ms);
        stage.world.state.check_invariants().unwrap();
        let previous = next(&mut stage);
        let [one] = previous.as_slice() else { panic!("{previous:?}") };
        assert_eq!((one.lease, one.ended), (stage.lease, EndReason::Expired));
        assert_eq!(one.unknown_operations, [in_doubt]);
    }
    // The intervening leases are evicted, so this lease is the latest retained one but was not the latest
    // holder.
    stage.world.tick(LONG_AGO_MS);
    stage.ask(stage.planner, None, resolve(in_doubt, &json!("it is in the shop"))).unwrap();
    assert_eq!(next(&mut stage), []);
    stage.world.tick(LONG_AGO_MS);
    let now = Now { log_ms: stage.world.log_ms, wall: Timestamp::from_unix_ms(stage.world.wall_ms) };
    assert_eq!(stage.world.state.view(stage.lease, now), None, "nobody needs it any more");
}

#[test]
fn lease_churn_does_not_evict_in_doubt_leases() {
    let mut stage = Stage::new();
    let in_doubt = stage.leave_in_doubt();
    let busy = stage.world.token("other", "orchestrator", "busy");
    let busy = stage.world.create_run(busy, HOUR);
    let scopes: Vec<_> = (0..256).map(|at| entry(&format!("svc/{at}"), Mode::Exclusive)).collect();
    for _ in 0..=limits::MAX_ENDED_ENTRIES / 256 {
        let lease = stage.world.acquire(busy, &scopes, 5000).unwrap();
        stage.world.release(Actor::Run(busy), lease.id).unwrap();
    }
    stage.world.tick(0);
    let previous = stage.world.acquire(stage.run, &releases()[..1], 5000).unwrap().previous;
    assert_eq!(previous[0].unknown_operations, [in_doubt]);
}
