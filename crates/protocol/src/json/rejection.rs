//! Mapping from deserialization errors to API problems.
use super::node::join;
use crate::{ErrorCode, Problem, scope::INVALID_RESOURCE_MARKER};
use alloc::{
    format,
    string::{String, ToString},
};
use core::fmt;
use serde::de;

/// A deserialization error with its code, field path and description.
#[derive(Debug)]
pub(super) struct Rejection {
    code: ErrorCode,
    path: String,
    detail: String,
}

impl Rejection {
    fn new(code: ErrorCode, path: &str, detail: String) -> Self {
        Self { code, path: path.to_string(), detail }
    }

    /// Prepends the enclosing segment to the path.
    pub(super) fn within(mut self, step: String) -> Self {
        self.path = join(step, &self.path);
        self
    }

    /// Sets the path to the invalid key, unless the deserializer already set it.
    pub(super) fn at_key(self, name: String) -> Self {
        if self.path.is_empty() { self.within(name) } else { self }
    }

    pub(super) fn into_problem(self) -> Problem {
        let mut problem = Problem::new(self.code, self.detail);
        problem.field = (!self.path.is_empty()).then_some(self.path);
        problem
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path, self.detail)
    }
}

impl de::StdError for Rejection {}

fn kind_of(value: de::Unexpected<'_>) -> &'static str {
    match value {
        de::Unexpected::Bool(_) => "a boolean",
        de::Unexpected::Unsigned(_) | de::Unexpected::Signed(_) | de::Unexpected::Float(_) => "a number",
        de::Unexpected::Str(_) | de::Unexpected::Char(_) => "a string",
        de::Unexpected::Seq => "an array",
        de::Unexpected::Map => "an object",
        de::Unexpected::Unit | de::Unexpected::Option => "null",
        de::Unexpected::Bytes(_)
        | de::Unexpected::NewtypeStruct
        | de::Unexpected::Enum
        | de::Unexpected::UnitVariant
        | de::Unexpected::NewtypeVariant
        | de::Unexpected::TupleVariant
        | de::Unexpected::StructVariant
        | de::Unexpected::Other(_) => "an unsupported type",
    }
}

impl de::Error for Rejection {
    fn custom<T: fmt::Display>(message: T) -> Self {
        let text = message.to_string();
        match text.strip_prefix(INVALID_RESOURCE_MARKER) {
            Some(detail) => Self::new(ErrorCode::InvalidResource, "", detail.to_string()),
            None => Self::new(ErrorCode::InvalidField, "", text),
        }
    }

    /// Reports only the type, because the value may be a secret.
    fn invalid_type(found: de::Unexpected<'_>, expected: &dyn de::Expected) -> Self {
        Self::new(ErrorCode::InvalidField, "", format!("expected {expected}, found {}", kind_of(found)))
    }

    fn invalid_value(found: de::Unexpected<'_>, expected: &dyn de::Expected) -> Self {
        let kind = kind_of(found);
        Self::new(ErrorCode::InvalidField, "", format!("expected {expected}, found {kind} outside its range"))
    }

    fn unknown_variant(_: &str, expected: &'static [&'static str]) -> Self {
        let known = expected.join(", ");
        Self::new(ErrorCode::InvalidField, "", format!("unknown value; expected one of: {known}"))
    }

    fn unknown_field(field: &str, expected: &'static [&'static str]) -> Self {
        let known = expected.join(", ");
        Self::new(ErrorCode::UnknownField, field, format!("unknown field; expected one of: {known}"))
    }

    fn missing_field(field: &'static str) -> Self {
        Self::new(ErrorCode::InvalidField, field, "this field is required".to_string())
    }

    fn duplicate_field(field: &'static str) -> Self {
        Self::new(
            ErrorCode::DuplicateField,
            field,
            "this field occurs twice; remove the duplicate".to_string(),
        )
    }
}
