//! The input layer for tool arguments.
//!
//! Hosts and models often send a list as JSON text or a number as a string. Such values are converted to the type
//! in the tool's schema, and a rejected argument is named.
use ringfence_protocol::json;
use rmcp::schemars::{JsonSchema, Schema, SchemaGenerator, generate::SchemaSettings};
use serde::{
    Deserialize, Deserializer,
    de::{DeserializeOwned, Error},
};
use serde_json::Value;
use std::borrow::Cow;

/// Arguments of type `T`, read through the input layer.
#[derive(Debug)]
pub(super) struct Input<T>(pub(super) T);

impl<T: JsonSchema> JsonSchema for Input<T> {
    fn schema_name() -> Cow<'static, str> {
        T::schema_name()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        T::json_schema(generator)
    }
}

impl<'de, T: DeserializeOwned + JsonSchema> Deserialize<'de> for Input<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut value = Value::deserialize(deserializer)?;
        let mut generator =
            SchemaSettings::default().with(|settings| settings.inline_subschemas = true).into_generator();
        convert(&mut value, T::json_schema(&mut generator).as_value(), "").map_err(Error::custom)?;
        json::from_slice(value.to_string().as_bytes()).map(Self).map_err(|problem| {
            Error::custom(format!(
                "`{}`: {}",
                problem.field.as_deref().unwrap_or("arguments"),
                problem.detail
            ))
        })
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn convert(value: &mut Value, schema: &Value, name: &str) -> Result<(), String> {
    let expects = |kind: &str| schema["type"] == kind || items(&schema["type"]).any(|known| known == kind);
    if let Some(text) = value.as_str().map(str::trim) {
        let is_json = text.starts_with(['{', '[']) || text == "null";
        let mut words = items(&schema["enum"]).chain(items(&schema["oneOf"]).map(|choice| &choice["const"]));
        if is_json && !expects("string") && (expects("object") || expects("array")) {
            *value = json::value_from_slice(text.as_bytes()).map_err(|problem| {
                format!("`{name}`: {}; send a JSON value, not a string", problem.detail)
            })?;
        } else if let Some(number) = text.parse().ok().filter(|_| expects("integer")) {
            *value = Value::Number(number);
        } else if expects("array") && schema["items"]["type"] == "string" {
            *value = text.split(',').map(str::trim).collect();
        } else if let Some(word) =
            words.find(|word| word.as_str().is_some_and(|word| word.eq_ignore_ascii_case(text)))
        {
            *value = word.clone();
        }
    } else if expects("string") && value.as_u64().is_some_and(|number| number < 1 << f64::MANTISSA_DIGITS) {
        // A JavaScript host may have rounded a larger number.
        *value = value.to_string().into();
    }
    for item in value.as_array_mut().filter(|_| expects("array")).into_iter().flatten() {
        convert(item, &schema["items"], name)?;
    }
    if let (Some(members), Some(properties)) = (value.as_object_mut(), schema.get("properties")) {
        let is_optional = |name: &str| {
            properties.get(name).is_some() && items(&schema["required"]).all(|required| required != name)
        };
        members.retain(|name, member| {
            !((member.is_null() || matches!(member.as_str(), Some("" | "null"))) && is_optional(name))
        });
        for (name, member) in members {
            convert(member, &properties[name], name)?;
        }
    }
    Ok(())
}
