//! Policy constraints on the values in a command.
use crate::{
    fields::invalid,
    outcome::{Refusal, operation::OperationRefusal},
};
use alloc::{
    format,
    string::{String, ToString},
    vec::Vec,
};
use ringfence_protocol::{
    api::{Json, PolicyRule},
    refusal::Violation,
};
use serde_json::Value;

/// Maximum number of characters per value in the effect summary. The approver also sees the full command.
const MAX_SHOWN_CHARS: usize = 120;
/// The largest integer that all JSON parsers represent exactly.
const MAX_SAFE_INTEGER: u64 = (1 << 53) - 1;

/// A value shown to an approver.
pub(crate) struct ShownValue {
    pub(crate) name: String,
    pub(crate) value: String,
}

/// Checks a command against a rule and returns the values to show to an approver. `field` is the command's
/// path in the request.
pub(crate) fn check(
    rule: &PolicyRule,
    command: Option<&Json>,
    field: &str,
) -> Result<Vec<ShownValue>, Refusal> {
    if rule.immutable.is_empty() && rule.exact.is_empty() && rule.show.is_empty() {
        return Ok(Vec::new());
    }
    let command = command.map_or(Value::Null, Json::value);
    let at = |pointer: &str| {
        let value = command.pointer(pointer).filter(|value| !value.is_null());
        let path = || format!("{field}{}", pointer.replace('/', "."));
        value.ok_or_else(|| invalid(&path(), Violation::MissingField)).map(|value| (value, path()))
    };
    for pointer in &rule.immutable {
        let (value, field) = at(pointer)?;
        if !value.as_str().is_some_and(is_immutable) {
            return Err(OperationRefusal::MutableReference { field }.into());
        }
    }
    for pointer in &rule.exact {
        let (value, field) = at(pointer)?;
        if !is_exact(value) {
            return Err(OperationRefusal::InexactNumber { field }.into());
        }
    }
    let shown = rule.show.iter().map(|pointer| {
        let text = at(pointer)?.0.to_string();
        let value = if text.chars().count() > MAX_SHOWN_CHARS {
            text.chars().take(MAX_SHOWN_CHARS).chain(['…']).collect()
        } else {
            text
        };
        Ok(ShownValue { name: pointer.trim_start_matches('/').to_string(), value })
    });
    shown.collect()
}

/// Returns whether a reference is a digest, a full commit ID or an exact version, optionally prefixed with
/// `name@`.
fn is_immutable(text: &str) -> bool {
    let reference = text.rsplit_once('@').map_or(text, |(_, reference)| reference);
    is_digest(reference) || is_commit(reference) || is_version(reference)
}

fn is_hex(text: &str) -> bool {
    text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Matches an OCI-style digest such as `sha256:…`.
fn is_digest(text: &str) -> bool {
    let length = |algorithm: &str| match algorithm {
        "sha256" | "blake3" => Some(64),
        "sha384" => Some(96),
        "sha512" => Some(128),
        _ => None,
    };
    text.split_once(':').is_some_and(|(algorithm, hex)| length(algorithm) == Some(hex.len()) && is_hex(hex))
}

/// Matches a full SHA-1 or SHA-256 commit ID. Abbreviated IDs can become ambiguous.
fn is_commit(text: &str) -> bool {
    matches!(text.len(), 40 | 64) && is_hex(text)
}

/// Matches an exact version such as `1.4.2` or `v1.4.2-rc.1+build.7` (semver.org §2, §9, §10), but not
/// floating tags such as `1.4` or `v1`.
fn is_version(text: &str) -> bool {
    let text = text.strip_prefix('v').unwrap_or(text);
    let (core, rest) = text.find(['-', '+']).map_or((text, ""), |at| text.split_at(at));
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let is_rest = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'+');
    core.split('.').count() == 3
        && core.split('.').all(is_number)
        && rest.len() != 1
        && rest.bytes().all(is_rest)
}

/// Matches a decimal string or an integer that all JSON parsers represent exactly.
fn is_exact(value: &Value) -> bool {
    match value {
        Value::Number(number) => {
            let integer = number.as_i64().map(i64::unsigned_abs).or_else(|| number.as_u64());
            integer.is_some_and(|integer| integer <= MAX_SAFE_INTEGER)
        }
        Value::String(text) => {
            let digits = text.strip_prefix('-').unwrap_or(text);
            let (whole, fraction) = digits.split_once('.').unwrap_or((digits, "0"));
            [whole, fraction]
                .iter()
                .all(|part| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit()))
        }
        Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_digests_full_commits_and_exact_versions_are_immutable() {
        let digest = format!("sha256:{}", "0a".repeat(32));
        let commit = "a1b2c3d4e5".repeat(4);
        for good in [
            &digest,
            &commit,
            "1.4.2",
            "v1.4.2-rc.1+build.7",
            "app@1.4.2",
            &format!("eu.example/app@{digest}"),
        ] {
            assert!(is_immutable(good), "{good}");
        }
        let bad = [
            "main",
            "latest",
            "",
            "v1",
            "1.4",
            "1.4.x",
            "1.4.2-",
            "a1b2c3",
            "sha256:0a",
            "app:1.4.2",
            "app@main",
        ];
        for bad in bad.into_iter().chain([digest.to_uppercase().as_str()]) {
            assert!(!is_immutable(bad), "{bad}");
        }
    }

    #[test]
    fn an_amount_is_an_integer_or_a_decimal_string() {
        for good in [
            json!(1010),
            json!(-1),
            json!("10.10"),
            json!("-0.5"),
            json!("7"),
            json!(9_007_199_254_740_991_u64),
        ] {
            assert!(is_exact(&good), "{good}");
        }
        let bad = [
            json!(10.1),
            json!(10.0),
            json!("1e3"),
            json!("1."),
            json!(".5"),
            json!(""),
            json!("1,0"),
            json!([1]),
        ];
        for bad in bad.into_iter().chain([json!(9_007_199_254_740_992_u64), json!(true)]) {
            assert!(!is_exact(&bad), "{bad}");
        }
    }
}
