//! Recognizes credentials by their names. The whole product shares the lists in `sdk/vectors/credentials.json`.
use serde_json::Value;

/// The endings of the names of credentials.
pub const ENDINGS: &[&str] = &[
    "accesskey",
    "apikey",
    "apikeyhash",
    "passphrase",
    "passwd",
    "passwdhash",
    "password",
    "password1",
    "password2",
    "passwordagain",
    "passwordconfirm",
    "passwordconfirmation",
    "passworddigest",
    "passwordhash",
    "passwordrepeat",
    "passwordsalt",
    "privatekey",
    "pwdhash",
    "pwhash",
    "secret",
    "secrethash",
    "secretkey",
    "sessionkey",
    "token",
    "tokendigest",
    "tokenhash",
];
/// The exceptions to those: tokens that indicate a position in a list or identify a request, and give no access.
pub const PUBLIC_ENDINGS: &[&str] = &[
    "backwardtoken",
    "clientrequesttoken",
    "continuationtoken",
    "continuetoken",
    "cursortoken",
    "deltatoken",
    "fencingtoken",
    "forwardtoken",
    "idempotencytoken",
    "nexttoken",
    "pagetoken",
    "paginationtoken",
    "pagingtoken",
    "previoustoken",
    "prevtoken",
    "resumetoken",
    "skiptoken",
    "startingtoken",
    "starttoken",
    "synctoken",
];
/// A header is also a credential if one of its words ends in one of these, as in `X-Token`.
pub const HEADER_WORDS: &[&str] =
    &["auth", "authorization", "cookie", "key", "password", "secret", "signature", "token"];

/// Returns whether a name is that of a credential, such as `password`, `apiKey` or `github_token`.
#[must_use]
pub fn is_credential_name(name: &str) -> bool {
    let folded = name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "").to_ascii_lowercase();
    let has_ending = |endings: &[&str]| endings.iter().any(|ending| folded.ends_with(ending));
    has_ending(ENDINGS) && !has_ending(PUBLIC_ENDINGS)
}

/// Returns whether a header's name is that of a credential.
#[must_use]
pub fn is_credential_header(name: &str) -> bool {
    let is_listed = |word: &str| HEADER_WORDS.iter().any(|listed| word.ends_with(listed));
    is_credential_name(name) || name.to_ascii_lowercase().split(['-', '_']).any(is_listed)
}

/// Returns whether a JSON member is a credential. One such as `"has_password": true` reveals nothing.
#[must_use]
pub fn is_credential(name: &str, value: &Value) -> bool {
    !(value.is_null() || value.is_boolean() || value == "") && is_credential_name(name)
}

/// Returns whether a JSON value has a credential at any depth.
#[must_use]
pub fn contains_credential(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(contains_credential),
        Value::Object(members) => {
            members.iter().any(|(name, value)| is_credential(name, value) || contains_credential(value))
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => false,
    }
}
