//! Policy enforcement for leases and operations.
use super::{Stage, deploy, operation_refusal, operation_spec, with};
use crate::world::entry;
use ringfence_core::{
    Actor, BreakGlassRequest, Now, OperationRefusal, OperationRequest, Refusal, RequestKind, Terms,
};
use ringfence_protocol::{
    LeaseId, Mode, OperationState, RunId, Timestamp,
    api::{Actions, Ending, WriteSetEntry},
};
use serde_json::{Value, json};

fn under(rules: &Value) -> Stage {
    let mut stage = Stage::new();
    stage.put(0, &json!({"rules": rules})).unwrap();
    stage
}

fn lease(stage: &mut Stage, entries: &[WriteSetEntry], terms: Terms) -> Result<(), Refusal> {
    let id = LeaseId::from_bits(stage.world.id());
    let run = stage.world.create_run(stage.planner, 100_000);
    let write_set = entries.to_vec();
    let operation = RequestKind::Acquire {
        id,
        run: None,
        write_set,
        terms,
        attributes: Default::default(),
        break_glass: None,
    };
    stage.world.ask(Actor::Run(run), None, operation).reply.map(|_| ())
}

#[test]
fn policy_update_checks_the_version_and_is_idempotent() {
    let mut stage = Stage::new();
    let (first, second) = (json!({"rules": []}), json!({"rules": [], "registered": []}));
    assert_eq!(
        operation_refusal(stage.put(1, &first)),
        OperationRefusal::StalePolicies { expected: 1, current: 0 }
    );
    assert!(!stage.put(0, &first).unwrap().replayed);
    assert!(stage.put(0, &first).unwrap().replayed);
    assert_eq!(
        operation_refusal(stage.put(0, &second)),
        OperationRefusal::StalePolicies { expected: 0, current: 1 }
    );
    stage.put(1, &second).unwrap();
    let subject = stage.world.state.subject(&stage.planner).unwrap();
    assert_eq!(stage.world.state.read_policies(&subject).unwrap().0, 2);
}

#[test]
fn the_first_rule_that_matches_wins() {
    let mut stage = under(&json!([
        {"scope": "svc/a", "max_ttl_ms": 5000},
        {"scope": "svc/**", "max_ttl_ms": 2000},
        {"scope": "svc/b", "max_ttl_ms": 9000},
    ]));
    for (scope, max) in [("svc/a", 5000), ("svc/b", 2000), ("svc/c/**", 2000), ("other/x", 3_600_000)] {
        let entries = [entry(scope, Mode::Exclusive)];
        if max < 3_600_000 {
            let refused = lease(&mut stage, &entries, Terms::ttl(max + 1));
            assert!(matches!(refused, Err(Refusal::InvalidField { .. })), "{scope}: {refused:?}");
        }
        let id = LeaseId::from_bits(stage.world.id());
        let run = stage.world.create_run(stage.planner, 4_000_000);
        let write_set = entries.to_vec();
        let terms = Terms::ttl(max);
        let operation = RequestKind::Acquire {
            id,
            run: None,
            write_set,
            terms,
            attributes: Default::default(),
            break_glass: None,
        };
        stage.world.ask(Actor::Run(run), None, operation).reply.unwrap();
        stage.world.release(Actor::Run(run), id).unwrap();
    }
}

#[test]
fn broad_scope_does_not_bypass_a_narrow_rule() {
    let mut stage = under(&json!([
        {"scope": "docs/eu/**", "actions": ["read"], "lease": "allowed"},
        {"scope": "docs/eu/laws", "lease": "forbidden"},
        {"scope": "docs/**", "min_segments": 2},
    ]));
    let broad = entry("docs/eu/**", Mode::Exclusive);
    let refused = operation_refusal(lease(&mut stage, std::slice::from_ref(&broad), Terms::ttl(1000)));
    assert!(matches!(refused, OperationRefusal::LeaseForbidden(_)), "{refused:?}");
    // Non-blocking leases and scopes outside the rule are still granted.
    lease(&mut stage, &[entry("docs/eu/**", Mode::Optimistic)], Terms::ttl(1000)).unwrap();
    let reads = Actions::new(vec!["read".parse().unwrap()]).unwrap();
    stage.world.tick(2000);
    lease(&mut stage, &[WriteSetEntry { actions: reads, ..broad }], Terms::ttl(1000)).unwrap();
}

