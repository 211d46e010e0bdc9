//! Recognizes credentials by their names. All guards share the lists in `sdk/vectors/credentials.json`.
use serde_json::Value;

// Unlike these, a name such as `next_page_token` or `idempotency_key` is not that of a secret.
const NAMES: &[&str] = &["token"];
const ENDINGS: &[&str] = &[
    "accesstoken",
    "apikey",
    "apitoken",
    "authtoken",
    "bearertoken",
    "passphrase",
    "passwd",
    "password",
    "privatekey",
    "refreshtoken",
    "secret",
    "secretaccesskey",
    "secretkey",
    "sessionkey",
    "sessiontoken",
];

/// Returns whether a JSON body has a credential at any depth.
pub(super) fn has_credential(body: &[u8]) -> bool {
    serde_json::from_slice(body).is_ok_and(|value| contains_credential(&value))
}

fn contains_credential(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(contains_credential),
        Value::Object(members) => {
            members.iter().any(|(name, value)| is_credential(name, value) || contains_credential(value))
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => false,
    }
}

fn is_credential(name: &str, value: &Value) -> bool {
    // A member such as `"has_password": true` reveals nothing.
    if value.is_null() || value.is_boolean() || value == "" {
        return false;
    }
    let folded = name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "").to_ascii_lowercase();
    NAMES.contains(&folded.as_str()) || ENDINGS.iter().any(|ending| folded.ends_with(ending))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::WriteResponse;
    use serde_json::{from_value, json};

    #[test]
    fn confidential_responses_agree_with_the_other_guards() {
        let file = std::fs::read("../../sdk/vectors/credentials.json").unwrap();
        let file: Value = serde_json::from_slice(&file).unwrap();
        assert_eq!(json!([NAMES, ENDINGS]), json!([file["names"], file["endings"]]));
        for case in file["cases"].as_array().unwrap() {
            let response = WriteResponse::new(from_value(case["status"].clone()).unwrap())
                .with_header("cache-control", case["cache_control"].as_str().unwrap_or("private"))
                .with_body("application/json", case["body"].as_str().unwrap());
            assert_eq!(case["stored"], !response.is_confidential(), "{case}");
        }
    }
}
