//! A target requires approval for exactly the writes for which the cluster creates one, and denies the same writes.
use proptest::{
    collection::vec,
    prelude::*,
    sample::{select, subsequence},
};
use ringfence_core::{PolicyEvaluator, RuleExtent, RulesOfGrant, Terms, grant_rules};
use ringfence_protocol::{
    ErrorCode,
    api::{ApprovalRule, CreateOperation, Policies, WriteSetEntry},
    claims::{GrantRule, GrantScope},
};
use serde_json::{Value, from_value, json};

const SCOPES: &[&str] = &["f/a/**", "f/a/b/**", "f/a/b", "f/a/b/c", "f/a/d/**", "f/e/**"];
const RESOURCES: &[&str] = &["f/a", "f/a/b", "f/a/b/c", "f/a/b/x", "f/a/d", "f/a/x", "f/e/x"];
const ACTIONS: &[&str] = &["write", "Write", "delete", "edit"];

fn actions() -> impl Strategy<Value = Vec<&'static str>> {
    prop_oneof![Just(vec!["*"]), subsequence(ACTIONS, 1..3)]
}

fn rule() -> impl Strategy<Value = Value> {
    (select(SCOPES), actions(), select(&[None, Some("none"), Some("per_run"), Some("per_operation")][..]))
        .prop_map(
            |(scope, actions, approval)| json!({"scope": scope, "actions": actions, "approval": approval}),
        )
}

fn denial() -> impl Strategy<Value = Value> {
    (prop_oneof![select(SCOPES), Just("f/*/x")], actions())
        .prop_map(|(scope, actions)| json!({"scope": scope, "actions": actions, "deny": true}))
}

/// A write that is no deletion can also insert rows outside the write set.
fn check_denials(policies: &Policies, entry: &WriteSetEntry) {
    let rules = grant_rules(policies, std::slice::from_ref(entry));
    for (resource, action) in RESOURCES.iter().flat_map(|it| ACTIONS.iter().map(move |action| (it, action))) {
        let write: CreateOperation =
            from_value(json!({"resource": resource, "action": action, "command": {}})).unwrap();
        let is_denied = match PolicyEvaluator(policies).operation(&write) {
            Ok(_) => false,
            // The action differs from a rule's only in case.
            Err(refusal) if refusal.code() == ErrorCode::InvalidField => continue,
            Err(_) => true,
        };
        if entry.actions.allows(&write.action) && (*action != "delete" || entry.scope.covers(&write.resource))
        {
            assert_eq!(
                GrantRule::deny(&rules, &write.resource, &write.action),
                is_denied,
                "{action} {resource}"
            );
        }
    }
}

fn check(policies: &Policies, write_set: &[WriteSetEntry]) {
    let Ok((_, lists)) = PolicyEvaluator(policies).lease(write_set, &Terms::ttl(10_000)) else { return };
    let rules = grant_rules(policies, write_set);
    for (entry, apr) in write_set.iter().zip(lists) {
        let scope = GrantScope { s: entry.scope.clone(), m: entry.mode, a: entry.actions.clone(), apr };
        for (resource, action) in
            RESOURCES.iter().flat_map(|resource| ACTIONS.iter().map(move |action| (resource, action)))
        {
            let write: CreateOperation =
                from_value(json!({"resource": resource, "action": action, "command": {}})).unwrap();
            let Ok(demand) = PolicyEvaluator(policies).operation(&write) else { continue };
            if scope.s.covers(&write.resource) && scope.a.allows(&write.action) {
                let at_target = scope.needs_approval(&write.action)
                    && (rules.is_empty()
                        || GrantRule::require_approval(&rules, &write.resource, &write.action));
                assert_eq!(at_target, demand.approval != ApprovalRule::None, "{action} {resource}");
            }
        }
    }
}

/// Whatever the lease allows, a grant decides every change inside it, and outside it every edit or says that it cannot.
fn check_rows(policies: &Policies, write_set: &[WriteSetEntry], extent: RuleExtent) {
    let claims = RulesOfGrant::judging_rows(policies, write_set, extent);
    assert!(extent != RuleExtent::Complete || claims.omitted_rules.is_empty());

    for (resource, action) in
        RESOURCES.iter().flat_map(|it| ["create", "edit", "delete"].map(|action| (it, action)))
    {
        let write: CreateOperation =
            from_value(json!({"resource": resource, "action": action, "command": {}})).unwrap();
        let is_leased = write_set.iter().any(|entry| entry.scope.covers(&write.resource));
        if !is_leased && (action == "delete" || !claims.omitted_rules.is_empty()) {
            continue;
        }

        let demand = PolicyEvaluator(policies).operation(&write);
        let expected = (!demand.as_ref().is_ok_and(|it| it.approval == ApprovalRule::None), demand.is_err());
        let found = (
            GrantRule::require_approval(&claims.rules, &write.resource, &write.action),
            GrantRule::deny(&claims.rules, &write.resource, &write.action),
        );
        assert_eq!(found, expected, "{action} {resource}");
        assert!(claims.judges_rows || !expected.0);
    }
}

#[test]
fn a_denial_in_another_case_keeps_its_exception_outside_the_write_set() {
    let rules = json!([{"scope": "f/a/b"}, {"scope": "f/a/**", "actions": ["Write"], "deny": true}]);
    let entry = json!({"scope": "f/a/b/c", "mode": "exclusive", "actions": ["write"]});
    check_denials(&from_value(json!({"rules": rules})).unwrap(), &from_value(entry).unwrap());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn cluster_and_target_agree(rules in vec(prop_oneof![3 => rule(), 1 => denial()], 0..6), entries in vec((select(SCOPES), actions()), 1..3)) {
        let entry = |(scope, actions)| from_value(json!({"scope": scope, "mode": "exclusive", "actions": actions})).unwrap();
        let write_set: Vec<_> = entries.into_iter().map(entry).collect();
        let policies = from_value(json!({"rules": rules})).unwrap();
        check(&policies, &write_set);
        check_denials(&policies, &write_set[0]);
        for extent in [RuleExtent::Complete, RuleExtent::Denials, RuleExtent::Leased] {
            check_rows(&policies, &write_set, extent);
        }
    }
}
