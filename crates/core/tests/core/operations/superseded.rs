//! Approvals for a resource version that has been replaced.
use super::{Stage, deploy, operation_refusal, operation_spec, with};
use ringfence_core::{
    Actor, ApprovalRefusal, OperationRefusal, Request, RequestKind, ReviewedVersion, level,
};
use ringfence_protocol::{
    OperationId, OperationState,
    api::{self, ApprovalState, CreateOperation, Ending},
};
use serde_json::{Value, json};

fn stage() -> Stage {
    let mut stage = Stage::new();
    stage.put(0, &json!({"rules": [{"scope": "release/**", "approval": "per_operation"}]})).unwrap();
    stage
}

fn seen(version: &str) -> CreateOperation {
    with(deploy("a"), |spec| spec.expected_version = version.parse().ok())
}

/// Builds a deployment to two resources with these expected versions.
fn seen_of_steps(first: &str, second: &str) -> CreateOperation {
    let step = |resource: &str, version: &str| {
        let back = json!({"action": "restore", "command": {"to": 1}});
        json!({"resource": resource, "action": "set", "command": {"to": 2}, "expected_version": version, "compensation": back})
    };
    let steps = [step("release/a", first), step("release/b", second)];
    operation_spec(&json!({"resource": "release/prod-eu", "action": "move", "steps": steps}))
}

impl Stage {
    /// Submits a receipt for a write from version 41 to 42, with `said` overriding its fields.
    pub(super) fn tell(&mut self, said: &Value) {
        let target = self.world.token("default", "target", "releases");
        self.tell_as(target, said);
    }

    fn tell_as(&mut self, target: Actor, said: &Value) {
        let mut receipt = json!({"stage": "completed", "resource": "release/prod-eu", "precondition": "\"41\"", "resulting_etag": "\"42\""});
        receipt.as_object_mut().unwrap().extend(said.as_object().unwrap().clone());
        let receipt = RequestKind::Receipt(Box::new(serde_json::from_value(receipt).unwrap()));
        self.world.ask(target, None, receipt).reply.unwrap();
        self.world.state.check_invariants().unwrap();
    }

    /// Returns the reason why an operation cannot start.
    fn in_the_way(&mut self, id: OperationId) -> ApprovalRefusal {
        let OperationRefusal::Approval(why) = operation_refusal(self.start(Actor::Run(self.run), id)) else {
            panic!()
        };
        why
    }
}

fn of(operation: &api::Operation, resource: &str, version: &str) -> Box<ReviewedVersion> {
    Box::new(ReviewedVersion {
        operation: operation.id,
        resource: resource.parse().unwrap(),
        version: version.parse().ok(),
    })
}

#[test]
fn direct_write_invalidates_approvals_for_the_replaced_version() {
    let mut stage = stage();
    let run = Actor::Run(stage.run);
    let [pending, approved, newer, blind] =
        [("k1", seen("41")), ("k2", seen("\"41\"")), ("k3", seen("42")), ("k4", deploy("a"))]
            .map(|(key, request)| stage.claim(run, key, request).unwrap());
    stage.approve(stage.approver, &approved).unwrap();
    stage.tell(&json!({}));
    for overtaken in [&pending, &approved] {
        assert!(matches!(stage.in_the_way(overtaken.id), ApprovalRefusal::Overtaken(_)));
        assert_eq!(stage.operation(overtaken.id).state, OperationState::AwaitingApproval);
    }
    assert_eq!(
        stage.in_the_way(pending.id),
        ApprovalRefusal::Overtaken(of(&pending, "release/prod-eu", "41"))
    );
    for other in [newer, blind] {
        assert_eq!(stage.approve(stage.approver, &other).unwrap().state, ApprovalState::Approved);
    }
}

#[test]
fn receipt_invalidates_nothing_unless_it_replaced_the_expected_version() {
    let mut stage = stage();
    let claimed = stage.claim(Actor::Run(stage.run), "k", seen("41")).unwrap();
    let elsewhere = stage.world.token("elsewhere", "target", "releases");
    stage.tell_as(elsewhere, &json!({}));
    for said in [
        json!({"resource": "release/us"}),
        json!({"precondition": "\"40\"", "resulting_etag": "\"41\""}),
        json!({"precondition": null}),
        json!({"resulting_etag": null}),
        json!({"resulting_etag": "41"}),
        json!({"stage": "rejected", "error": "stale_version"}),
        json!({"stage": "replayed"}),
        json!({"error": "lost"}),
        json!({"operation": claimed.id}),
    ] {
        stage.tell(&said);
        assert_eq!(stage.in_the_way(claimed.id), ApprovalRefusal::Pending, "{said}");
    }
}

