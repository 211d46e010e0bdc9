//! Who says yes to what.
use super::{Stage, approval, command, deploy, intent_refusal, operation, wish};
use ringfence_core::{
    Actor, Intent, IntentRefusal, Now, Operation, Refusal,
    intents::{ApprovalRefusal, Seen},
};
use ringfence_protocol::{
    ApprovalId, OperationState,
    body::{Actions, Approval, ApprovalState, CreateOperation, Ending},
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
    /// An approver allows the run so many writes.
    fn allow(&mut self, count: u32) -> Approval {
        let allow = Intent::Allow {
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
    let IntentRefusal::Approval(why) = intent_refusal(result) else { panic!() };
    why
}

fn seen(version: &str) -> CreateOperation {
    CreateOperation { expected_version: version.parse().ok(), ..deploy("a") }
}

#[test]
fn an_operation_waits_for_a_yes_to_what_was_shown_and_uses_it_once() {
    let mut stage = stage("per_operation");
    let run = Actor::Run(stage.run);
    let claimed = stage.claim(run, "k", deploy("a")).unwrap();
    assert_eq!(claimed.state, OperationState::AwaitingApproval);
    assert_eq!(why(stage.start(run, claimed.id)), ApprovalRefusal::Pending);
    let other = stage.claim(run, "k2", deploy("b")).unwrap();
    let wrong = Intent::Approve {
        approval: claimed.approval.unwrap(),
        fingerprint: other.fingerprint,
        valid_for_ms: 1000,
    };
    assert_eq!(why(stage.ask(stage.approver, None, wrong)), ApprovalRefusal::OtherFingerprint);
    let given = stage.approve(stage.approver, &claimed).unwrap();
    assert_eq!(given.effect.as_deref(), Some("deploy release/prod-eu (artifact: \"a\")"));
    assert_eq!((given.reversible, given.state), (Some(false), ApprovalState::Approved));
    assert_eq!(given.holders.len(), 1, "somebody holds it at this moment");
    // Retries of the same meaning don't ask again.
    assert_eq!(stage.claim(run, "k", deploy("a")).unwrap().approval, claimed.approval);
    stage.start(run, claimed.id).unwrap();
    assert_eq!(stage.approve(stage.approver, &claimed).unwrap().state, ApprovalState::Consumed);
    assert_eq!(why(stage.start(run, other.id)), ApprovalRefusal::Pending);
}

#[test]
fn nobody_approves_what_they_asked_for_under_another_role() {
    let mut stage = stage("per_operation");
    let claimed = stage.claim(Actor::Run(stage.run), "k", deploy("a")).unwrap();
    let same_person = stage.world.token("default", "approver", "planner");
    assert!(matches!(why(stage.approve(same_person, &claimed)), ApprovalRefusal::OfOneself(_)));
    assert!(matches!(stage.approve(stage.planner, &claimed), Err(Refusal::Forbidden(_))));
}

#[test]
fn a_decision_is_made_once() {
    let mut stage = stage("per_operation");
    let (yes, no) = (
        stage.claim(stage.planner, "k1", deploy("a")).unwrap(),
        stage.claim(stage.planner, "k2", deploy("a")).unwrap(),
    );
    let deny = |approval: Option<ApprovalId>| Intent::Deny {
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
fn what_nobody_decides_or_begins_in_time_is_canceled() {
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
fn a_version_that_moved_needs_another_yes() {
    let mut stage = stage("per_operation");
    let run = Actor::Run(stage.run);
    let first = stage.claim(run, "k", seen("41")).unwrap();
    stage.approve(stage.approver, &first).unwrap();
    // The caller has read it anew.
    let again = stage.claim(run, "k", seen("42")).unwrap();
    assert_eq!((again.id, again.state), (first.id, OperationState::AwaitingApproval));
    assert_ne!(again.approval, first.approval);
    let told = |version: &str| {
        let (operation, resource) = (first.id, first.resource.clone());
        Box::new(Seen { operation, resource, version: version.parse().ok() })
    };
    let overtaken = ApprovalRefusal::Superseded(Some(told("41")));
    assert_eq!(why(stage.approve(stage.approver, &first)), overtaken);
    stage.approve(stage.approver, &again).unwrap();
    // Somebody else has changed it.
    let other = stage.claim(run, "k2", deploy("b")).unwrap();
    stage.approve(stage.approver, &other).unwrap();
    stage.start(run, other.id).unwrap();
    stage.complete(run, other.id, Ending::Succeeded).unwrap();
    assert_eq!(why(stage.start(run, first.id)), ApprovalRefusal::Overtaken(told("42")));
    let third = stage.claim(run, "k", seen("42")).unwrap();
    assert_eq!(third.state, OperationState::AwaitingApproval);
    assert_ne!(third.approval, again.approval);
}

#[test]
fn a_run_is_allowed_so_many_versioned_writes_and_no_more() {
    let mut stage = stage("per_run");
    let run = Actor::Run(stage.run);
    let waiting = stage.claim(run, "k0", seen("1")).unwrap();
    assert_eq!(waiting.state, OperationState::AwaitingApproval);
    let allowed = stage.allow(2);
    assert_eq!(allowed.allowance.unwrap().left, 1, "what waited was served");
    assert_eq!(stage.operation(waiting.id).state, OperationState::Queued);
    let unversioned = stage.claim(run, "k1", deploy("a")).unwrap();
    assert_eq!(unversioned.state, OperationState::AwaitingApproval);
    let elsewhere = CreateOperation { resource: "release/us".parse().unwrap(), ..seen("1") };
    assert_eq!(stage.claim(run, "k2", elsewhere).unwrap().state, OperationState::AwaitingApproval);
    let by_other_run = Actor::Run(stage.world.create_run(stage.planner, 100_000));
    assert_eq!(stage.claim(by_other_run, "k3", seen("1")).unwrap().state, OperationState::AwaitingApproval);
    assert_eq!(stage.claim(run, "k4", seen("1")).unwrap().state, OperationState::Queued);
    assert_eq!(stage.claim(run, "k5", seen("1")).unwrap().state, OperationState::AwaitingApproval);
}

#[test]
fn a_rollback_is_an_operation_of_its_own_with_its_own_approval() {
    let mut stage = stage("per_operation");
    let run = Actor::Run(stage.run);
    let first = stage.claim(run, "k", deploy("a")).unwrap();
    let undo = |id| {
        let body = json!({"resource": "release/prod-eu", "action": "rollback", "command": {"artifact": "b"}, "undoes": id});
        CreateOperation { command: Some(command()), ..wish(&body) }
    };
    let early = stage.claim(run, "undo", CreateOperation { command: deploy("b").command, ..undo(first.id) });
    assert!(matches!(early, Err(Refusal::InvalidTransition(_))), "{early:?}");
    stage.approve(stage.approver, &first).unwrap();
    stage.start(run, first.id).unwrap();
    stage.complete(run, first.id, Ending::Succeeded).unwrap();
    let back =
        stage.claim(run, "undo", CreateOperation { command: deploy("b").command, ..undo(first.id) }).unwrap();
    assert_eq!((back.undoes, back.state), (Some(first.id), OperationState::AwaitingApproval));
    let canceled = stage.ask(run, None, Intent::Cancel { operation: back.id }).map(operation).unwrap();
    assert_eq!(canceled.state, OperationState::Canceled);
    assert!(matches!(why(stage.approve(stage.approver, &back)), ApprovalRefusal::Superseded(Some(_))));
}

#[test]
fn nothing_is_rolled_back_unasked_unless_a_rule_says_so() {
    let mut stage = Stage::new();
    let run = Actor::Run(stage.run);
    let undo = |id| CreateOperation { undoes: Some(id), ..deploy("before") };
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
fn what_takes_a_step_back_is_held_to_the_same_rules_and_shown_to_the_approver() {
    let mut stage = Stage::new();
    let run = Actor::Run(stage.run);
    let rule = |action, pointer| json!({"scope": "release/**", "actions": [action], "approval": "per_operation", "show": [pointer]});
    stage.put(0, &json!({"rules": [rule("restore", "/from")]})).unwrap();
    let moves = |back: Value| {
        let back = json!({"action": "restore", "command": back});
        let step =
            json!({"resource": "release/a", "action": "set", "command": {"to": 2}, "compensation": back});
        wish(&json!({"resource": "release/prod-eu", "action": "move", "steps": [step]}))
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
fn an_approval_is_waited_for_as_long_as_policy_says() {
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
fn a_policy_that_became_stricter_asks_for_another_yes_and_gets_it() {
    let mut stage = stage("none");
    let run = Actor::Run(stage.run);
    let (first, second) =
        (stage.claim(run, "k1", seen("1")).unwrap(), stage.claim(run, "k2", seen("1")).unwrap());
    assert_eq!(first.state, OperationState::Queued);
    stage.put(1, &json!({"rules": [{"scope": "release/**", "approval": "per_run"}]})).unwrap();
    assert_eq!(why(stage.start(run, first.id)), ApprovalRefusal::Required);
    stage.allow(2);
    assert_eq!(stage.claim(run, "k1", seen("1")).unwrap().state, OperationState::Queued);
    assert_eq!(stage.claim(run, "k2", seen("1")).unwrap().state, OperationState::Queued);
    stage.start(run, first.id).unwrap();

    // What the run may do in general is no yes to this one.
    stage.put(2, &json!({"rules": [{"scope": "release/**", "approval": "per_operation"}]})).unwrap();
    assert!(matches!(why(stage.start(run, second.id)), ApprovalRefusal::Overtaken(_)));
    let asked = stage.claim(run, "k2", seen("1")).unwrap();
    assert_eq!(asked.state, OperationState::AwaitingApproval);
    stage.approve(stage.approver, &asked).unwrap();
    stage.start(run, second.id).unwrap();
}

#[test]
fn an_allowance_of_somebody_who_may_approve_no_more_serves_nobody_and_another_one_does() {
    let mut stage = stage("per_run");
    let run = Actor::Run(stage.run);
    let bob = stage.world.token("default", "approver", "bob");
    stage.allow(5);
    let queued = stage.claim(run, "k1", seen("1")).unwrap();
    let Actor::Token(id) = stage.approver else { panic!() };
    stage.world.ask(Actor::Operator, None, Operation::RevokeToken { id }).reply.unwrap();
    assert!(matches!(why(stage.start(run, queued.id)), ApprovalRefusal::Overtaken(_)));
    let again = stage.claim(run, "k1", seen("1")).unwrap();
    assert_eq!(again.state, OperationState::AwaitingApproval, "somebody else is asked");
    stage.approver = bob;
    stage.allow(1);
    stage.start(run, queued.id).unwrap();
}

#[test]
fn what_one_run_was_allowed_does_not_serve_another_of_the_same_principal() {
    let mut stage = stage("per_run");
    let first = Actor::Run(stage.run);
    stage.allow(5);
    let claimed = stage.claim(first, "k", seen("1")).unwrap();
    let second = stage.world.create_run(stage.planner, 100_000);
    let lease = stage.world.acquire(second, &super::releases(), 50_000).unwrap().id;
    let start = Intent::Start { operation: claimed.id, lease: Some(lease) };
    assert_eq!(why(stage.ask(Actor::Run(second), None, start.clone())), ApprovalRefusal::Required);
    let again = stage.claim(Actor::Run(second), "k", seen("1")).unwrap();
    assert_eq!((again.state, again.run), (OperationState::AwaitingApproval, Some(second)));
    stage.approve(stage.approver, &again).unwrap();
    stage.ask(Actor::Run(second), None, start).unwrap();
}

#[test]
fn what_is_under_way_may_show_its_approval_long_after_the_beginning() {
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
fn a_decision_that_is_made_again_is_told_as_nothing_new() {
    let mut stage = stage("per_operation");
    let claimed = stage.claim(stage.planner, "k", deploy("a")).unwrap();
    let approve = Intent::Approve {
        approval: claimed.approval.unwrap(),
        fingerprint: claimed.fingerprint,
        valid_for_ms: 600_000,
    };
    let replayed = [(); 2].map(|()| stage.ask(stage.approver, None, approve.clone()).unwrap().replayed);
    assert_eq!(replayed, [false, true]);
}

#[test]
fn an_approver_is_told_that_all_can_be_taken_back_only_where_that_is_known_of_all() {
    let mut stage = Stage::new();
    let rule = |action, reversible: Value| json!({"scope": "release/**", "actions": [action], "reversible": reversible, "approval": "per_operation"});
    let rules = [rule("set", json!(true)), rule("move", Value::Null), rule("drop", json!(false))];
    stage.put(0, &json!({"rules": rules})).unwrap();
    let step = |action: &str| json!({"resource": "release/a", "action": action, "command": {"to": 2}, "compensation": {"action": "restore", "command": {"to": 1}}});
    let mut told = |name, actions: [&str; 2]| {
        let body = json!({"resource": "release/prod-eu", "action": "plan", "steps": actions.map(step)});
        let claimed = stage.claim(stage.planner, name, wish(&body)).unwrap();
        stage.approve(stage.approver, &claimed).unwrap().reversible
    };
    assert_eq!(told("k1", ["set", "set"]), Some(true));
    assert_eq!(told("k2", ["set", "move"]), None);
    assert_eq!(told("k3", ["drop", "move"]), Some(false));
}

#[test]
fn nobody_spends_what_the_run_of_another_principal_was_allowed() {
    let mut stage = stage("per_run");
    let run = Actor::Run(stage.run);
    stage.allow(1);
    let theirs = stage.world.create_run(stage.other, 100_000);
    let own = std::mem::replace(&mut stage.run, theirs);
    stage.allow(1);
    stage.run = own;
    let claimed = stage.claim(Actor::Run(theirs), "k", seen("1")).unwrap();
    assert_eq!(claimed.state, OperationState::Queued);
    // Theirs is used up. The lease of the other run can be read by the whole tenant.
    let lease = Some(stage.lease);
    let again = stage.claim(stage.other, "k", CreateOperation { lease, ..seen("2") }).unwrap();
    assert_eq!((again.id, again.state), (claimed.id, OperationState::AwaitingApproval));
    assert_eq!(stage.claim(run, "own", seen("1")).unwrap().state, OperationState::Queued);
}
