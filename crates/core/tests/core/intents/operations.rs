//! The life of an operation.
use super::{HOUR, Stage, WEEK_MS, deploy, here, intent_refusal, operation, releases, wish};
use crate::world::{acquire_operation, entry, key, lease_of};
use ringfence_core::{
    Actor, Intent, IntentRefusal, Now, OperationFilter, Refusal, Restore, State, limits, restore::FENCE_JUMP,
};
use ringfence_protocol::{
    LeaseId, Mode, OperationId, OperationState, Timestamp,
    body::{Actions, ClaimOutcome, DoubtOperation, Ending, Json, ResolveOperation, WriteSetEntry},
    id::Incarnation,
    problem::EndReason,
};
use serde_json::json;

fn resolve(operation: OperationId, evidence: &serde_json::Value) -> Intent {
    let evidence = Json::from(evidence);
    let resolution = ResolveOperation { state: Ending::Succeeded, result: None, evidence };
    Intent::Resolve { operation, resolution: Box::new(resolution) }
}

#[test]
fn a_key_is_one_operation_whichever_run_of_the_principal_sends_it() {
    let mut stage = Stage::new();
    let (planner, run) = (stage.planner, stage.run);
    let first = stage.claim(Actor::Run(run), "k", deploy("a")).unwrap();
    assert_eq!((first.outcome, first.state), (Some(ClaimOutcome::Created), OperationState::Queued));
    // The agent comes back under a new run, having forgotten everything but its key.
    let next_run = Actor::Run(stage.world.create_run(planner, 100_000));
    for actor in [next_run, planner, Actor::Run(run)] {
        let again = stage.claim(actor, "k", deploy("a")).unwrap();
        assert_eq!((again.id, again.outcome), (first.id, Some(ClaimOutcome::Replayed)));
    }
    let changed = intent_refusal(stage.claim(planner, "k", deploy("b")));
    let state = OperationState::Queued;
    assert_eq!(changed, IntentRefusal::OtherMeaning { operation: first.id, state });
    let stranger = stage.claim(stage.other, "k", deploy("b")).unwrap();
    assert_eq!(stranger.outcome, Some(ClaimOutcome::Created), "a key belongs to its principal");
}

#[test]
fn of_two_runs_that_begin_an_operation_with_one_key_only_one_is_told_that_it_does() {
    let mut stage = Stage::new();
    let claimed = stage.claim(stage.planner, "k", deploy("a")).unwrap();
    let second = Actor::Run(stage.world.create_run(stage.planner, 100_000));
    let start = Intent::Start { operation: claimed.id, lease: Some(stage.lease) };
    let first = Actor::Run(stage.run);
    for _ in 0..2 {
        stage.ask(first, Some("start"), start.clone()).unwrap();
    }
    let late = intent_refusal(stage.ask(second, Some("start"), start));
    assert!(matches!(late, IntentRefusal::InProgress { .. }), "{late:?}");
}

#[test]
fn an_admin_calls_off_what_keeps_others_away_and_whose_creator_is_gone() {
    let mut stage = Stage::new();
    let claimed = stage.claim(stage.planner, "k", deploy("a")).unwrap();
    let cancel = Intent::Cancel { operation: claimed.id };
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
    let refused = stage.claim(stage.planner, "k", wish(&both)).unwrap_err();
    assert!(matches!(&refused, Refusal::InvalidField { field, .. } if field == "command"), "{refused:?}");
}

#[test]
fn two_keys_are_two_operations_though_they_mean_the_same() {
    let mut stage = Stage::new();
    let (first, second) = (
        stage.claim(stage.planner, "k1", deploy("a")).unwrap(),
        stage.claim(stage.planner, "k2", deploy("a")).unwrap(),
    );
    assert_ne!(first.id, second.id);
    assert_eq!(first.fingerprint, second.fingerprint);
}

#[test]
fn a_business_key_finds_the_first_operation_until_that_comes_to_nothing() {
    let mut stage = Stage::new();
    let alert = |title: &str| {
        wish(
            &json!({"resource": "tickets/ops", "action": "create", "business_key": "alert-7c91", "command": {"title": title}}),
        )
    };
    let first = stage.claim(stage.planner, "k1", alert("disk full")).unwrap();
    let second = stage.claim(stage.other, "k2", alert("the disk is full again")).unwrap();
    assert_eq!((second.id, second.outcome), (first.id, Some(ClaimOutcome::Reused)));
    assert_eq!(second.command, first.command, "nothing was changed");
    stage.ask(stage.planner, None, Intent::Cancel { operation: first.id }).unwrap();
    let third = stage.claim(stage.other, "k2", alert("disk full")).unwrap();
    assert_eq!(third.outcome, Some(ClaimOutcome::Created));
}

