//! Strict parsing of JSON bodies (RFC 8259 and RFC 7493).
//!
//! Invalid syntax, duplicate keys, unknown fields, wrong types and malformed scopes each have their own error
//! code. By default, serde_json keeps the last duplicate key and derived deserializers accept an array for an
//! object. This parser rejects both. A misspelled `ttl_sm` therefore never falls back to a default, and two
//! parsers never see different commands in one body.
mod node;
mod rejection;

use crate::{ErrorCode, Problem};
use node::Node;
use rejection::Rejection;
use serde::de::DeserializeOwned;

/// Reads one JSON object as `T`.
///
/// # Errors
/// A [`Problem`] with `malformed_json`, `duplicate_field`, `unknown_field`, `invalid_field` or
/// `invalid_resource`; all but the first name the field by its path.
pub fn from_slice<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Problem> {
    let node = parse(bytes)?;
    if !matches!(node, Node::Object(_)) {
        return Err(Problem::new(ErrorCode::MalformedJson, "the body must be a JSON object"));
    }
    T::deserialize(node).map_err(Rejection::into_problem)
}

/// Parses any JSON value with the checks of [`from_slice`].
///
/// # Errors
/// A [`Problem`] for invalid syntax, a duplicate member or excessive nesting.
pub fn value_from_slice(bytes: &[u8]) -> Result<serde_json::Value, Problem> {
    serde::Deserialize::deserialize(parse(bytes)?).map_err(Rejection::into_problem)
}

fn parse(bytes: &[u8]) -> Result<Node<'_>, Problem> {
    if bytes.starts_with("\u{feff}".as_bytes()) {
        return Err(Problem::new(
            ErrorCode::MalformedJson,
            "the JSON starts with a byte-order mark (BOM); send UTF-8 without it",
        ));
    }
    let mut reader = serde_json::Deserializer::from_slice(bytes);
    let parsed = node::read(&mut reader);
    parsed.and_then(|node| reader.end().map(|()| node).map_err(node::ParseError::Syntax)).map_err(|unread| {
        match unread {
            node::ParseError::Duplicate(path) => {
                let mut problem = Problem::new(
                    ErrorCode::DuplicateField,
                    alloc::format!("`{path}` occurs twice; remove the duplicate"),
                );
                problem.field = Some(path);
                problem
            }
            node::ParseError::TooDeep => {
                let detail = alloc::format!(
                    "the JSON is nested more than {} levels deep; flatten it",
                    node::MAX_DEPTH
                );
                Problem::new(ErrorCode::MalformedJson, detail)
            }
            node::ParseError::Syntax(error) => Problem::new(
                ErrorCode::MalformedJson,
                alloc::format!(
                    "not valid JSON at line {}, column {}: {}",
                    error.line(),
                    error.column(),
                    alloc::format!("{error}").split(" at line").next().unwrap_or_default()
                ),
            ),
        }
    })
}