#[test]
fn policy_enforces_required_lease_fields_and_registered_scopes() {
    let mut stage = Stage::new();
    let rule = json!({"scope": "svc/**", "require": ["stall_ms", "max_hold_ms"], "min_segments": 3});
    stage.put(0, &json!({"rules": [rule], "registered": ["svc/**", "release/**"]})).unwrap();
    let entries = [entry("svc/eu/orders", Mode::Exclusive)];
    let field = |result| match result {
        Err(Refusal::InvalidField { field, .. }) => field,
        other => panic!("{other:?}"),
    };
    let bare = Terms::ttl(1000);
    assert_eq!(field(lease(&mut stage, &entries, bare)), "stall_ms");
    let stalls = Terms { stall_ms: Some(1000), ..bare };
    assert_eq!(field(lease(&mut stage, &entries, stalls)), "max_hold_ms");
    let all = Terms { max_hold_ms: Some(1000), ..stalls };
    lease(&mut stage, &entries, all).unwrap();
    let broad = operation_refusal(lease(&mut stage, &[entry("svc/us", Mode::Exclusive)], all));
    assert!(matches!(broad, OperationRefusal::TooBroad { least: 3, .. }), "{broad:?}");
    let unknown = operation_refusal(lease(&mut stage, &[entry("srv/us", Mode::Exclusive)], all));
    assert!(matches!(unknown, OperationRefusal::ScopeUnknown(_)), "{unknown:?}");
    let claim = operation_spec(&json!({"resource": "srv/us", "action": "x", "command": 1}));
    let unknown = operation_refusal(stage.claim(stage.planner, "k", claim));
    assert!(matches!(unknown, OperationRefusal::ScopeUnknown(_)), "{unknown:?}");
}

#[test]
fn policy_enforces_exact_fields_immutable_fields_and_expected_version() {
    let mut stage = under(&json!([
        {"scope": "release/**", "immutable": ["/artifact"]},
        {"scope": "payments/**", "exact": ["/amount"], "show": ["/payee"], "business_key": "required"},
    ]));
    let mutable = operation_refusal(stage.claim(stage.planner, "k", deploy("main")));
    assert_eq!(mutable, OperationRefusal::MutableReference { field: "command.artifact".to_owned() });
    stage.claim(stage.planner, "k", deploy(&format!("sha256:{}", "a".repeat(64)))).unwrap();
    let pay = |command: Value, business_key: Option<&str>| {
        operation_spec(
            &json!({"resource": "payments/eu", "action": "pay", "command": command, "business_key": business_key}),
        )
    };
    let good = json!({"amount": 1010, "payee": "ACME"});
    let float = operation_refusal(stage.claim(
        stage.planner,
        "p",
        pay(json!({"amount": 10.1, "payee": "ACME"}), Some("i")),
    ));
    assert_eq!(float, OperationRefusal::InexactNumber { field: "command.amount".to_owned() });
    for (command, business_key, field) in
        [(json!({"amount": 1010}), Some("i"), "command.payee"), (good.clone(), None, "business_key")]
    {
        let refused = stage.claim(stage.planner, "p", pay(command, business_key));
        assert!(
            matches!(&refused, Err(Refusal::InvalidField { field: of, .. }) if of == field),
            "{refused:?}"
        );
    }
    stage.claim(stage.planner, "p", pay(good, Some("i"))).unwrap();
}