#[test]
fn one_executor_begins_and_its_lease_keeps_the_operation_from_being_forgotten_in_doubt() {
    let mut stage = Stage::new();
    let (run, planner) = (Actor::Run(stage.run), stage.planner);
    let claimed = stage.claim(run, "k", deploy("a")).unwrap();
    assert!(stage.complete(run, claimed.id, Ending::Succeeded).is_err(), "nobody has begun it");
    stage.start(run, claimed.id).unwrap();
    let second = intent_refusal(stage.start(run, claimed.id));
    assert!(
        matches!(second, IntentRefusal::InProgress { .. }),
        "not even the same run begins twice: {second:?}"
    );
    // However the lease ends, and in that very entry.
    let lease = stage.lease;
    let released = stage.world.ask(run, None, ringfence_core::Operation::Release { lease });
    assert_eq!(stage.operation(claimed.id).state, OperationState::Unknown);
    assert!(released.events.iter().any(|event| matches!(event, ringfence_core::Event::Operation { .. })));
    assert_eq!(intent_refusal(stage.start(run, claimed.id)), IntentRefusal::OutcomeUnknown(claimed.id));
    // The executor itself may still say what came of it. To say the same again changes nothing.
    let done = stage.complete(run, claimed.id, Ending::Succeeded).unwrap();
    assert_eq!(done.state, OperationState::Succeeded);
    stage.complete(planner, claimed.id, Ending::Succeeded).unwrap();
    assert!(stage.complete(run, claimed.id, Ending::Failed).is_err());
}

