//! Prepared statements for guarded writes.
use super::{
    message,
    statement::Statement,
    tokio::{Prepared, Transaction},
};
use crate::{
    error::GuardError,
    guard::Guard,
    idempotency::{
        attempt::Attempt,
        response::{Done, WriteResponse},
    },
    precondition::Expected,
    write::Admitted,
};
use futures_util::future::try_join;
use tokio_postgres::{Client, Error, Row, types::ToSql};

/// The prepared statements and parameters for a single-row update.
#[derive(Debug, Clone, Copy)]
pub struct FencedUpdate<'p> {
    /// The versions that may be replaced.
    pub expected: &'p Expected,
    /// The update, with the version in its predicate and a `RETURNING` clause. See [`Write::fenced_update`](crate::Write::fenced_update).
    pub statement: &'p tokio_postgres::Statement,
    /// The parameters of `statement`, including [`Expected`].
    pub parameters: &'p [&'p (dyn ToSql + Sync)],
    /// The query that selects the current version.
    pub current: &'p tokio_postgres::Statement,
    /// The parameters of `current`.
    pub current_parameters: &'p [&'p (dyn ToSql + Sync)],
    /// The names of the changed fields, as for [`Write::changed`](crate::Write::changed). May be empty.
    pub changes: &'p [&'p str],
}

impl Prepared {
    /// Prepares the guard's statements in one round trip.
    ///
    /// # Errors
    /// Fails on a database error, including when [`migrate`](super::migrate) has not been run.
    pub async fn on(client: &Client) -> Result<Self, Error> {
        let [begin, finish] = [message::BEGIN_WRITE, message::FINISH_WRITE];
        let known = try_join(client.prepare(begin), client.prepare(finish)).await?;
        Ok(Self([(begin, known.0), (finish, known.1)]))
    }

    /// Creates a transaction like [`begin`](super::begin). `client` must be the connection on which the
    /// statements were prepared.
    pub const fn begin<'c>(&'c self, client: &'c mut Client) -> Transaction<'c> {
        Transaction::on(client, Some(self))
    }

    /// Performs a complete guarded write of one row. `response` builds the response from the returned row.
    ///
    /// It calls [`Guard::admit`], [`Write::fenced_update`](crate::Write::fenced_update) and [`Write::finish`](crate::Write::finish), each of which takes one round trip.
    ///
    /// # Errors
    /// Returns the errors of those three methods.
    pub async fn fenced_update(
        &self,
        client: &mut Client,
        guard: &Guard,
        attempt: &Attempt,
        update: FencedUpdate<'_>,
        response: impl Fn(&Row) -> Result<WriteResponse, GuardError<Error>>,
    ) -> Result<Done, GuardError<Error>> {
        let mut write = match guard.admit(self.begin(client), attempt).await? {
            Admitted::Write(write) => write,
            Admitted::Done(done) => return Ok(done),
        };
        let FencedUpdate { expected, statement, parameters, current, current_parameters, .. } = update;
        let row = write.fenced_update(expected, statement, parameters, current, current_parameters).await;
        write.changed(update.changes.iter().copied());
        write.finish(row.and_then(|row| response(&row))).await
    }

    pub(super) fn of(&self, statement: &Statement) -> Option<&tokio_postgres::Statement> {
        self.0.iter().find(|(sql, _)| *sql == statement.sql).map(|(_, known)| known)
    }
}