/// A deployment is accepted, its response is lost, and a newer commit follows.
#[test]
fn one_at_a_time_blocks_until_the_first_outcome_is_known() {
    let mut stage = under(&json!([{"scope": "release/**", "one_at_a_time": true}]));
    let run = Actor::Run(stage.run);
    let first = stage.claim(run, "dep-118", deploy("a")).unwrap().id;
    let expect_refused = |stage: &mut Stage, expected: OperationState| {
        let refused = operation_refusal(stage.claim(stage.other, "dep-119", deploy("b")));
        let OperationRefusal::InProgress { operation, state, .. } = refused else { panic!("{refused:?}") };
        assert_eq!((operation, state), (first, expected));
    };
    expect_refused(&mut stage, OperationState::Queued);
    stage.start(run, first).unwrap();
    expect_refused(&mut stage, OperationState::Running);
    stage.world.tick(super::HOUR);
    expect_refused(&mut stage, OperationState::Unknown);
    // A rollback is allowed while the outcome is unknown, and no other operation can intervene.
    let rollback = with(deploy("before"), |spec| spec.undoes = Some(first));
    let rollback = stage.claim(stage.other, "rollback", rollback).unwrap();
    stage.complete(run, first, Ending::Succeeded).unwrap();
    operation_refusal(stage.claim(stage.other, "dep-119", deploy("b")));
    stage.ask(stage.other, None, OperationRequest::Cancel { operation: rollback.id }).unwrap();
    stage
        .claim(
            stage.other,
            "elsewhere",
            operation_spec(&json!({"resource": "release/us", "action": "deploy", "command": 1})),
        )
        .unwrap();
    stage.claim(stage.other, "dep-119", deploy("b")).unwrap();
}

#[test]
fn pending_approval_without_a_lease_blocks_others_until_it_expires() {
    let mut stage =
        under(&json!([{"scope": "release/**", "one_at_a_time": true, "approval": "per_operation"}]));
    let run = Actor::Run(stage.run);
    let parked = stage.claim(run, "dep-118", deploy("a")).unwrap().id;
    stage.world.release(run, stage.lease).unwrap();
    stage.world.tick(599_999);
    let refused = operation_refusal(stage.claim(stage.other, "dep-119", deploy("b")));
    let OperationRefusal::InProgress { operation, state, .. } = refused else { panic!("{refused:?}") };
    assert_eq!((operation, state), (parked, OperationState::AwaitingApproval));
    stage.world.tick(1);
    stage.claim(stage.other, "dep-119", deploy("b")).unwrap();
}

