//! Schemas for string types.
use utoipa::openapi::{
    RefOr, Schema,
    schema::{ObjectBuilder, Type},
};

/// Builds a string schema. An empty `pattern` is omitted.
pub(crate) fn string(description: &str, pattern: &str, example: &str) -> RefOr<Schema> {
    let pattern = (!pattern.is_empty()).then_some(pattern);
    ObjectBuilder::new()
        .schema_type(Type::String)
        .description(Some(description))
        .pattern(pattern)
        .examples([example])
        .into()
}

impl utoipa::PartialSchema for crate::Fingerprint {
    fn schema() -> RefOr<Schema> {
        let example = "sha256:1a82aba5ae5c2125c98a7f079f139ad5616a5a366e91aab4cc631a16bd9bfe29";
        string(
            "SHA-256 fingerprint of a tenant, resource, action and command.",
            "^sha256:[0-9a-f]{64}$",
            example,
        )
    }
}

impl utoipa::ToSchema for crate::Fingerprint {}
