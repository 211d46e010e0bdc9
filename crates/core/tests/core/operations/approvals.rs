//! Approval and allowance rules.
use super::{Stage, approval, command, deploy, operation, operation_refusal, operation_spec, with};
use ringfence_core::{
    Actor, ApprovalRefusal, Now, OperationRefusal, OperationRequest, Refusal, RequestKind, ReviewedVersion,
};
use ringfence_protocol::{
    ApprovalId, OperationState,
    api::{Actions, Approval, ApprovalState, CreateOperation, Ending},
};
use serde_json::{Value, json};

fn stage(approval: &str) -> Stage {
    let mut stage = Stage::new();
    let rule =
        json!({"scope": "release/**", "approval": approval, "reversible": false, "show": ["/artifact"]});
    stage.put(0, &json!({"rules": [rule]})).unwrap();
    stage
}

impl Stage {
    /// Grants the run an allowance of `count` writes.
    fn allow(&mut self, count: u32) -> Approval {
        let allow = OperationRequest::Allow {
            id: ApprovalId::from_bits(self.world.id()),
            run: self.run,
            scopes: vec!["release/prod-eu".parse().unwrap()],
            actions: Actions::ANY,
            count,
            valid_for_ms: 60_000,
        };
        self.ask(self.approver, None, allow).map(approval).unwrap()
    }
}

fn why<T: std::fmt::Debug>(result: Result<T, Refusal>) -> ApprovalRefusal {
    let OperationRefusal::Approval(why) = operation_refusal(result) else { panic!() };
    why
}

fn reviewed_version(version: &str) -> CreateOperation {
    with(deploy("a"), |spec| spec.expected_version = version.parse().ok())
}

#[test]
fn operation_requires_a_matching_approval_and_consumes_it_once() {
    let mut stage = stage("per_operation");
    let run = Actor::Run(stage.run);
    let claimed = stage.claim(run, "k", deploy("a")).unwrap();
    assert_eq!(claimed.state, OperationState::AwaitingApproval);
    assert_eq!(why(stage.start(run, claimed.id)), ApprovalRefusal::Pending);
    let other = stage.claim(run, "k2", deploy("b")).unwrap();
    let wrong = OperationRequest::Approve {
        approval: claimed.approval.unwrap(),
        fingerprint: other.fingerprint,
        valid_for_ms: 1000,
    };
    assert_eq!(why(stage.ask(stage.approver, None, wrong)), ApprovalRefusal::OtherFingerprint);
    let given = stage.approve(stage.approver, &claimed).unwrap();
    assert_eq!(given.effect.as_deref(), Some("deploy release/prod-eu (artifact: \"a\")"));
    assert_eq!((given.reversible, given.state), (Some(false), ApprovalState::Approved));
    assert_eq!(given.holders.len(), 1, "somebody holds it at this moment");
    // A retry with the same fingerprint does not request another approval.
    assert_eq!(stage.claim(run, "k", deploy("a")).unwrap().approval, claimed.approval);
    stage.start(run, claimed.id).unwrap();
    assert_eq!(stage.approve(stage.approver, &claimed).unwrap().state, ApprovalState::Consumed);
    assert_eq!(why(stage.start(run, other.id)), ApprovalRefusal::Pending);
}

#[test]
fn self_approval_under_another_role_is_rejected() {
    let mut stage = stage("per_operation");
    let claimed = stage.claim(Actor::Run(stage.run), "k", deploy("a")).unwrap();
    let same_person = stage.world.token("default", "approver", "planner");
    assert!(matches!(why(stage.approve(same_person, &claimed)), ApprovalRefusal::OfOneself(_)));
    assert!(matches!(stage.approve(stage.planner, &claimed), Err(Refusal::Forbidden(_))));
}

