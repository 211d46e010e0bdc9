//! The further actions of an operation, and the further scopes that its approval covers.
use super::*;
use ringfence_core::{PolicyEvaluator, Request, level};
use ringfence_protocol::api::ApprovalRule;

fn request(extent: &Value) -> CreateOperation {
    let mut body = json!({"resource": "order/1", "action": "refund", "command": {"cents": 200}});
    body.as_object_mut().unwrap().extend(extent.as_object().unwrap().clone());
    serde_json::from_value(body).unwrap()
}

fn policies() -> Value {
    json!({"rules": [
        {"scope": "order/**", "actions": ["large_refund"], "approval": "per_operation", "show": ["/cents"]},
        {"scope": "order/**", "actions": ["waive"], "deny": true},
        {"scope": "account/fees", "approval": "none"},
        {"scope": "account/**", "actions": ["refund"], "approval": "per_run", "approve_within_ms": 5000},
        {"scope": "ledger/closed", "deny": true},
    ]})
}

#[test]
fn the_strictest_rule_of_the_actions_and_the_covered_scopes_applies() {
    let policies = serde_json::from_value(policies()).unwrap();
    let evaluate = |extent: Value| PolicyEvaluator(&policies).operation(&request(&extent));
    for (extent, approval) in [
        (json!({}), ApprovalRule::None),
        (json!({"further_actions": ["note"]}), ApprovalRule::None),
        (json!({"further_actions": ["note", "large_refund"]}), ApprovalRule::PerOperation),
        (json!({"covers": ["account/2"]}), ApprovalRule::PerOperation),
        (json!({"covers": ["account/**"]}), ApprovalRule::PerOperation),
        (json!({"covers": ["account/fees"]}), ApprovalRule::None),
        // The guard enforces this denial if the write changes that row.
        (json!({"covers": ["ledger/**"]}), ApprovalRule::None),
    ] {
        assert_eq!(evaluate(extent.clone()).unwrap().approval, approval, "{extent}");
    }

    let both =
        evaluate(json!({"further_actions": ["large_refund"], "covers": ["account/2", "ledger/**"]})).unwrap();
    assert_eq!(both.effect, "refund order/1, as large_refund (cents: 200); also covers account/2, ledger/**");
    assert_eq!(both.approve_within_ms, 5000);

    assert!(matches!(evaluate(json!({"further_actions": ["waive"]})), Err(Refusal::Forbidden(_))));
    for action in ["Create", "*", "Large_Refund"] {
        assert!(
            matches!(evaluate(json!({"further_actions": [action]})), Err(Refusal::InvalidField { .. })),
            "{action}"
        );
    }
}

fn claim(stage: &mut Stage, extent: &Value) -> Result<api::Operation, Refusal> {
    let id = stage.world.id();
    let (id, approval) = (OperationId::from_bits(id), ApprovalId::from_bits(id));
    let spec = Box::new(request(extent));
    let claim = OperationRequest::Claim { id, approval, fingerprint: fingerprint(0), spec };
    stage.ask(stage.planner, Some("refund"), claim).map(operation)
}

#[test]
fn a_retry_replaces_a_summary_and_its_approval_only_if_it_needs_more() {
    let extent = |title: &str, updated: u64, covers: &[&str]| {
        let tables = json!([{"table": "account", "inserted": 0, "updated": updated, "deleted": 0}]);
        json!({"covers": covers, "summary": {"title": title, "tables": tables, "seal": title}})
    };
    let mut stage = Stage::new();
    stage.world.apply(Request::RaiseLevel(level::CONTINUATION));
    stage.put(0, &policies()).unwrap();
    assert!(claim(&mut stage, &extent("early", 2, &["account/2"])).is_err());

    stage.world.apply(Request::RaiseLevel(level::POSITIONS));
    let mut latest = claim(&mut stage, &extent("first", 2, &["account/2", "account/3"])).unwrap();
    stage.world.state = ringfence_core::State::from_bytes(&stage.world.state.to_bytes()).unwrap();
    for (retry, title) in [
        (extent("same", 2, &["account/2", "account/3"]), "first"),
        (extent("fewer", 1, &["account/2"]), "first"),
        (json!({"covers": ["account/2"]}), "first"),
        (extent("more rows", 3, &["account/2"]), "more rows"),
        (extent("other scope", 1, &["account/4"]), "other scope"),
    ] {
        let found = claim(&mut stage, &retry).unwrap();
        assert_eq!((found.id, found.summary.as_ref().unwrap().content().title.as_str()), (latest.id, title));
        assert_eq!(found.approval == latest.approval, found.summary == latest.summary, "{retry}");
        latest = found;
    }
    assert_eq!(latest.covers, ["account/4".parse().unwrap()]);
}

#[test]
fn a_key_is_bound_to_its_extent_also_after_a_snapshot() {
    let mut stage = Stage::new();
    stage.world.apply(Request::RaiseLevel(level::CONTINUATION));
    stage.put(0, &policies()).unwrap();

    let first = claim(&mut stage, &json!({"covers": ["account/2"]})).unwrap();
    stage.world.state = ringfence_core::State::from_bytes(&stage.world.state.to_bytes()).unwrap();
    assert_eq!(claim(&mut stage, &json!({"covers": ["account/2"]})).unwrap().id, first.id);
    for other in
        [json!({"covers": ["account/**"]}), json!({"covers": ["account/2"], "further_actions": ["note"]})]
    {
        assert!(matches!(
            operation_refusal(claim(&mut stage, &other)),
            OperationRefusal::OtherMeaning { .. }
        ));
    }
}

#[test]
fn a_seal_applies_the_rules_of_the_actions_that_a_guard_has_found() {
    let rules = json!({"rules": [
        {"scope": "product/**", "actions": ["create"], "approval": "per_run"},
        {"scope": "price/**", "actions": ["Edit"], "approval": "per_operation"},
    ]});
    for (level, covers, field, is_held) in [
        (level::HANDOFF, "product/**", "creates", true),
        (level::HANDOFF, "price/1", "edits", true),
        (level::HANDOFF, "product/1", "edits", false),
        (level::QUEUE, "product/**", "creates", false),
    ] {
        let mut stage = Stage::new();
        stage.world.apply(Request::RaiseLevel(level));
        stage.put(0, &rules).unwrap();

        let summary = json!({"title": "", "tables": [], "seal": format!(";;;{field}=1;resources=r;mac")});
        let claimed = claim(&mut stage, &json!({"covers": [covers], "summary": summary})).unwrap();
        assert_eq!(claimed.approval.is_some(), is_held, "{field} {covers} at level {level}");
    }
}