#[test]
fn out_of_doubt_leads_only_evidence_of_somebody_who_may_give_it() {
    let mut stage = Stage::new();
    let run = Actor::Run(stage.run);
    let id = stage.claim(run, "k", deploy("a")).unwrap().id;
    let evidence = json!({"deployment": "https://ci.example/9"});
    assert!(stage.ask(stage.planner, None, resolve(id, &evidence)).is_err(), "it is not in doubt");
    stage.start(run, id).unwrap();
    let doubt = DoubtOperation { detail: "timed out".parse().ok(), reference: "dep-9".parse().ok() };
    stage.ask(run, None, Intent::Doubt { operation: id, doubt }).unwrap();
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
fn the_creator_of_a_run_needs_evidence_for_what_is_in_doubt_unless_it_began_that_itself() {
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
fn an_operation_is_begun_only_under_a_lease_that_covers_all_of_it() {
    let mut stage = Stage::new();
    let run = Actor::Run(stage.run);
    let step = |resource: &str| json!({"resource": resource, "action": "set", "command": {"to": 2}, "compensation": {"action": "set", "command": {"to": 1}}});
    let body = json!({"resource": "release/prod-eu", "action": "move", "steps": [step("release/a"), step("config/b")]});
    let claimed = stage.claim(run, "k", wish(&body)).unwrap();
    assert_eq!(claimed.step_keys[1].key, format!("{}.2", claimed.id));
    let refused = stage.start(run, claimed.id);
    assert_eq!(refused, Err(Refusal::OutOfScope("config/b".parse().unwrap())));
    let within = json!({"resource": "release/prod-eu", "action": "move", "steps": [step("release/a"), step("release/b")]});
    let claimed = stage.claim(run, "k2", wish(&within)).unwrap();
    assert_eq!(stage.start(run, claimed.id).unwrap().state, OperationState::Running);

    // A lease that lets nobody take a step back is no lease for the steps.
    let id = LeaseId::from_bits(stage.world.id());
    let only = Actions::new(vec!["set".parse().unwrap()]).unwrap();
    let narrow = WriteSetEntry { actions: only, ..entry("shops/a", Mode::Exclusive) };
    let acquire = acquire_operation(id, None, &[narrow], 5000);
    stage.world.ask(run, None, acquire).reply.unwrap();
    let mut step = step("shops/a");
    step["compensation"]["action"] = json!("restore");
    let body = json!({"resource": "shops/a", "action": "move", "lease": id, "steps": [step]});
    let refused = stage.claim(run, "k3", wish(&body));
    assert!(matches!(refused, Err(Refusal::ActionNotPermitted { .. })), "{refused:?}");
}

#[test]
fn operations_are_found_by_key_business_key_state_run_and_resource() {
    let mut stage = Stage::new();
    let run = Actor::Run(stage.run);
    let own = stage.claim(run, "k", deploy("a")).unwrap().id;
    let body = json!({"resource": "tickets/ops", "action": "create", "business_key": "b", "command": 1});
    let other = stage.claim(stage.other, "k", wish(&body)).unwrap().id;
    stage.ask(stage.other, None, Intent::Cancel { operation: other }).unwrap();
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
fn what_is_over_is_forgotten_after_its_retention_and_its_key_never_runs_again() {
    let mut stage = Stage::new();
    let (over, open) = (
        stage.claim(stage.planner, "over", deploy("a")).unwrap().id,
        stage.claim(stage.planner, "open", deploy("a")).unwrap().id,
    );
    stage.ask(stage.planner, None, Intent::Cancel { operation: over }).unwrap();
    stage.world.tick(WEEK_MS - 1);
    assert_eq!(stage.operation(over).state, OperationState::Canceled);
    stage.world.tick(1);
    let subject = stage.world.state.subject(&stage.planner).unwrap();
    assert!(stage.world.state.read_operation(&subject, over).is_err());
    assert_eq!(stage.operation(open).state, OperationState::Queued, "what isn't over is never forgotten");
    assert_eq!(intent_refusal(stage.claim(stage.planner, "over", deploy("a"))), IntentRefusal::KeyRetired);
    stage.world.tick(limits::REMEMBER_RETIRED_MS + 1);
    stage.claim(stage.planner, "over", deploy("a")).unwrap();
}

#[test]
fn a_restored_cluster_does_not_know_what_came_of_what_ran() {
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

/// For so long a lease of an hour is remembered after its end, at the least.
const LONG_AGO_MS: u64 = HOUR + limits::GRANT_SLACK_MS + 1;

#[test]
fn a_key_that_stands_for_a_new_lease_is_not_that_of_an_older_one_in_doubt() {
    let mut stage = Stage::new();
    let run = Actor::Run(stage.run);
    let ask = |stage: &mut Stage| {
        let id = LeaseId::from_bits(stage.world.id());
        let wish = acquire_operation(id, None, &[entry("release/c", Mode::Exclusive)], HOUR);
        lease_of(stage.world.ask(run, Some(key("k", 1)), wish).reply.unwrap().reply).id
    };
    let first = ask(&mut stage);
    let work = wish(&json!({"resource": "release/c", "action": "deploy", "command": 1}));
    let operation = stage.claim(run, "op", work).unwrap().id;
    stage.ask(run, None, Intent::Start { operation, lease: Some(first) }).unwrap();
    stage.world.tick(HOUR);
    stage.world.tick(LONG_AGO_MS);
    let second = ask(&mut stage);
    assert_ne!(first, second);
    stage.ask(stage.planner, None, resolve(operation, &json!("it was done"))).unwrap();
    stage.world.tick(limits::REMEMBER_LEASE_MS + 1);
    assert_eq!(ask(&mut stage), second);
}

#[test]
fn every_holder_after_it_is_told_of_an_operation_in_doubt_until_somebody_finds_out() {
    let mut stage = Stage::new();
    let run = Actor::Run(stage.run);
    let in_doubt = stage.leave_in_doubt();
    let next = |stage: &mut Stage| {
        let lease = stage.world.acquire(stage.run, &releases()[..1], 5000).unwrap();
        stage.world.release(run, lease.id).unwrap();
        lease.previous
    };
    // However clean the holders in between were, and however long ago it was.
    for wait_ms in [0, 0, LONG_AGO_MS, LONG_AGO_MS] {
        stage.world.tick(wait_ms);
        stage.world.state.check_invariants().unwrap();
        let previous = next(&mut stage);
        let [one] = previous.as_slice() else { panic!("{previous:?}") };
        assert_eq!((one.lease, one.ended), (stage.lease, EndReason::Expired));
        assert_eq!(one.unknown_operations, [in_doubt]);
    }
    // By now those in between are forgotten, which makes it the last one that is remembered, and not the last one that held it.
    stage.world.tick(LONG_AGO_MS);
    stage.ask(stage.planner, None, resolve(in_doubt, &json!("it is in the shop"))).unwrap();
    assert_eq!(next(&mut stage), []);
    stage.world.tick(LONG_AGO_MS);
    let now = Now { log_ms: stage.world.log_ms, wall: Timestamp::from_unix_ms(stage.world.wall_ms) };
    assert_eq!(stage.world.state.view(stage.lease, now), None, "nobody needs it any more");
}

#[test]
fn who_holds_and_gives_back_much_makes_nobody_forget_what_others_have_left_in_doubt() {
    let mut stage = Stage::new();
    let in_doubt = stage.leave_in_doubt();
    let busy = stage.world.token("other", "orchestrator", "busy");
    let busy = stage.world.create_run(busy, HOUR);
    let scopes: Vec<_> = (0..256).map(|at| entry(&format!("svc/{at}"), Mode::Exclusive)).collect();
    for _ in 0..=limits::ENDED_ENTRIES / 256 {
        let lease = stage.world.acquire(busy, &scopes, 5000).unwrap();
        stage.world.release(Actor::Run(busy), lease.id).unwrap();
    }
    stage.world.tick(0);
    let previous = stage.world.acquire(stage.run, &releases()[..1], 5000).unwrap().previous;
    assert_eq!(previous[0].unknown_operations, [in_doubt]);
}
