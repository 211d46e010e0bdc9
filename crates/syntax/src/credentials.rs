//! The credentials that a client or an upstream puts into a write, and that its reviewers must not get.
use crate::headers::{STANDARD, is_listed};
use ringfence_protocol::{
    api::Json,
    credentials::{contains_credential, is_credential, is_credential_header, is_credential_name},
    gateway::{MARKER, OperationKind, UNCONFIRMED},
};
use serde_json::{Map, Value};

/// Stands for a value that an approver may not see.
pub const HIDDEN: &str = "(hidden)";
/// The flag of a stored response in which the gateway has found a credential.
pub const HAS_CREDENTIAL: &str = "has_credential";

/// Replaces the values of the query parameters that are named as credentials.
#[must_use]
pub fn without_credentials(target: &str) -> String {
    let Some((path, query)) = target.split_once('?') else { return target.to_owned() };
    let shown = query.split('&').map(|pair| {
        match pair.split_once('=').zip(form_urlencoded::parse(pair.as_bytes()).next()) {
            Some(((spelled, _), (name, _))) if is_credential_name(&name) => format!("{spelled}={HIDDEN}"),
            Some(_) | None => pair.to_owned(),
        }
    });
    format!("{path}?{}", Vec::from_iter(shown).join("&"))
}

/// Whether a forwarded header can hold a credential. Those of HTTP and S3 use words such as `key` for other things.
#[must_use]
pub fn is_secret_header(name: &str) -> bool {
    let is_known =
        is_listed(STANDARD, name) || (name.starts_with("x-amz-") && !name.ends_with("-customer-key"));
    if is_known { is_credential_name(name) } else { is_credential_header(name) }
}

/// Returns a command without its credentials, or `None` if it has none.
///
/// The result no longer yields the operation's fingerprint, so compute that first.
#[must_use]
pub fn hide_credentials(command: &Json) -> Option<Json> {
    match OperationKind::of(Some(command)) {
        OperationKind::Direct => {
            let mut value = command.value();
            hide_members(&mut value, false).then(|| Json::from(&value))
        }
        OperationKind::Gateway => hide_in_request(command),
        OperationKind::Exec => None,
    }
}

/// Hides the values in or below a credential, and returns whether it found any. The members stay, because a rule's `show`
/// needs them.
fn hide_members(value: &mut Value, is_secret: bool) -> bool {
    let mut is_changed = false;
    match value {
        Value::Array(items) => {
            for item in items {
                is_changed |= hide_members(item, is_secret);
            }
        }
        // A guard has already concealed this value.
        Value::Object(members) if is_hmac(members) => {}
        Value::Object(members) => {
            for (name, member) in members {
                let is_secret = is_secret || is_credential(name, member);
                is_changed |= hide_members(member, is_secret);
            }
        }
        Value::Number(_) | Value::String(_) if is_secret => (*value, is_changed) = (HIDDEN.into(), true),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
    is_changed
}

fn is_hmac(members: &Map<String, Value>) -> bool {
    members.len() == 1 && members.get("hmac").and_then(Value::as_str).is_some_and(|hex| hex.len() == 64)
}

/// Hides the credentials in the query and headers of a gateway's command.
fn hide_in_request(command: &Json) -> Option<Json> {
    let mut command = command.value();
    let original = command[MARKER].clone();
    let marker = command[MARKER].as_object_mut()?;

    if let Some(Value::String(request)) = marker.get_mut("request") {
        *request = without_credentials(request);
    }
    for (name, value) in marker.get_mut("headers").and_then(Value::as_object_mut).into_iter().flatten() {
        if is_secret_header(name) {
            *value = HIDDEN.into();
        }
    }
    (command[MARKER] != original).then(|| Json::from(&command))
}

/// Whether the response that a gateway has stored for a retry has a credential.
#[must_use]
pub fn has_credential(stored: &Json) -> bool {
    let stored = stored.value();
    let response = stored.get(UNCONFIRMED).unwrap_or(&stored);

    // A response that 0.1.9 has stored has no flag.
    let body = || serde_json::from_str(response["text"].as_str()?).ok();
    response[HAS_CREDENTIAL] == true || body().is_some_and(|body| contains_credential(&body))
}
