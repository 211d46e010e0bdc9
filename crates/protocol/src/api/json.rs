//! An opaque JSON value.
use alloc::{
    string::{String, ToString},
    vec::Vec,
};
use arcstr::ArcStr;
use core::fmt;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

/// Any JSON value, stored as text with sorted object keys.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Json(ArcStr);

impl Json {
    /// Returns the JSON text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the parsed value.
    #[must_use]
    pub fn value(&self) -> Value {
        serde_json::from_str(&self.0).expect("the text was serialized from a JSON value")
    }
}

impl From<&Value> for Json {
    fn from(value: &Value) -> Self {
        let mut text = String::new();
        write(value, &mut text);
        Self(text.into())
    }
}

/// Writes JSON with sorted keys. `serde_json` keeps insertion order if any crate in the build enables
/// `preserve_order`.
fn write(value: &Value, text: &mut String) {
    match value {
        Value::Object(members) => write_members(members.iter().collect(), text),
        Value::Array(items) => {
            text.push('[');
            for (at, item) in items.iter().enumerate() {
                text.push_str(if at == 0 { "" } else { "," });
                write(item, text);
            }
            text.push(']');
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
            text.push_str(&value.to_string());
        }
    }
}

fn write_members(mut members: Vec<(&String, &Value)>, text: &mut String) {
    members.sort_unstable_by_key(|(name, _)| *name);
    text.push('{');
    for (at, (name, value)) in members.into_iter().enumerate() {
        text.push_str(if at == 0 { "" } else { "," });
        text.push_str(&Value::from(name.as_str()).to_string());
        text.push(':');
        write(value, text);
    }
    text.push('}');
}

impl fmt::Debug for Json {
    // Commands can contain secrets and must not be logged.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Json({} bytes)", self.0.len())
    }
}

impl Serialize for Json {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            self.value().serialize(serializer)
        } else {
            serializer.serialize_str(&self.0)
        }
    }
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            Value::deserialize(deserializer).map(|value| Self::from(&value))
        } else {
            // No validation is needed: `serialize` wrote this to a checksummed log or snapshot.
            String::deserialize(deserializer).map(|text| Self(text.into()))
        }
    }
}

#[cfg(feature = "openapi")]
impl utoipa::PartialSchema for Json {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
        use utoipa::openapi::schema::{ObjectBuilder, SchemaType};
        ObjectBuilder::new().schema_type(SchemaType::AnyValue).description(Some("Any JSON value.")).into()
    }
}

#[cfg(feature = "openapi")]
impl utoipa::ToSchema for Json {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_round_trips_through_text_and_binary() {
        let value = serde_json::json!({"b": [1, 2.5, null], "a": {"é": "\u{1}"}});
        let json = Json::from(&value);
        assert_eq!(serde_json::to_value(&json).unwrap(), value);
        assert_eq!(serde_json::from_value::<Json>(value).unwrap(), json);
        assert_eq!(postcard::from_bytes::<Json>(&postcard::to_vec(&json).unwrap()).unwrap(), json);
    }

    #[test]
    fn object_keys_are_sorted() {
        let value = serde_json::json!({"b": [1, {"d": null, "c": "\"\n"}], "a": 2.5});
        assert_eq!(Json::from(&value).as_str(), r#"{"a":2.5,"b":[1,{"c":"\"\n","d":null}]}"#);
        let (b, a) = ("b".to_owned(), "a\"".to_owned());
        let mut text = String::new();
        write_members([(&b, &value["a"]), (&a, &Value::Null)].into(), &mut text);
        assert_eq!(text, r#"{"a\"":null,"b":2.5}"#);
    }

    #[test]
    fn debug_output_omits_the_command() {
        let json = Json::from(&serde_json::json!({"password": "hunter2"}));
        assert!(!alloc::format!("{json:?}").contains("hunter2"));
    }
}
