//! Conditional updates that check the version in the statement's predicate.
use super::{driver::only_one, tokio::Connected};
use crate::{
    error::GuardError,
    precondition::{Expected, etag::Version},
    write::Write,
};
use bytes::BytesMut;
use std::error::Error as StdError;
use tokio_postgres::{
    Error, Row, ToStatement,
    types::{FromSql, IsNull, ToSql, Type, accepts, to_sql_checked},
};

type Parameters<'p> = &'p [&'p (dyn ToSql + Sync)];

/// The write also dereferences to the transaction or its connection. Do not modify the `ringfence` schema.
impl<S: Connected> Write<S> {
    /// Updates one row with a statement that checks the version in its predicate and has a `RETURNING`
    /// clause.
    ///
    /// Bind [`Expected`] as a parameter: `… WHERE id = $1 AND version = ANY ($2)`. To create a row, use
    /// `ON CONFLICT DO NOTHING`. `current` selects the current version, and runs for previews and when no row
    /// changed. Prepared statements save a round trip.
    ///
    /// # Errors
    /// - [`Reason::StaleVersion`](crate::Reason::StaleVersion) if the version does not match.
    /// - `not_found` if no row changed and the resource is absent, as the precondition required.
    /// - `internal` if the predicate matched more than one row.
    pub async fn fenced_update(
        &mut self,
        expected: &Expected,
        statement: &(impl ToStatement + ?Sized + Sync),
        parameters: Parameters<'_>,
        current: &(impl ToStatement + ?Sized + Sync),
        current_parameters: Parameters<'_>,
    ) -> Result<Row, GuardError<Error>> {
        if self.is_preview() {
            let found = self
                .transaction()
                .client()
                .query_opt(current, current_parameters)
                .await?
                .map(|row| row.try_get(0))
                .transpose()?;
            self.set_current_version(found);
        }
        let changed = self.transaction().client().query(statement, parameters).await?;
        if changed.is_empty() {
            let found = self.transaction().client().query_opt(current, current_parameters).await?;
            return Err(expected.unmet(found.map(|row| row.try_get(0)).transpose()?));
        }
        only_one(changed)
    }
}

/// The versions that may be replaced, as `bigint[]`.
impl ToSql for Expected {
    fn to_sql(&self, ty: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn StdError + Sync + Send>> {
        let numbers: Vec<_> = self.versions().iter().map(|version| version.get().cast_signed()).collect();
        numbers.to_sql(ty, out)
    }

    accepts!(INT8_ARRAY);
    to_sql_checked!();
}

impl ToSql for Version {
    fn to_sql(&self, ty: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn StdError + Sync + Send>> {
        self.get().cast_signed().to_sql(ty, out)
    }

    accepts!(INT8);
    to_sql_checked!();
}

impl<'a> FromSql<'a> for Version {
    fn from_sql(ty: &Type, raw: &'a [u8]) -> Result<Self, Box<dyn StdError + Sync + Send>> {
        Ok(super::driver::version(i64::from_sql(ty, raw)?)?)
    }

    accepts!(INT8);
}
