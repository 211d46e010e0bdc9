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
    /// `bigint[]`
    Bigints(Vec<i64>),
    /// `boolean`
    Boolean(Option<bool>),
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

    pub(crate) fn optional_text(value: Option<&str>) -> Self {
        Self::Text(value.map(str::to_owned))
    }

    /// An empty list is `NULL`.
    pub(crate) fn texts(values: &[impl ToString]) -> Self {
        Self::Texts((!values.is_empty()).then(|| values.iter().map(ToString::to_string).collect()))
    }

    /// An option that is off is `NULL`, as if it had been omitted.
    pub(crate) fn option(is_on: bool) -> Self {
        Self::Boolean(is_on.then_some(true))
    }

    /// Converts to `integer`, saturating.
    pub(crate) fn count(value: u32) -> Self {
        Self::Integer(Some(i32::try_from(value).unwrap_or(i32::MAX)))
    }

    pub(crate) fn optional_number(value: Option<u64>) -> Self {
        value.map_or(Self::Bigint(None), Self::number)
    }

    /// Converts to `bigint`, saturating at a value that no clock or counter reaches.
    pub(crate) fn number(value: u64) -> Self {
        Self::Bigint(Some(i64::try_from(value).unwrap_or(i64::MAX)))
    }
}

/// Maximum duration: thousands of years, yet small enough to add to a timestamp without overflowing `bigint`.
pub(super) const MAX_DURATION_MS: u64 = 1 << 50;