fn stage_with_changes() -> Stage {
    let mut stage = stage();
    stage.world.apply(Request::RaiseLevel(level::HANDOFF)).reply.unwrap();
    stage
}

const EPOCH: &str = "81a2c6f0e4d87be01c53";
const WRITER: &str = "writer=0123456789abcdef0123456789abcdef";

/// Returns whether an approval with these read positions outlasts an edit from version 41 to 42 in transaction 0x20.
fn outlasts_edit(positions: &str, change: &Value, receipt: &Value) -> bool {
    let mut stage = stage_with_changes();
    let header = positions.replace('@', &format!("{EPOCH}.00000000000"));
    let request = with(deploy("a"), |spec| spec.read_positions = header.parse().ok());
    let claimed = stage.claim(Actor::Run(stage.run), "k", request).unwrap();

    let merged = |mut base: Value, other: &Value| {
        base.as_object_mut().unwrap().extend(other.as_object().unwrap().clone());
        base
    };
    let edit =
        json!({"resource": "release/prod-eu", "kind": "edited", "replaced_version": "41", "version": "42"});
    let bulk = json!({"resource": "release/bulk", "changes": [merged(edit, change)], "transaction": format!("{EPOCH}.20")});
    stage.tell(&merged(bulk, receipt));
    stage.in_the_way(claimed.id) == ApprovalRefusal::Pending
}

#[test]
fn listed_change_supersedes_an_approval_unless_its_read_has_shown_it() {
    for (positions, is_kept) in [
        ("@10,release/prod-eu=@10,release/prod-eu;41=@10", false),
        ("@10,release/prod-eu=@10,release/prod-eu;39=@10", false),
        // The receipt is late. The version counts, even if the position has missed the change.
        ("@10,release/prod-eu=@10,release/prod-eu;42=@10", true),
        ("@20,release/other;99=@20", false),
        ("@21", true),
        ("@10,release/prod-eu=@21", true),
        // Transaction 0x20 was in progress, and then another one.
        ("@22-3", false),
        ("@22-2", true),
        ("91a2c6f0e4d87be01c53.0000000000010", true),
        ("@zz", true),
    ] {
        assert_eq!(outlasts_edit(positions, &json!({}), &json!({})), is_kept, "{positions}");
    }
}

#[test]
fn approval_outlasts_the_changes_that_its_write_disregards() {
    let (read, none) = (format!("@10,release/prod-eu;41=@10,{WRITER}"), json!({}));
    let (disregarding, sale) = (format!("{read},disregards=independent"), json!({"is_independent": true}));

    assert!(outlasts_edit(&disregarding, &sale, &none));
    assert!(!outlasts_edit(&disregarding, &none, &none));
    assert!(!outlasts_edit(&read, &sale, &none));

    assert!(outlasts_edit(&read, &none, &json!({"writer": WRITER.strip_prefix("writer=")})));
    assert!(!outlasts_edit(&read, &none, &json!({"writer": "another"})));
    assert!(outlasts_edit(&read, &json!({"resource": "release/other"}), &none));
}

#[test]
fn listed_change_supersedes_the_approval_of_exactly_the_version_that_it_replaced() {
    let mut stage = stage_with_changes();
    let [old, new] = ["41", "42"].map(|it| stage.claim(Actor::Run(stage.run), it, seen(it)).unwrap());
    let deletion = json!({"resource": "release/prod-eu", "kind": "deleted", "replaced_version": "41"});
    stage.tell(&json!({"resource": "release/bulk", "changes": [deletion]}));

    assert!(matches!(stage.in_the_way(old.id), ApprovalRefusal::Overtaken(_)));
    assert_eq!(stage.in_the_way(new.id), ApprovalRefusal::Pending);
}

#[test]
fn receipt_loses_its_changes_below_their_level() {
    let receipt = json!({"stage": "completed", "resource": "a/b", "changes": [{"resource": "a/c", "kind": "created"}],
        "change_count": 70, "change_scopes": ["a/**"], "conflicts": [{"resource": "a/b"}], "writer": "w", "transaction": "t"});
    let level_at =
        |level| RequestKind::receipt_at(level, serde_json::from_value(receipt.clone()).unwrap()).level();
    assert!(level_at(16) <= 16);
    assert_eq!(level_at(17), 17);
}

