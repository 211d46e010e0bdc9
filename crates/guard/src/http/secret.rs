//! Fields of a command that approvers must not see.
use serde::{Serialize, Serializer, ser::Error};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

/// Serializes a field as its SHA-256 digest, so that a secret does not reach approvers, and a retry or an approval is
/// still bound to it. `None` stays `null`.
///
/// This applies whenever the type is serialized, so do not also store or return it through `Serialize`. Someone who
/// sees the digest can test guesses against it.
///
/// ```
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Webhook {
///     url: String,
///     #[serde(serialize_with = "ringfence_guard::http::secret_digest")]
///     key: String,
/// }
///
/// let command = serde_json::json!(Webhook { url: "https://hooks.test".into(), key: "abc".into() });
/// assert_eq!(command["key"]["sha256"], "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
/// ```
///
/// # Errors
/// Fails if the value has no JSON form.
pub fn secret_digest<T: Serialize + ?Sized, S: Serializer>(
    value: &T,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let text = match serde_json::to_value(value).map_err(S::Error::custom)? {
        Value::Null => return serializer.serialize_none(),
        Value::String(text) => text,
        other @ (Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_)) => {
            let mut sorted = other;
            // With serde_json's `preserve_order`, a `HashMap` would have another digest in each request.
            sorted.sort_all_objects();
            sorted.to_string()
        }
    };
    digest_of(text.as_bytes()).serialize(serializer)
}

pub(super) fn digest_of(bytes: &[u8]) -> Value {
    json!({"sha256": hex::encode(Sha256::digest(bytes))})
}