#[test]
fn approval_decision_is_final() {
    let mut stage = stage("per_operation");
    let (yes, no) = (
        stage.claim(stage.planner, "k1", deploy("a")).unwrap(),
        stage.claim(stage.planner, "k2", deploy("a")).unwrap(),
    );
    let deny = |approval: Option<ApprovalId>| OperationRequest::Deny {
        approval: approval.unwrap(),
        reason: "not on a Friday".parse().unwrap(),
    };
    stage.approve(stage.approver, &yes).unwrap();
    stage.approve(stage.approver, &yes).unwrap();
    assert!(matches!(
        stage.ask(stage.approver, None, deny(yes.approval)),
        Err(Refusal::InvalidTransition(_))
    ));
    for _ in 0..2 {
        let denied = stage.ask(stage.approver, None, deny(no.approval)).map(approval).unwrap();
        assert_eq!(
            (denied.state, denied.reason.unwrap().as_str()),
            (ApprovalState::Denied, "not on a Friday")
        );
    }
    assert!(matches!(stage.approve(stage.approver, &no), Err(Refusal::InvalidTransition(_))));
    assert_eq!(stage.operation(no.id).state, OperationState::Canceled);
    assert_eq!(why(stage.start(stage.planner, no.id)), ApprovalRefusal::Denied);
}

#[test]
fn operation_not_decided_or_started_in_time_is_canceled() {
    let mut stage = stage("per_operation");
    let undecided = stage.claim(stage.planner, "k1", deploy("a")).unwrap();
    let unused = stage.claim(stage.planner, "k2", deploy("a")).unwrap();
    stage.world.tick(300_000);
    stage.approve(stage.approver, &unused).unwrap();
    stage.world.tick(299_999);
    assert_eq!(stage.operation(undecided.id).state, OperationState::AwaitingApproval);
    stage.world.tick(1);
    assert_eq!(stage.operation(undecided.id).state, OperationState::Canceled);
    assert_eq!(stage.operation(unused.id).state, OperationState::Queued);
    stage.world.tick(300_000);
    assert_eq!(stage.operation(unused.id).state, OperationState::Canceled);
    assert_eq!(why(stage.start(stage.planner, unused.id)), ApprovalRefusal::Expired);
}

#[test]
fn changed_version_requires_a_new_approval() {
    let mut stage = stage("per_operation");
    let run = Actor::Run(stage.run);
    let first = stage.claim(run, "k", reviewed_version("41")).unwrap();
    stage.approve(stage.approver, &first).unwrap();
    // The caller has read the resource again.
    let again = stage.claim(run, "k", reviewed_version("42")).unwrap();
    assert_eq!((again.id, again.state), (first.id, OperationState::AwaitingApproval));
    assert_ne!(again.approval, first.approval);
    let reported = |version: &str| {
        let (operation, resource) = (first.id, first.resource.clone());
        Box::new(ReviewedVersion { operation, resource, version: version.parse().ok() })
    };
    let overtaken = ApprovalRefusal::Superseded(Some(reported("41")));
    assert_eq!(why(stage.approve(stage.approver, &first)), overtaken);
    stage.approve(stage.approver, &again).unwrap();
    // Another operation changes the resource.
    let other = stage.claim(run, "k2", deploy("b")).unwrap();
    stage.approve(stage.approver, &other).unwrap();
    stage.start(run, other.id).unwrap();
    stage.complete(run, other.id, Ending::Succeeded).unwrap();
    assert_eq!(why(stage.start(run, first.id)), ApprovalRefusal::Overtaken(reported("42")));
    let third = stage.claim(run, "k", reviewed_version("42")).unwrap();
    assert_eq!(third.state, OperationState::AwaitingApproval);
    assert_ne!(third.approval, again.approval);
}

