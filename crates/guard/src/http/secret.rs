//! Fields of a command that approvers must not see.
use serde::{Serialize, Serializer, ser::Error};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

/// Serializes a field so that approvers get only an HMAC of it, as they do for a field with a name such as `password`.
/// A retry or an approval is still bound to it. `None` stays `null`.
///
/// The field becomes its SHA-256 whenever the type is serialized, so do not also store or return it through `Serialize`.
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
/// assert_eq!(command["key"]["secret"]["sha256"], "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
/// ```
///
/// # Errors
/// Fails if the value has no JSON form.
pub fn secret_digest<T: Serialize + ?Sized, S: Serializer>(
    value: &T,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let value = serde_json::to_value(value).map_err(S::Error::custom)?;
    if value.is_null() {
        return serializer.serialize_none();
    }
    // The guard conceals a member with this name.
    json!({"secret": digest_of_value(&value)}).serialize(serializer)
}

pub(super) fn digest_of_value(value: &Value) -> Value {
    if let Value::String(text) = value {
        return digest_of(text.as_bytes());
    }
    let mut sorted = value.clone();
    // With serde_json's `preserve_order`, a `HashMap` would have another digest in each request.
    sorted.sort_all_objects();
    digest_of(sorted.to_string().as_bytes())
}

pub(super) fn digest_of(bytes: &[u8]) -> Value {
    json!({"sha256": hex::encode(Sha256::digest(bytes))})
}
