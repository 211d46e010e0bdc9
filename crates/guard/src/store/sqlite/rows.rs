//! Table access and column conversions.
use ringfence_protocol::Fence;
use rusqlite::{Connection, types::Type};
use std::error::Error;

/// Access to the `ringfence_…` tables within a write transaction.
pub(super) struct Rows<'t>(pub(super) &'t Connection);

/// Converts a fence to a column value. Fences are below 2^53, so this cannot overflow.
pub(super) const fn number(fence: Fence) -> i64 {
    fence.get().cast_signed()
}

/// Converts a timestamp to a column value, saturating at a time that no clock reaches.
pub(super) fn time(unix_ms: u64) -> i64 {
    i64::try_from(unix_ms).unwrap_or(i64::MAX)
}

/// Converts a column value to a fence. An out-of-range value indicates corruption.
pub(super) fn fence(number: i64, column: usize) -> rusqlite::Result<Fence> {
    let fence = u64::try_from(number).ok().and_then(Fence::new);
    fence.ok_or(rusqlite::Error::IntegralValueOutOfRange(column, number))
}

/// Builds the error for a corrupt text column.
pub(super) fn corrupt_column(
    column: usize,
    error: impl Into<Box<dyn Error + Send + Sync>>,
) -> rusqlite::Error {
    rusqlite::Error::FromSqlConversionFailure(column, Type::Text, error.into())
}