#[test]
fn allowance_limits_the_number_of_versioned_writes() {
    let mut stage = stage("per_run");
    let run = Actor::Run(stage.run);
    let waiting = stage.claim(run, "k0", reviewed_version("1")).unwrap();
    assert_eq!(waiting.state, OperationState::AwaitingApproval);
    let allowed = stage.allow(2);
    assert_eq!(allowed.allowance.unwrap().left, 1, "what waited was served");
    assert_eq!(stage.operation(waiting.id).state, OperationState::Queued);
    let unversioned = stage.claim(run, "k1", deploy("a")).unwrap();
    assert_eq!(unversioned.state, OperationState::AwaitingApproval);
    let elsewhere = with(reviewed_version("1"), |spec| spec.resource = "release/us".parse().unwrap());
    assert_eq!(stage.claim(run, "k2", elsewhere).unwrap().state, OperationState::AwaitingApproval);
    let by_other_run = Actor::Run(stage.world.create_run(stage.planner, 100_000));
    assert_eq!(
        stage.claim(by_other_run, "k3", reviewed_version("1")).unwrap().state,
        OperationState::AwaitingApproval
    );
    assert_eq!(stage.claim(run, "k4", reviewed_version("1")).unwrap().state, OperationState::Queued);
    assert_eq!(
        stage.claim(run, "k5", reviewed_version("1")).unwrap().state,
        OperationState::AwaitingApproval
    );
}

#[test]
fn rollback_is_a_separate_operation_with_its_own_approval() {
    let mut stage = stage("per_operation");
    let run = Actor::Run(stage.run);
    let first = stage.claim(run, "k", deploy("a")).unwrap();
    let undo = |id| {
        let body = json!({"resource": "release/prod-eu", "action": "rollback", "command": {"artifact": "b"}, "undoes": id});
        with(operation_spec(&body), |spec| spec.command = Some(command()))
    };
    let early = stage.claim(run, "undo", with(undo(first.id), |spec| spec.command = deploy("b").command));
    assert!(matches!(early, Err(Refusal::InvalidTransition(_))), "{early:?}");
    stage.approve(stage.approver, &first).unwrap();
    stage.start(run, first.id).unwrap();
    stage.complete(run, first.id, Ending::Succeeded).unwrap();
    let back =
        stage.claim(run, "undo", with(undo(first.id), |spec| spec.command = deploy("b").command)).unwrap();
    assert_eq!((back.undoes, back.state), (Some(first.id), OperationState::AwaitingApproval));
    let canceled =
        stage.ask(run, None, OperationRequest::Cancel { operation: back.id }).map(operation).unwrap();
    assert_eq!(canceled.state, OperationState::Canceled);
    assert!(matches!(why(stage.approve(stage.approver, &back)), ApprovalRefusal::Superseded(Some(_))));
}

#[test]
fn rollback_requires_approval_unless_a_rule_exempts_it() {
    let mut stage = Stage::new();
    let run = Actor::Run(stage.run);
    let undo = |id| with(deploy("before"), |spec| spec.undoes = Some(id));
    let done = stage.claim(run, "k", deploy("a")).unwrap();
    stage.start(run, done.id).unwrap();
    assert_eq!(stage.claim(run, "undo", undo(done.id)).unwrap().state, OperationState::AwaitingApproval);
    let mut rule = json!({"scope": "release/**", "actions": ["deploy"], "reversible": true});
    stage.put(0, &json!({"rules": [rule]})).unwrap();
    assert_eq!(stage.claim(run, "undo-too", undo(done.id)).unwrap().state, OperationState::AwaitingApproval);
    assert_eq!(stage.claim(run, "another", deploy("b")).unwrap().state, OperationState::Queued);
    rule["approval"] = json!("none");
    stage.put(1, &json!({"rules": [rule]})).unwrap();
    assert_eq!(stage.claim(run, "undo-now", undo(done.id)).unwrap().state, OperationState::Queued);
}

#[test]
fn compensation_is_subject_to_policy_and_shown_to_the_approver() {
    let mut stage = Stage::new();
    let run = Actor::Run(stage.run);
    let rule = |action, pointer| json!({"scope": "release/**", "actions": [action], "approval": "per_operation", "show": [pointer]});
    stage.put(0, &json!({"rules": [rule("restore", "/from")]})).unwrap();
    let moves = |back: Value| {
        let back = json!({"action": "restore", "command": back});
        let step =
            json!({"resource": "release/a", "action": "set", "command": {"to": 2}, "compensation": back});
        operation_spec(&json!({"resource": "release/prod-eu", "action": "move", "steps": [step]}))
    };
    let refused = stage.claim(run, "k", moves(json!({"of": 1}))).unwrap_err();
    let Refusal::InvalidField { field, .. } = refused else { panic!("{refused:?}") };
    assert_eq!(field, "steps[0].compensation.command.from");
    let claimed = stage.claim(run, "k", moves(json!({"from": 1}))).unwrap();
    assert_eq!(claimed.state, OperationState::AwaitingApproval);
    let approved = stage.approve(stage.approver, &claimed).unwrap();
    assert_eq!(approved.effect.unwrap(), "set release/a, undone by restore (from: 1)");
}

