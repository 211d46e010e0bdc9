//! Operations and their approvals during a freeze.
use super::{HOUR, Stage, deploy, operation_spec};
use crate::world::World;
use ringfence_core::{Actor, FreezeRequest, Refusal, Request, RequestKind, State, level};
use ringfence_protocol::{
    OperationState::{AwaitingApproval, Canceled, Running},
    api::Operation,
};
use serde_json::json;

fn stage() -> Stage {
    let mut world = World::new();
    world.apply(Request::RaiseLevel(level::supported())).reply.unwrap();
    Stage::in_world(world)
}

fn set_freeze(stage: &mut Stage, frozen: bool) {
    set_freeze_of(stage, "release/prod-eu", frozen);
}

fn set_freeze_of(stage: &mut Stage, scope: &str, frozen: bool) {
    let request =
        FreezeRequest { frozen, reason: "incident".parse().unwrap(), scopes: vec![scope.parse().unwrap()] };
    stage.world.ask(stage.admin, None, RequestKind::Freeze(Box::new(request))).reply.unwrap();
    stage.world.state.check_invariants().unwrap();
}

fn is_frozen(result: &Result<Operation, Refusal>) -> bool {
    matches!(result, Err(Refusal::Frozen(_)))
}

fn awaiting_approval(stage: &mut Stage) -> Operation {
    let rule = json!({"scope": "release/**", "approval": "per_operation", "approve_within_ms": 60_000});
    stage.put(0, &json!({"rules": [rule]})).unwrap();
    stage.claim(Actor::Run(stage.run), "k", deploy("a")).unwrap()
}

#[test]
fn a_freeze_delays_claims_and_starts_but_not_replays() {
    let mut stage = stage();
    let run = Actor::Run(stage.run);
    let started = stage.claim(run, "started", deploy("a")).unwrap();
    stage.start(run, started.id).unwrap();
    let queued = stage.claim(run, "queued", deploy("b")).unwrap();
    set_freeze(&mut stage, true);

    assert!(is_frozen(&stage.claim(run, "new", deploy("c"))));
    assert!(is_frozen(&stage.start(run, queued.id)));
    assert_eq!(stage.claim(run, "started", deploy("a")).unwrap().state, Running);
    stage
        .claim(
            run,
            "elsewhere",
            operation_spec(&json!({"resource": "release/us", "action": "deploy", "command": {}})),
        )
        .unwrap();

    set_freeze(&mut stage, false);
    assert_eq!(stage.start(run, queued.id).unwrap().state, Running);
}

#[test]
fn a_run_whose_claim_is_frozen_keeps_its_lifetime_until_that_freeze_ends() {
    let mut stage = stage();
    let [waiting, idle] = [(); 2].map(|()| Actor::Run(stage.world.create_run(stage.planner, 60_000)));
    set_freeze(&mut stage, true);
    assert!(is_frozen(&stage.claim(waiting, "k", deploy("a"))));

    for frozen in [true, false] {
        set_freeze_of(&mut stage, "elsewhere", frozen);
        stage.world.state = State::from_bytes(&stage.world.state.to_bytes()).unwrap();
        stage.world.tick(HOUR);
    }
    assert_eq!(stage.world.state.subject(&idle), Err(Refusal::CredentialExpired));

    set_freeze(&mut stage, false);
    stage.world.tick(59_000);
    stage.claim(waiting, "k", deploy("a")).unwrap();

    // A later freeze has not rejected anything.
    set_freeze(&mut stage, true);
    stage.world.tick(3000);
    assert_eq!(stage.world.state.subject(&waiting), Err(Refusal::CredentialExpired));
}

#[test]
fn at_the_earlier_level_a_frozen_claim_pauses_no_run() {
    let mut world = World::new();
    world.apply(Request::RaiseLevel(level::HANDOFF)).reply.unwrap();
    let mut stage = Stage::in_world(world);
    let run = Actor::Run(stage.world.create_run(stage.planner, 60_000));
    set_freeze(&mut stage, true);
    assert!(is_frozen(&stage.claim(run, "k", deploy("a"))));

    stage.world.tick(HOUR);
    assert_eq!(stage.world.state.subject(&run), Err(Refusal::CredentialExpired));
}

#[test]
fn a_voided_approval_is_requested_again_under_the_same_key() {
    for is_approved in [false, true] {
        let mut stage = stage();
        let (run, first) = (Actor::Run(stage.run), awaiting_approval(&mut stage));
        if is_approved {
            stage.approve(stage.approver, &first).unwrap();
        }
        set_freeze(&mut stage, true);
        stage.approve(stage.approver, &first).unwrap_err();
        stage.world.tick(HOUR / 2);
        set_freeze(&mut stage, false);

        stage.start(run, first.id).unwrap_err();
        let second = stage.claim(run, "k", deploy("a")).unwrap();
        assert_eq!((second.id, second.state), (first.id, AwaitingApproval));
        assert_ne!(second.approval, first.approval);
        stage.approve(stage.approver, &second).unwrap();
        assert_eq!(stage.start(run, first.id).unwrap().state, Running);
    }
}

#[test]
fn an_operation_that_does_not_ask_again_after_the_freeze_is_canceled() {
    let mut stage = stage();
    let id = awaiting_approval(&mut stage).id;
    set_freeze(&mut stage, true);
    stage.world.tick(120_000);
    set_freeze(&mut stage, false);

    stage.world.tick(59_999);
    assert_eq!(stage.operation(id).state, AwaitingApproval);
    stage.world.tick(1);
    assert_eq!(stage.operation(id).state, Canceled);
}