/// Returns whether the bytes are one valid JSON value without duplicate keys.
#[must_use]
pub fn is_strict_json(bytes: &[u8]) -> bool {
    parse(bytes).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{AcquireLease, CreateRun, RenewLease};
    use alloc::string::{String, ToString};

    fn refusal<T: DeserializeOwned + core::fmt::Debug>(body: &str) -> (ErrorCode, Option<String>) {
        let problem = from_slice::<T>(body.as_bytes()).unwrap_err();
        (problem.error, problem.field)
    }

    #[test]
    fn a_member_cannot_stand_in_for_its_object() {
        let body = br#"{"$serde_json::private::RawValue": "{\"amount\": 1}", "amount": 999}"#;
        assert_eq!(value_from_slice(body).unwrap_err().error, ErrorCode::MalformedJson);
    }

    #[test]
    fn excessive_nesting_is_rejected() {
        let nested = |levels: usize| alloc::format!("{}{}", "[".repeat(levels), "]".repeat(levels));
        assert!(is_strict_json(nested(64).as_bytes()));
        assert!(!is_strict_json(nested(65).as_bytes()));
        assert!(!is_strict_json(nested(100_000).as_bytes()));
    }

    #[test]
    fn each_parse_error_has_its_own_code_and_names_the_field() {
        let ok = r#""write_set":[{"scope":"a/b","mode":"exclusive"}]"#;
        let cases = [
            ("{".to_string(), ErrorCode::MalformedJson, None),
            ("[]".to_string(), ErrorCode::MalformedJson, None),
            ("{} {}".to_string(), ErrorCode::MalformedJson, None),
            (alloc::format!("{{{ok},\"ttl_sm\":5}}"), ErrorCode::UnknownField, Some("ttl_sm")),
            (alloc::format!("{{{ok},\"ttl_ms\":5,\"ttl_ms\":6}}"), ErrorCode::DuplicateField, Some("ttl_ms")),
            (
                alloc::format!("{{{ok},\"ttl_ms\":5,\"\\u0074tl_ms\":6}}"),
                ErrorCode::DuplicateField,
                Some("ttl_ms"),
            ),
            (alloc::format!("{{{ok},\"ttl_ms\":\"5\"}}"), ErrorCode::InvalidField, Some("ttl_ms")),
            (alloc::format!("{{{ok},\"ttl_ms\":5.5}}"), ErrorCode::InvalidField, Some("ttl_ms")),
            (alloc::format!("{{{ok},\"ttl_ms\":-5}}"), ErrorCode::InvalidField, Some("ttl_ms")),
            (alloc::format!("{{{ok},\"purpose\":\"a\\nb\"}}"), ErrorCode::InvalidField, Some("purpose")),
            ("{}".to_string(), ErrorCode::InvalidField, Some("write_set")),
            (
                r#"{"write_set":[{"scope":"a/b","mode":"exclusive"},{"scope":"a//b","mode":"shared"}]}"#
                    .to_string(),
                ErrorCode::InvalidResource,
                Some("write_set[1].scope"),
            ),
            (
                r#"{"write_set":[["a/b","exclusive"]]}"#.to_string(),
                ErrorCode::InvalidField,
                Some("write_set[0]"),
            ),
            (
                r#"{"write_set":[{"scope":"a/b","mode":"exclusiv"}]}"#.to_string(),
                ErrorCode::InvalidField,
                Some("write_set[0].mode"),
            ),
            (
                r#"{"write_set":[{"scope":"a/b","mode":"shared","x":1}]}"#.to_string(),
                ErrorCode::UnknownField,
                Some("write_set[0].x"),
            ),
        ];
        for (body, code, field) in cases {
            assert_eq!(refusal::<AcquireLease>(&body), (code, field.map(String::from)), "{body}");
        }
    }

    #[test]
    fn only_a_variant_with_data_is_an_object() {
        use crate::gateway::ObjectState;
        assert_eq!(from_slice(br#"{"version":1}"#).ok(), Some(ObjectState::Version(1)));
        for body in [r#"{"missing":null}"#, r#"{"missing":1}"#, r#"{"version":1,"as_of":1}"#] {
            assert_eq!(refusal::<ObjectState>(body).0, ErrorCode::InvalidField, "{body}");
        }
    }

    #[test]
    fn duplicate_keys_are_rejected_at_any_depth() {
        assert_eq!(
            refusal::<CreateRun>(r#"{"name":"n","labels":{"a":"1","a":"2"}}"#),
            (ErrorCode::DuplicateField, Some("labels.a".to_string()))
        );
    }

    #[test]
    fn omitted_or_null_field_takes_its_default() {
        assert_eq!(from_slice::<RenewLease>(b" {\"progress\": null} ").unwrap(), RenewLease::new(None));
        assert_eq!(from_slice::<RenewLease>(b"{}").unwrap(), RenewLease::new(None));
    }

    #[test]
    fn deeply_nested_body_is_rejected_without_stack_overflow() {
        let deep = alloc::format!("{{\"a\":{}", "[".repeat(100_000));
        assert_eq!(refusal::<RenewLease>(&deep).0, ErrorCode::MalformedJson);
    }
}
