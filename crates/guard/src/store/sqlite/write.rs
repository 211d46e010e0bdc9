//! Conditional updates that check the version in the statement's predicate.
use super::transaction::Transaction;
use crate::{
    error::GuardError,
    precondition::{Expected, etag::Version},
    write::Write,
};
use rusqlite::{
    Connection, Params, Row, ToSql,
    types::{Assign, FromSql, FromSqlError, FromSqlResult, ValueRef},
};

/// The write also dereferences to the connection. Do not run `COMMIT` or `ROLLBACK`, or modify the
/// `ringfence_…` tables.
impl Write<Transaction<'_>> {
    /// Updates one row with a statement that checks the version in its predicate and has a `RETURNING`
    /// clause.
    ///
    /// Bind [`Expected`] as a parameter: `… WHERE id = ?1 AND version IN (SELECT value FROM
    /// json_each(?2))`. To create a row, use `ON CONFLICT DO
    /// NOTHING`. `read` maps the returned row. `current` returns the current version, and runs for previews
    /// and when no row changed.
    ///
    /// # Errors
    /// - [`Reason::StaleVersion`](crate::Reason::StaleVersion) if the version does not match.
    /// - `not_found` if no row changed and the resource is absent, as the precondition required.
    /// - [`GuardError::Store`] with [`rusqlite::Error::StatementChangedRows`] if the predicate matched more
    ///   than one row.
    pub fn fenced_update<T>(
        &mut self,
        expected: &Expected,
        sql: &str,
        params: impl Params,
        read: impl FnMut(&Row<'_>) -> rusqlite::Result<T>,
        current: impl Fn(&Connection) -> rusqlite::Result<Option<Version>>,
    ) -> Result<T, GuardError<rusqlite::Error>> {
        if self.is_preview() {
            let found = current(self)?;
            self.set_current_version(found);
        }
        let mut statement = self.prepare_cached(sql)?;
        let mut changed = statement.query_map(params, read)?.collect::<rusqlite::Result<Vec<_>>>()?;
        match (changed.pop(), changed.len()) {
            (Some(row), 0) => Ok(row),
            (Some(_), more) => Err(rusqlite::Error::StatementChangedRows(more + 1).into()),
            (None, _) => Err(expected.unmet(current(self)?)),
        }
    }
}

/// The versions that may be replaced, as a JSON array for `json_each`.
impl ToSql for Expected {
    fn to_sql(&self, parameter: Assign<'_>) -> rusqlite::Result<()> {
        let numbers: Vec<_> = self.versions().iter().map(|version| version.get().to_string()).collect();
        parameter.assign_transient_text(format!("[{}]", numbers.join(",")))
    }
}

impl ToSql for Version {
    fn to_sql(&self, parameter: Assign<'_>) -> rusqlite::Result<()> {
        parameter.assign_int(self.get().cast_signed())
    }
}

impl FromSql for Version {
    fn column_result(value: ValueRef<'_>) -> FromSqlResult<Self> {
        let number = value.as_i64()?;
        let version = u64::try_from(number).ok().and_then(Self::new);
        version.ok_or(FromSqlError::OutOfRange(number))
    }
}
