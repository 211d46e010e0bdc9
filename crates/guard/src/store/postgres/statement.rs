//! Driver-independent SQL statements and parameters.
use serde_json::Value as Json;

/// A parameter whose type is known without a server round trip.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Value {
    /// `text`
    Text(Option<String>),
    /// `text[]`
    Texts(Option<Vec<String>>),
    /// `integer`
    Integer(Option<i32>),
    /// `bigint`
    Bigint(Option<i64>),
    /// `boolean`
    Boolean(bool),
    /// `jsonb`
    Json(Option<Json>),
    /// `bytea`
    Bytes(Option<Vec<u8>>),
}

/// A statement that returns at most one `jsonb` value.
#[derive(Debug, Clone, PartialEq)]
pub struct Statement {
    pub(crate) sql: &'static str,
    pub(crate) values: Vec<Value>,
    /// Whether the SQL has no parameters or result. If so, it may contain several statements.
    pub(crate) is_command: bool,
}

impl Statement {
    pub(crate) const fn command(sql: &'static str) -> Self {
        Self { sql, values: Vec::new(), is_command: true }
    }

    pub(crate) fn new(sql: &'static str, values: impl Into<Vec<Value>>) -> Self {
        Self { sql, values: values.into(), is_command: false }
    }
}

impl Value {
    pub(crate) fn text(value: &(impl ToString + ?Sized)) -> Self {
        Self::Text(Some(value.to_string()))
    }

    /// Converts to `bigint`, saturating at a value that no clock or counter reaches.
    pub(crate) fn number(value: u64) -> Self {
        Self::Bigint(Some(i64::try_from(value).unwrap_or(i64::MAX)))
    }
}
