//! The vectors in `sdk/vectors`, which the Python and TypeScript tests also read.
use crate::conformance::fresh_key;
use ringfence_guard::{
    Attempt, Command, Guard, GuardError, Keys, MemoryStore, Verifier, WriteResponse,
    clock::ManualClock,
    protocol::{Problem, ResourceId, json, jws::Jwks},
};
use serde_json::{Value, json};
use std::sync::Arc;

fn for_each_case(name: &str, check: impl Fn(&Value, &Value)) {
    let path = format!("../../sdk/vectors/{name}.json");
    let file: Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
    let cases = file["cases"].as_array().unwrap();
    assert!(cases.len() > 10);
    cases.iter().for_each(|case| check(&file, case));
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn command(case: &Value, body: &Value) -> Result<Command, Problem> {
    Command::new(text(&case["resource"]), text(&case["action"]), body)
}

#[test]
fn fingerprints_agree() {
    for_each_case("fingerprints", |_, case| {
        // The strict parser accepts only an object.
        let body = format!(r#"{{"command": {}}}"#, text(&case["command_json"]));
        match json::from_slice::<Value>(body.as_bytes()).and_then(|body| command(case, &body["command"])) {
            Ok(command) => assert_eq!(
                json!(command.fingerprint(&text(&case["tenant"]).parse().unwrap())),
                case["fingerprint"],
                "{case}"
            ),
            Err(problem) => assert_eq!(problem.error.as_str(), case["error"], "{case}"),
        }
    });
}

#[test]
fn escaped_names_agree() {
    for_each_case("names", |_, case| {
        assert_eq!(json!(ResourceId::from_name(text(&case["name"])).ok()), case["id"], "{case}");
    });
}

#[test]
fn grant_verdicts_agree() {
    for_each_case("grants", |file, case| {
        let jwks: Jwks = serde_json::from_value(file["jwks"].clone()).unwrap();
        let keys = Arc::new(Keys::pinned(jwks.cluster.unwrap(), &jwks).unwrap());
        let clock = Arc::new(ManualClock::at_unix_s(0));
        clock.advance_ms(case["now_unix_ms"].as_u64().unwrap());
        let guard = Guard::new(Verifier::new(keys, text(&file["tenant"]).parse().unwrap())).with_clock(clock);
        let mut store = MemoryStore::new(());
        for seen in case["seen"].as_array().into_iter().flatten() {
            guard.observe(store.begin(), &guard.authenticate_cached(text(seen)).unwrap()).unwrap();
        }
        let written =
            guard.authenticate_cached(text(&case["grant"])).map_err(GuardError::from).and_then(|grant| {
                guard.write(
                    store.begin(),
                    &Attempt::new(grant, fresh_key(), command(case, &Value::Null)?),
                    |_| Ok(WriteResponse::new(200)),
                )
            });
        assert_eq!(
            written.map_or_else(|error| error.code().as_str(), |_| "permitted"),
            case["verdict"],
            "{}",
            case["name"]
        );
    });
}