#[test]
fn grant_lists_the_actions_that_require_approval() {
    let stage = under(&json!([
        {"scope": "release/eu/**", "actions": ["read"]},
        {"scope": "release/**", "actions": ["deploy", "read"], "approval": "per_operation"},
    ]));
    let now = Now { log_ms: stage.world.log_ms, wall: Timestamp::default() };
    let granted = stage.world.state.granted(stage.lease, now).unwrap();
    let policies = ringfence_core::PolicyEvaluator(stage.world.state.policies(&granted.tenant).unwrap());
    assert_eq!(granted.required_approvals, policies.required_approvals(&granted.lease.write_set));
    assert!(!granted.required_approvals.is_empty());

    let wanted = |scope: &str, mode, actions: Actions| {
        let wanted =
            policies.required_approvals(&[WriteSetEntry { scope: scope.parse().unwrap(), mode, actions }]);
        wanted.iter().flatten().map(ToString::to_string).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(wanted("release/us", Mode::Exclusive, Actions::ANY), "deploy read");
    assert_eq!(wanted("release/us", Mode::Shared, Actions::ANY), "");
    let read = || Actions::new(vec!["read".parse().unwrap()]).unwrap();
    assert_eq!(wanted("release/eu/a", Mode::Exclusive, read()), "");
    assert_eq!(wanted("release/**", Mode::Exclusive, read()), "read");
    assert_eq!(wanted("config/eu", Mode::Exclusive, Actions::ANY), "");
}

#[test]
fn required_approvals_reach_a_follower_in_the_released_encoding() {
    use ringfence_core::{GrantedLease, Reply};

    let stage = under(&json!([{"scope": "release/**", "actions": ["deploy"], "approval": "per_operation"}]));
    let now = Now { log_ms: stage.world.log_ms, wall: Timestamp::default() };
    let held = stage.world.state.granted(stage.lease, now).unwrap();
    let plain = GrantedLease { required_approvals: Vec::new(), ..held.clone() };
    let claims = (&held.lease, &held.tenant, &held.principal, held.authority);

    // The leading numbers are the variants.
    let cases = [
        (postcard::to_vec(&(2_u8, claims)).unwrap(), &plain),
        (postcard::to_vec(&(8_u8, 4_u8, claims, vec![vec!["deploy"]; 4])).unwrap(), &held),
    ];
    for (bytes, granted) in cases {
        let reply = Reply::Lease(Box::new(granted.clone()));
        assert_eq!(postcard::to_vec(&reply).unwrap(), bytes);
        assert_eq!(postcard::from_bytes::<Reply>(&bytes).unwrap(), reply);
    }
}

#[test]
fn invalid_policies_are_rejected() {
    let mut stage = Stage::new();
    for rule in [
        json!({"scope": "a/**", "max_ttl_ms": 1}),
        json!({"scope": "a/**", "min_segments": 0}),
        json!({"scope": "a/**", "approve_within_ms": 0}),
        json!({"scope": "a/**", "immutable": ["artifact"]}),
        json!({"scope": "a/**", "show": ["/a~2"]}),
    ] {
        let refused = stage.put(0, &json!({"rules": [rule]}));
        assert!(matches!(refused, Err(Refusal::InvalidField { .. })), "{refused:?}");
    }
}

#[test]
fn break_glass_bypasses_policies() {
    let mut stage = under(&json!([{"scope": "svc/**", "lease": "forbidden"}]));
    let (id, new_run) = (stage.world.id(), RunId::from_bits(stage.world.id()));
    let operation = RequestKind::Acquire {
        id: LeaseId::from_bits(id),
        run: None,
        write_set: vec![entry("svc/a", Mode::Exclusive)],
        terms: Terms::ttl(1000),
        attributes: Default::default(),
        break_glass: Some(BreakGlassRequest { reason: "fire".parse().unwrap(), new_run }),
    };
    stage.world.ask(stage.admin, None, operation).reply.unwrap();
}

#[test]
fn record_uses_the_longest_matching_retention_class() {
    let mut stage = Stage::new();
    let rules = json!([
        {"scope": "pay/eu/test", "retention": "short"},
        {"scope": "pay/**", "actions": ["pay"], "retention": "long"},
        {"scope": "tmp/a/b", "retention": "short"},
    ]);
    stage
        .put(0, &json!({"rules": rules, "retention_days": {"short": 1, "default": 30, "long": 900}}))
        .unwrap();
    let classes = stage.world.state.classes();
    let days = |tenant: &str, scopes: &[&str], action: Option<&str>| {
        let scopes: Vec<_> = scopes.iter().map(|scope| scope.parse().unwrap()).collect();
        let action = action.map(|action| action.parse().unwrap());
        classes.of(&tenant.parse().unwrap(), &scopes, action.as_ref()).map(|class| class.days)
    };
    for (scopes, action, wanted) in [
        (&["pay/eu/test"][..], Some("pay"), 1),
        (&["pay/eu/1"], Some("pay"), 900),
        (&["pay/eu/1"], Some("look"), 30),
        (&["pay/eu/**"], None, 900),
        (&["tmp/a/b", "pay/eu/1"], None, 900),
        (&["tmp/a/**"], None, 30),
        (&[], None, 30),
    ] {
        assert_eq!(days("default", scopes, action), Some(wanted), "{scopes:?} {action:?}");
        assert_eq!(days("another", scopes, action), None);
    }
}

#[test]
fn unknown_or_out_of_range_retention_class_is_rejected() {
    for (policies, wanted) in [
        (
            json!({"rules": [{"scope": "a/b", "retention": "lnog"}], "retention_days": {"long": 9}}),
            "rules[0].retention",
        ),
        (json!({"retention_days": {"none": 0}}), "retention_days.none"),
        (json!({"retention_days": {"ever": 3661}}), "retention_days.ever"),
    ] {
        let refused = Stage::new().put(0, &policies);
        assert!(
            matches!(&refused, Err(Refusal::InvalidField { field, .. }) if field == wanted),
            "{refused:?}"
        );
    }
}