#[test]
fn policy_sets_the_approval_timeout() {
    let mut stage = Stage::new();
    let run = Actor::Run(stage.run);
    let patient = json!({"scope": "release/**", "approval": "per_operation", "approve_within_ms": 3_600_000});
    stage.put(0, &json!({"rules": [patient]})).unwrap();
    let claimed = stage.claim(run, "k", deploy("a")).unwrap();
    stage.world.tick(3_599_000);
    assert_eq!(stage.operation(claimed.id).state, OperationState::AwaitingApproval);
    stage.world.tick(1000);
    assert_eq!(stage.operation(claimed.id).state, OperationState::Canceled);
}

#[test]
fn stricter_policy_requires_a_new_approval() {
    let mut stage = stage("none");
    let run = Actor::Run(stage.run);
    let (first, second) = (
        stage.claim(run, "k1", reviewed_version("1")).unwrap(),
        stage.claim(run, "k2", reviewed_version("1")).unwrap(),
    );
    assert_eq!(first.state, OperationState::Queued);
    stage.put(1, &json!({"rules": [{"scope": "release/**", "approval": "per_run"}]})).unwrap();
    assert_eq!(why(stage.start(run, first.id)), ApprovalRefusal::Required);
    stage.allow(2);
    assert_eq!(stage.claim(run, "k1", reviewed_version("1")).unwrap().state, OperationState::Queued);
    assert_eq!(stage.claim(run, "k2", reviewed_version("1")).unwrap().state, OperationState::Queued);
    stage.start(run, first.id).unwrap();

    // The run's allowance does not satisfy a per-operation approval.
    stage.put(2, &json!({"rules": [{"scope": "release/**", "approval": "per_operation"}]})).unwrap();
    assert!(matches!(why(stage.start(run, second.id)), ApprovalRefusal::Overtaken(_)));
    let asked = stage.claim(run, "k2", reviewed_version("1")).unwrap();
    assert_eq!(asked.state, OperationState::AwaitingApproval);
    stage.approve(stage.approver, &asked).unwrap();
    stage.start(run, second.id).unwrap();
}

#[test]
fn allowance_from_a_revoked_approver_is_skipped() {
    let mut stage = stage("per_run");
    let run = Actor::Run(stage.run);
    let bob = stage.world.token("default", "approver", "bob");
    stage.allow(5);
    let queued = stage.claim(run, "k1", reviewed_version("1")).unwrap();
    let Actor::Token(id) = stage.approver else { panic!() };
    stage.world.ask(Actor::Operator, None, RequestKind::RevokeToken { id }).reply.unwrap();
    assert!(matches!(why(stage.start(run, queued.id)), ApprovalRefusal::Overtaken(_)));
    let again = stage.claim(run, "k1", reviewed_version("1")).unwrap();
    assert_eq!(again.state, OperationState::AwaitingApproval, "somebody else is asked");
    stage.approver = bob;
    stage.allow(1);
    stage.start(run, queued.id).unwrap();
}

#[test]
fn allowance_does_not_apply_to_another_run_of_the_principal() {
    let mut stage = stage("per_run");
    let first = Actor::Run(stage.run);
    stage.allow(5);
    let claimed = stage.claim(first, "k", reviewed_version("1")).unwrap();
    let second = stage.world.create_run(stage.planner, 100_000);
    let lease = stage.world.acquire(second, &super::releases(), 50_000).unwrap().id;
    let start = OperationRequest::Start { operation: claimed.id, lease: Some(lease) };
    assert_eq!(why(stage.ask(Actor::Run(second), None, start.clone())), ApprovalRefusal::Required);
    let again = stage.claim(Actor::Run(second), "k", reviewed_version("1")).unwrap();
    assert_eq!((again.state, again.run), (OperationState::AwaitingApproval, Some(second)));
    stage.approve(stage.approver, &again).unwrap();
    stage.ask(Actor::Run(second), None, start).unwrap();
}

