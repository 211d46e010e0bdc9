//! The layouts against the frozen types of 0.1.0, whose encodings are derived.
use crate::{
    Action, ApprovalId, Fence, Fingerprint, LeaseId, Name, OperationId, OperationState, Principal, Reason,
    ResourceId, RunId, Scope, Tenant, Timestamp,
    api::{
        self, Actions, ApprovalRule, BusinessKeyRule, CancelReason, ClaimOutcome, Executor, Json, LeaseRule,
        LeaseState, OperationResult, Previous, RequiredBound, Step, StepKeys, WriteSetEntry,
    },
    format::record::Record,
    gateway::GatewayStatus,
    name::{BusinessKey, Version},
    problem::EndReason,
};
use alloc::{collections::BTreeMap, string::String, vec::Vec};
use core::fmt::Debug;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

const ULID: &str = "01ARZ3NDEKTSV4RRFFQ69G5FAV";

// The types as 0.1.0 declared them. Never edit them.

#[derive(Serialize, Deserialize)]
struct Lease {
    id: LeaseId,
    run: RunId,
    state: LeaseState,
    reason: Option<EndReason>,
    fence: Option<Fence>,
    end_fence: Option<Fence>,
    write_set: Vec<WriteSetEntry>,
    ttl_ms: u64,
    waited_ms: u64,
    expires_in_ms: u64,
    expires_at: Timestamp,
    granted_at: Option<Timestamp>,
    queue_position: Option<u64>,
    purpose: Option<Reason>,
    grant: Option<String>,
    previous: Vec<Previous>,
}

#[derive(Serialize, Deserialize)]
struct Policies {
    rules: Vec<PolicyRule>,
    registered: Option<Vec<Scope>>,
    retention_days: BTreeMap<Name, u16>,
}

#[derive(Serialize, Deserialize)]
struct PolicyRule {
    scope: Scope,
    #[serde(default)]
    actions: Actions,
    #[serde(default)]
    approval: Option<ApprovalRule>,
    #[serde(default)]
    approve_within_ms: Option<u64>,
    #[serde(default)]
    lease: LeaseRule,
    #[serde(default)]
    one_at_a_time: bool,
    #[serde(default)]
    require: Vec<RequiredBound>,
    #[serde(default)]
    max_ttl_ms: Option<u64>,
    #[serde(default)]
    min_segments: Option<u32>,
    #[serde(default)]
    immutable: Vec<String>,
    #[serde(default)]
    exact: Vec<String>,
    #[serde(default)]
    business_key: BusinessKeyRule,
    #[serde(default)]
    reversible: Option<bool>,
    #[serde(default)]
    show: Vec<String>,
    #[serde(default)]
    retention: Option<Name>,
}

#[derive(Serialize, Deserialize)]
struct CreateOperation {
    resource: ResourceId,
    action: Action,
    #[serde(default)]
    command: Option<Json>,
    #[serde(default)]
    expected_version: Option<Version>,
    #[serde(default)]
    business_key: Option<BusinessKey>,
    #[serde(default)]
    lease: Option<LeaseId>,
    #[serde(default)]
    steps: Vec<Step>,
    #[serde(default)]
    undoes: Option<OperationId>,
}

#[derive(Serialize, Deserialize)]
struct Operation {
    id: OperationId,
    outcome: Option<ClaimOutcome>,
    state: OperationState,
    fingerprint: Fingerprint,
    approval: Option<ApprovalId>,
    key: String,
    tenant: Tenant,
    resource: ResourceId,
    action: Action,
    command: Option<Json>,
    expected_version: Option<Version>,
    business_key: Option<BusinessKey>,
    steps: Vec<Step>,
    step_keys: Vec<StepKeys>,
    undoes: Option<OperationId>,
    created_by: Principal,
    run: Option<RunId>,
    lease: Option<LeaseId>,
    executor: Option<Executor>,
    result: Option<OperationResult>,
    detail: Option<Reason>,
    evidence: Option<Json>,
    resolved_by: Option<Principal>,
    created_at: Timestamp,
    started_at: Option<Timestamp>,
    ended_at: Option<Timestamp>,
}

fn parse<T: DeserializeOwned>(value: &Value) -> T {
    serde_json::from_value(value.clone()).unwrap()
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).unwrap()
}

#[track_caller]
fn assert_same_bytes<Released, Current>(value: &Value)
where
    Released: Serialize + DeserializeOwned,
    Current: Serialize + DeserializeOwned + PartialEq + Debug + Record,
{
    let (bytes, current) = (encode(&parse::<Released>(value)), parse::<Current>(value));
    assert_eq!((encode(&current), current.level()), (bytes.clone(), 0));
    assert_eq!(postcard::from_bytes(&bytes), Ok(current));
}

