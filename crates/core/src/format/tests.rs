use super::*;
use crate::{
    Actor, ArchiveLookup, ClientRequest, Denial, OperationRequest, Request, RequestKind,
    operation::state::tables::PolicyRecord,
};
use alloc::{boxed::Box, sync::Arc, vec};
use core::fmt;
use ringfence_protocol::{
    ApprovalId, Name, Role, Tenant, TokenId,
    api::{Policies, TokenRole},
};
use serde::de::DeserializeOwned;

/// Checks that a value has the bytes of `released`, a tuple of the variant numbers and fields that 0.1.1 wrote.
#[track_caller]
fn assert_stored_as<T: Serialize + DeserializeOwned + PartialEq + fmt::Debug>(
    value: &T,
    released: &impl Serialize,
) {
    let bytes = postcard::to_vec(released).unwrap();
    assert_eq!(postcard::to_vec(value).unwrap(), bytes);
    assert_eq!(&postcard::from_bytes::<T>(&bytes).unwrap(), value);
}

/// Returns policies whose second rule has this `statement`.
fn policies(statement: Option<&str>, days: Option<u16>) -> Policies {
    let mut rules = serde_json::json!([{"scope": "a/**"}, {"scope": "b/**"}]);
    if let Some(statement) = statement {
        rules[1]["statement"] = statement.into();
    }
    serde_json::from_value(serde_json::json!({"rules": rules, "operation_retention_days": days})).unwrap()
}

#[test]
fn policies_use_the_oldest_variant_that_expresses_them() {
    let put = |policies| OperationRequest::PutPolicies { expected: 4, policies: Box::new(policies) };
    // The tests of the layouts in `ringfence-protocol` compare these bytes with those of 0.1.0.
    let released = policies(None, None);
    assert_stored_as(&put(released.clone()), &(6_u32, 4_u64, &released));
    assert_stored_as(&put(policies(Some("at_start"), None)), &(10_u32, 4_u64, &released, vec![1_usize]));
    assert_stored_as(
        &put(policies(Some("at_start"), Some(300))),
        &(11_u32, 4_u64, &released, vec![1_usize], 300_u16),
    );
    assert_stored_as(&put(policies(None, Some(1))), &(11_u32, 4_u64, &released, 0_u8, 1_u16));
}

#[test]
fn a_gateway_token_is_created_by_a_gateway_variant() {
    let (id, name, secret_hash) = (TokenId::from_bits(1), "a".parse::<Name>().unwrap(), [7; 32]);
    let create = |role| RequestKind::CreateToken { id, tenant: None, role, name: name.clone(), secret_hash };
    assert_stored_as(&create(TokenRole::Target), &(9_u32, id, 0_u8, Role::Target, &name, secret_hash));
    assert_stored_as(&create(TokenRole::Gateway), &(13_u32, 5_u32, id, 0_u8, &name, secret_hash));
}

#[test]
fn a_lookup_or_an_approval_selects_the_second_variant() {
    let (actor, id) = (Actor::Operator, TokenId::from_bits(1));
    let client = |lookup| {
        let operation = RequestKind::RevokeToken { id };
        Request::Client(ClientRequest { actor, key: None, operation, request_id: None, lookup })
    };
    let (fields, lookup) =
        ((actor, 0_u8, 10_u32, id, 0_u8), ArchiveLookup { through: 3, ..Default::default() });
    assert_stored_as(&client(None), &(2_u32, fields));
    assert_stored_as(&client(Some(Box::new(lookup.clone()))), &(14_u32, fields, lookup));

    let denied = |approval| {
        let (method, route, request_id) = ("a".into(), "b".into(), "c".into());
        Request::Denied(Box::new(Denial { actor, method, route, request_id, approval }))
    };
    let approval = ApprovalId::from_bits(2);
    assert_stored_as(&denied(None), &(11_u32, actor, "a", "b", "c"));
    assert_stored_as(&denied(Some(approval)), &(13_u32, actor, "a", "b", "c", approval));
}

#[test]
fn policy_options_are_stored_in_side_tables() {
    let tenant: Tenant = "t".parse().unwrap();
    let state_with = |policies| {
        let mut state = State::new();
        let record =
            PolicyRecord { version: 1, policies: Arc::new(policies), put_by: "admin:a".parse().unwrap() };
        state.operations.tables_mut().records.policies.insert(tenant.clone(), record);
        state
    };
    let plain = state_with(policies(None, None)).to_bytes();
    let extended = state_with(policies(Some("at_start"), Some(30)));
    let side_tables = [2, 2, 5, 1, 1, b't', 1, 1, 12, 4, 1, 1, b't', 30];
    assert_eq!(plain[0], 15);
    assert_eq!(extended.to_bytes(), [&[16], &plain[1..], &side_tables].concat());
    assert_eq!(State::from_bytes(&extended.to_bytes()), Ok(extended));
}

#[test]
fn an_unknown_table_or_a_dangling_side_table_is_rejected() {
    let with_table = |tag: u32, table: Vec<u8>| {
        State::from_bytes(&encode(EXTENDED_STATE_VERSION, &(State::new(), vec![(tag, table)])))
    };
    assert_eq!(with_table(1, vec![3]).map(|state| state.lessor.fence_skips()), Ok(3));
    assert_eq!(with_table(999, vec![1]), Err(DecodeError::UnknownField(999)));
    let tokens = postcard::to_vec(&vec![TokenId::from_bits(1)]).unwrap();
    assert!(matches!(with_table(5, tokens), Err(DecodeError::Malformed(_))));
}