#[test]
fn approval_stays_available_to_a_long_running_operation() {
    let mut stage = stage("per_operation");
    let run = Actor::Run(stage.run);
    let claimed = stage.claim(run, "k", deploy("a")).unwrap();
    let approved = stage.approve(stage.approver, &claimed).unwrap();
    stage.start(run, claimed.id).unwrap();
    let later = approved.expires_at.plus_ms(600_000);
    let shown_until = |stage: &Stage| {
        let subject = stage.world.state.subject(&stage.planner).unwrap();
        let now = Now { log_ms: stage.world.log_ms, wall: later };
        stage.world.state.read_approval(&subject, claimed.approval.unwrap(), now).unwrap().expires_at
    };
    assert_eq!(shown_until(&stage), later.plus_ms(600_000));
    stage.complete(run, claimed.id, Ending::Failed).unwrap();
    assert_eq!(shown_until(&stage), approved.expires_at, "it is over");
}

#[test]
fn repeated_decision_is_reported_as_a_replay() {
    let mut stage = stage("per_operation");
    let claimed = stage.claim(stage.planner, "k", deploy("a")).unwrap();
    let approve = OperationRequest::Approve {
        approval: claimed.approval.unwrap(),
        fingerprint: claimed.fingerprint,
        valid_for_ms: 600_000,
    };
    let replayed = [(); 2].map(|()| stage.ask(stage.approver, None, approve.clone()).unwrap().replayed);
    assert_eq!(replayed, [false, true]);
}

#[test]
fn operation_is_shown_as_reversible_only_if_every_part_is() {
    let mut stage = Stage::new();
    let rule = |action, reversible: Value| json!({"scope": "release/**", "actions": [action], "reversible": reversible, "approval": "per_operation"});
    let rules = [rule("set", json!(true)), rule("move", Value::Null), rule("drop", json!(false))];
    stage.put(0, &json!({"rules": rules})).unwrap();
    let step = |action: &str| json!({"resource": "release/a", "action": action, "command": {"to": 2}, "compensation": {"action": "restore", "command": {"to": 1}}});
    let mut reported = |name, actions: [&str; 2]| {
        let body = json!({"resource": "release/prod-eu", "action": "plan", "steps": actions.map(step)});
        let claimed = stage.claim(stage.planner, name, operation_spec(&body)).unwrap();
        stage.approve(stage.approver, &claimed).unwrap().reversible
    };
    assert_eq!(reported("k1", ["set", "set"]), Some(true));
    assert_eq!(reported("k2", ["set", "move"]), None);
    assert_eq!(reported("k3", ["drop", "move"]), Some(false));
}

#[test]
fn allowance_cannot_be_used_by_another_principal() {
    let mut stage = stage("per_run");
    let run = Actor::Run(stage.run);
    stage.allow(1);
    let theirs = stage.world.create_run(stage.other, 100_000);
    let own = std::mem::replace(&mut stage.run, theirs);
    stage.allow(1);
    stage.run = own;
    let claimed = stage.claim(Actor::Run(theirs), "k", reviewed_version("1")).unwrap();
    assert_eq!(claimed.state, OperationState::Queued);
    // Their own allowance is exhausted. The other run's lease is visible to the whole tenant.
    let lease = Some(stage.lease);
    let again =
        stage.claim(stage.other, "k", with(reviewed_version("2"), |spec| spec.lease = lease)).unwrap();
    assert_eq!((again.id, again.state), (claimed.id, OperationState::AwaitingApproval));
    assert_eq!(stage.claim(run, "own", reviewed_version("1")).unwrap().state, OperationState::Queued);
}