fn id(prefix: &str) -> Value {
    alloc::format!("{prefix}_{ULID}").into()
}

fn operation(state: &str, detail: &str) -> Value {
    json!({
        "id": id("op"), "outcome": "reused", "state": state, "fingerprint": alloc::format!("sha256:{}", "ab".repeat(32)),
        "approval": id("apr"), "key": "k", "tenant": "t", "resource": "a/b", "action": "deploy", "command": {"n": 1},
        "expected_version": "7", "business_key": "order-1", "steps": [], "step_keys": [], "undoes": null,
        "created_by": "admin:a", "run": id("run"), "lease": null, "executor": null, "result": {"status": 200},
        "detail": detail, "evidence": "seen", "resolved_by": "admin:b", "created_at": "2024-01-01T00:00:00.000Z",
        "started_at": null, "ended_at": "2024-01-02T00:00:00.000Z",
    })
}

#[test]
fn leases_operations_and_policies_have_the_bytes_of_0_1_0() {
    assert_same_bytes::<Lease, api::Lease>(&json!({
        "id": id("lse"), "run": id("run"), "state": "ended", "reason": "expired", "fence": 3, "end_fence": 4,
        "write_set": [{"scope": "a/b", "mode": "shared"}], "ttl_ms": 5, "waited_ms": 6, "expires_in_ms": 7,
        "expires_at": "2024-01-01T00:00:00.000Z", "granted_at": "2024-01-02T00:00:00.000Z", "queue_position": 8,
        "purpose": "p", "grant": "g", "previous": [],
    }));
    assert_same_bytes::<Operation, api::Operation>(&operation("unknown", "lost"));
    assert_same_bytes::<CreateOperation, api::CreateOperation>(&json!({
        "resource": "a/b", "action": "x", "command": 1, "expected_version": "2", "business_key": "3", "undoes": id("op"),
    }));
    let rule = json!({
        "scope": "a/**", "actions": ["x"], "approval": "per_run", "approve_within_ms": 1, "lease": "forbidden",
        "require": ["stall_ms"], "max_ttl_ms": 2, "min_segments": 3, "immutable": ["/a"], "exact": ["/b"],
        "reversible": true, "show": ["/c"], "retention": "short",
    });
    assert_same_bytes::<Policies, api::Policies>(
        &json!({"rules": [rule], "registered": ["a/**"], "retention_days": {"short": 4}}),
    );
}

#[test]
fn a_released_sentence_is_read_as_a_reason_and_stored_unchanged() {
    for (sentence, reason) in [
        ("it was canceled", CancelReason::Requested),
        ("its approval ran out", CancelReason::ApprovalExpired),
        ("its approval was denied: its approval ran out", CancelReason::ApprovalDenied),
        ("what was seen has changed, and nobody asked anew", CancelReason::ApprovalSuperseded),
        ("the run ended", CancelReason::RunEnded),
        ("the request was not resent within a day", CancelReason::NotResent),
        ("a newer request took its business key", CancelReason::Replaced),
    ] {
        let stored = operation("canceled", sentence);
        assert_same_bytes::<Operation, api::Operation>(&stored);
        let read: api::Operation = parse(&stored);
        assert_eq!(read.cancel_reason, Some(reason));
        assert!(read.detail.as_ref().unwrap().as_str().starts_with(reason.description()), "{read:?}");
        let status = GatewayStatus { operation: Some(read), ..GatewayStatus::default() };
        assert_eq!(parse::<GatewayStatus>(&json!(status)), status);
    }
}

#[test]
fn a_clients_detail_is_never_read_as_a_reason() {
    let read: api::Operation = parse(&operation("unknown", "its approval ran out"));
    assert_eq!((read.cancel_reason, read.detail.unwrap().as_str()), (None, "its approval ran out"));
}

#[test]
fn a_new_reason_is_a_tagged_field_and_a_future_one_still_decodes() {
    let mut value = operation("canceled", "any text");
    value["cancel_reason"] = "preempted".into();
    let preempted: api::Operation = parse(&value);
    assert_eq!(preempted.level(), 9);
    assert_eq!(postcard::from_bytes(&encode(&preempted)), Ok(preempted));
    value["cancel_reason"] = "not_invented_yet".into();
    assert_eq!(parse::<api::Operation>(&value).cancel_reason, Some(CancelReason::Other));
}
