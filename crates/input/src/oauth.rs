//! The responses of OAuth 2.0 token endpoints, which often differ from RFC 6749 in their types.
use serde_json::{Map, Value};

/// Returns a token response in the standard form, and any other body unchanged.
///
/// `expires_in` may be text or a fraction, `scope` may be a list, and `token_type` may be missing.
#[must_use]
pub fn standard_token_response(body: &[u8]) -> Vec<u8> {
    let fields = serde_json::from_slice::<Map<String, Value>>(body).ok();
    let Some(mut fields) = fields.filter(|fields| fields.contains_key("access_token")) else {
        return body.to_vec();
    };
    if let Some(lifetime) = fields.get_mut("expires_in") {
        let text = lifetime.as_str().map_or_else(|| lifetime.to_string(), str::to_owned);
        *lifetime = text.trim().split('.').next().and_then(|seconds| seconds.parse::<u64>().ok()).into();
    }
    if let Some(Value::Array(scopes)) = fields.get("scope") {
        fields["scope"] = Vec::from_iter(scopes.iter().filter_map(Value::as_str)).join(" ").into();
    }
    fields.entry("token_type").or_insert_with(|| "Bearer".into());
    Value::Object(fields).to_string().into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn common_variations_become_standard() {
        for lifetime in [json!(3599), json!("3599"), json!(3599.5)] {
            let sent = json!({"access_token": "t", "expires_in": lifetime, "scope": ["a", "b"]}).to_string();
            let read: Value = serde_json::from_slice(&standard_token_response(sent.as_bytes())).unwrap();
            assert_eq!(
                read,
                json!({"access_token": "t", "expires_in": 3599, "scope": "a b", "token_type": "Bearer"})
            );
        }
    }

    #[test]
    fn other_responses_are_unchanged() {
        for body in [&br#"{"error":  "invalid_grant"}"#[..], b"a.b.c"] {
            assert_eq!(standard_token_response(body), body);
        }
    }
}
