//! Fuzzing of untrusted text: scopes, headers, bodies and tokens.
//!
//! Every accepted input must round-trip through serialization.
#![expect(clippy::unwrap_used, reason = "what a test builds on ends it where it fails")]
use ringfence_testkit::mutation;

use mutation::{mutated, try_for_a_while};
use proptest::prelude::*;
use ringfence_protocol::{
    ResourceId, Scope,
    api::{AcquireLease, CreateRun, CreateToken, Heartbeat, Plan, RenewLeases, RevokeLease, Verify},
    idempotency::IdempotencyKey,
    json::{from_slice, is_strict_json},
    jws::{Jwks, KeySet, Signer25519},
};
use serde::{Serialize, de::DeserializeOwned};
use std::fmt::Debug;

fn texts(valid: &[&str]) -> Vec<Vec<u8>> {
    valid.iter().map(|text| text.as_bytes().to_vec()).collect()
}

#[test]
fn scope_has_one_canonical_form() {
    let valid = texts(&["release/prod-eu", "config/eu/**", "a/b.c_d~e:f@g+h/0", "svc/orders/**"]);
    try_for_a_while(&mutated(valid), |bytes| {
        let text = String::from_utf8_lossy(&bytes);
        let resource = text.parse::<ResourceId>();
        let Ok(scope) = text.parse::<Scope>() else {
            prop_assert!(resource.is_err());
            return Ok(false);
        };
        prop_assert_eq!(scope.to_string(), text.as_ref());
        prop_assert_eq!(resource.is_ok(), !scope.is_subtree());
        prop_assert!(scope.contains(&scope) && scope.overlaps(&scope));
        Ok(true)
    });
}

#[test]
fn idempotency_key_round_trips() {
    let valid =
        texts(&["\"roll-out-a1b2c3\"", "run-7f3c-add-backup", "\"a \\\"quoted\\\" \\\\ one\"", "A._:-9"]);
    try_for_a_while(&mutated(valid), |bytes| {
        let Ok(key) = IdempotencyKey::from_header(&bytes) else { return Ok(false) };
        let again = IdempotencyKey::from_header(key.to_header().as_bytes());
        prop_assert_eq!(again.map(|again| again.as_str().to_owned()), Ok(key.as_str().to_owned()));
        Ok(true)
    });
}

fn bodies<T: Serialize + DeserializeOwned + PartialEq + Debug>(valid: &[&str]) {
    for body in valid {
        from_slice::<T>(body.as_bytes()).unwrap();
    }
    try_for_a_while(&mutated(texts(valid)), |bytes| {
        let Ok(body) = from_slice::<T>(&bytes) else { return Ok(false) };
        prop_assert!(is_strict_json(&bytes));
        let again = serde_json::to_vec(&body).unwrap();
        prop_assert_eq!(from_slice::<T>(&again).unwrap(), body);
        Ok(true)
    });
}

#[test]
fn acquire_request_round_trips() {
    bodies::<AcquireLease>(&[
        r#"{"write_set": [{"scope": "release/prod-eu", "mode": "exclusive", "actions": ["deploy"]}], "ttl_ms": 60000}"#,
        r#"{"write_set": [{"scope": "config/eu/**", "mode": "shared"}, {"scope": "a/b", "mode": "optimistic"}],
            "ttl_ms": 1000, "wait_ms": 500, "purpose": "roll out \u00e9", "max_hold_ms": null}"#,
    ]);
}

#[test]
fn run_and_heartbeat_requests_round_trip() {
    bodies::<CreateRun>(&[
        r#"{"name": "rotate", "labels": {"task": "T-118"}, "allow": ["config/eu/**"], "lifetime_ms": 3600000}"#,
    ]);
    bodies::<Heartbeat>(&["{}", r#"{"progress": {"lse_01JD5ZJ5H6S9W3V4R0K2M8N7QX": 7}}"#]);
}

#[test]
fn renew_and_end_requests_round_trip() {
    bodies::<RenewLeases>(&[r#"{"leases": [{"lease": "lse_01JD5ZJ5H6S9W3V4R0K2M8N7QX", "progress": 3}]}"#]);
    bodies::<RevokeLease>(&[r#"{"fence": 17, "reason": "stuck"}"#]);
}

#[test]
fn token_and_plan_requests_round_trip() {
    bodies::<CreateToken>(&[r#"{"name": "planner", "role": "orchestrator", "tenant": "default"}"#]);
    bodies::<Plan>(&[
        r#"{"jobs": [{"name": "rotate", "write_set": [{"scope": "token/ci", "mode": "exclusive"}]},
            {"name": "publish", "write_set": [{"reads_default_of": "config/**"}]}], "against_live": false}"#,
    ]);
}

#[test]
fn only_correctly_signed_tokens_are_accepted() {
    let signer = Signer25519::from_seed(&[1; 32]);
    let keys = KeySet::new(&Jwks { keys: vec![signer.verifier()], cluster: None });
    let tokens = [r#"{"fence":7}"#, r#"{"fence":8,"sub":"run"}"#].map(|claims| {
        signer.sign("a+jwt", &serde_json::from_str::<serde_json::Value>(claims).unwrap()).unwrap()
    });
    try_for_a_while(&mutated(texts(&tokens.each_ref().map(String::as_str))), |bytes| {
        let text = String::from_utf8_lossy(&bytes);
        let is_taken = keys.verify::<serde_json::Value>("a+jwt", &text).is_ok();
        prop_assert_eq!(is_taken, tokens.iter().any(|token| *token == text));
        Ok(is_taken)
    });
}

#[test]
fn verify_request_round_trips() {
    bodies::<Verify>(&[r#"{"grant": "a.b.c", "resource": "release/prod-eu", "action": "deploy"}"#]);
}