#[test]
fn step_whose_resource_changed_requires_a_new_approval() {
    let mut stage = stage();
    let run = Actor::Run(stage.run);
    let first = stage.claim(run, "k", seen_of_steps("41", "7")).unwrap();
    stage.approve(stage.approver, &first).unwrap();
    // The caller has read one resource again.
    let again = stage.claim(run, "k", seen_of_steps("41", "8")).unwrap();
    assert_eq!((again.id, again.state), (first.id, OperationState::AwaitingApproval));
    assert_eq!(again.steps[1].expected_version, "8".parse().ok(), "what is approved is for this version");
    let refused = operation_refusal(stage.approve(stage.approver, &first));
    let reported = ApprovalRefusal::Superseded(Some(of(&first, "release/b", "7")));
    assert_eq!(refused, OperationRefusal::Approval(reported));
    stage.approve(stage.approver, &again).unwrap();
    // A target reports a write to the other resource.
    stage.tell(&json!({"resource": "release/a"}));
    assert_eq!(stage.in_the_way(first.id), ApprovalRefusal::Overtaken(of(&first, "release/a", "41")));
    let third = stage.claim(run, "k", seen_of_steps("42", "8")).unwrap();
    stage.approve(stage.approver, &third).unwrap();
    // Another operation changes a step's resource.
    let other = with(deploy("b"), |spec| spec.resource = "release/b".parse().unwrap());
    let other = stage.claim(run, "k2", other).unwrap();
    stage.approve(stage.approver, &other).unwrap();
    stage.start(run, other.id).unwrap();
    stage.complete(run, other.id, Ending::Succeeded).unwrap();
    assert_eq!(stage.in_the_way(first.id), ApprovalRefusal::Overtaken(of(&first, "release/b", "8")));
}

#[test]
fn superseded_operation_blocks_others_only_for_the_approval_timeout() {
    let mut stage = Stage::new();
    let run = Actor::Run(stage.run);
    let alone = json!({"scope": "release/**", "approval": "per_operation", "one_at_a_time": true, "approve_within_ms": 60_000});
    stage.put(0, &json!({"rules": [alone]})).unwrap();
    let given_up = stage.claim(run, "k1", seen("41")).unwrap();
    stage.world.tick(50_000);
    stage.tell(&json!({}));
    stage.world.tick(59_999);
    let refused = operation_refusal(stage.claim(run, "k2", seen("42")));
    assert!(matches!(refused, OperationRefusal::InProgress { operation, .. } if operation == given_up.id));
    stage.world.tick(1);
    assert_eq!(stage.operation(given_up.id).state, OperationState::Canceled);
    // Requesting approval again restarts the timeout.
    let waiting = stage.claim(run, "k2", seen("42")).unwrap();
    stage.tell(&json!({"precondition": "42", "resulting_etag": "43"}));
    stage.world.tick(30_000);
    stage.claim(run, "k2", seen("43")).unwrap();
    stage.world.tick(59_999);
    assert_eq!(stage.operation(waiting.id).state, OperationState::AwaitingApproval);
}

#[test]
fn completion_keeps_approvals_for_the_version_it_produced() {
    let mut stage = stage();
    let run = Actor::Run(stage.run);
    let [slow, before] =
        [("k1", "41"), ("k2", "40")].map(|(key, version)| stage.claim(run, key, seen(version)).unwrap());
    stage.approve(stage.approver, &slow).unwrap();
    stage.start(run, slow.id).unwrap();
    stage.world.wall_ms += 1;
    // The operation has written version 42 but has not reported it yet.
    let [after, same] =
        [("k3", "42"), ("k4", "41")].map(|(key, version)| stage.claim(run, key, seen(version)).unwrap());
    stage.complete(run, slow.id, Ending::Succeeded).unwrap();
    for overtaken in [before, same] {
        assert!(matches!(stage.in_the_way(overtaken.id), ApprovalRefusal::Overtaken(_)));
    }
    assert_eq!(stage.in_the_way(after.id), ApprovalRefusal::Pending);
}

#[test]
fn a_saga_is_listed_until_it_ends() {
    let mut stage = Stage::new();
    let run = Actor::Run(stage.run);
    stage.claim(run, "plain", deploy("a")).unwrap();
    let saga = stage.claim(run, "saga", seen_of_steps("1", "2")).unwrap();
    let stranger = stage.world.token("other", "orchestrator", "planner");
    let foreign = stage.claim(stranger, "saga", seen_of_steps("1", "2")).unwrap();
    let listed = [(saga.tenant, saga.id), (foreign.tenant, foreign.id)];
    assert_eq!(stage.world.state.open_sagas(), listed);

    stage.start(run, saga.id).unwrap();
    assert_eq!(stage.world.state.open_sagas(), listed);
    stage.complete(run, saga.id, Ending::Succeeded).unwrap();
    assert_eq!(stage.world.state.open_sagas(), listed[1..]);
}
