//! Prepared statements for guarded writes. PostgreSQL takes as long to parse these statements as to execute
//! them.
use super::{
    fast_path, message,
    statement::Statement,
    tokio::{self, Transaction},
};
use crate::{
    admission::{Effect, Verdict},
    error::GuardError,
    guard::{Admitted, Guard},
    idempotency::{
        attempt::Attempt,
        response::{Done, WriteResponse},
    },
    precondition::Expected,
    write::Write,
};
use futures_util::future::{join, try_join3};
use tokio_postgres::{Client, Error, Row, error::SqlState, types::ToSql};

/// The guard's statements, prepared on one connection. Keep this value for the lifetime of that connection.
///
/// Behind a transaction-mode pooler, use [`begin`](super::begin), which needs no prepared statements.
#[derive(Debug, Clone)]
pub struct Prepared([(&'static str, tokio_postgres::Statement); 3]);

/// The prepared statements and parameters for a single-row update.
#[derive(Debug, Clone, Copy)]
pub struct FencedUpdate<'p> {
    /// The versions that may be replaced.
    pub expected: &'p Expected,
    /// The update, with the version in its predicate and a `RETURNING` clause. See [`Write::fenced_update`].
    pub statement: &'p tokio_postgres::Statement,
    /// The parameters of `statement`, including [`Expected`].
    pub parameters: &'p [&'p (dyn ToSql + Sync)],
    /// The query that selects the current version.
    pub current: &'p tokio_postgres::Statement,
    /// The parameters of `current`.
    pub current_parameters: &'p [&'p (dyn ToSql + Sync)],
    /// The names of the changed fields, as for [`Write::changed`]. May be empty.
    pub changes: &'p [&'p str],
}

impl Prepared {
    /// Prepares the guard's statements in one round trip.
    ///
    /// # Errors
    /// Fails on a database error, including when [`migrate`](super::migrate) has not been run.
    pub async fn on(client: &Client) -> Result<Self, Error> {
        let [pass, judge, insert] = [fast_path::PASS, fast_path::ADMIT, message::INSERT];
        let known = try_join3(client.prepare(pass), client.prepare(judge), client.prepare(insert)).await?;
        Ok(Self([(pass, known.0), (judge, known.1), (insert, known.2)]))
    }

    /// Creates a transaction like [`begin`](super::begin). `client` must be the connection on which the
    /// statements were prepared.
    pub const fn begin<'c>(&'c self, client: &'c mut Client) -> Transaction<'c> {
        Transaction::on(client, Some(self))
    }

    /// Performs a complete guarded write of one row. `response` builds the response from the returned row.
    ///
    /// The fast path takes three round trips: `BEGIN`, the check with the update, and the record with
    /// `COMMIT`. If it cannot complete, it rolls back and falls back to the equivalent [`Guard::admit`],
    /// [`Write::fenced_update`] and [`Write::finish`]. `statement` and `response` may therefore run twice.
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
        let changes = || update.changes.iter().copied();
        if let Some((mut write, row)) = self.try_fast_path(client, guard, attempt, update).await?
            && let Ok(response) = response(&row)
        {
            write.changed(changes());
            match write.finish(Ok(response)).await {
                Err(GuardError::Store(error)) if error.code() == Some(&SqlState::UNIQUE_VIOLATION) => {
                    // The key was already used. The slow path returns the stored outcome.
                }
                done => return done,
            }
        }
        let mut write = match guard.admit(self.begin(client), attempt).await? {
            Admitted::Write(write) => write,
            Admitted::Done(done) => return Ok(done),
        };
        let FencedUpdate { expected, statement, parameters, current, current_parameters, .. } = update;
        let row = write.fenced_update(expected, statement, parameters, current, current_parameters).await;
        write.changed(changes());
        write.finish(row.and_then(|row| response(&row))).await
    }

    /// Tries the fast path and returns the uncommitted write. Returns `None`, after rolling back, if the slow
    /// path is needed.
    async fn try_fast_path<'c>(
        &'c self,
        client: &'c mut Client,
        guard: &Guard,
        attempt: &Attempt,
        update: FencedUpdate<'_>,
    ) -> Result<Option<(Write<Transaction<'c>>, Row)>, GuardError<Error>> {
        let admission = guard.admission(attempt, Effect::Inside)?;
        let Some(pass) = fast_path::pass(&admission).filter(|_| {
            !attempt.is_protected && attempt.doubt.is_none() && guard.unstored.rejection(attempt).is_none()
        }) else {
            return Ok(None);
        };
        let mut transaction = self.begin(client);
        // Wait for `BEGIN`: if it were cancelled, a pipelined update would autocommit regardless of the
        // check.
        let begun = transaction.with_begin(Vec::new());
        tokio::send(transaction.client, transaction.prepared, &begun).await?;
        // Pipelined in order. A failed check aborts the transaction before the update runs.
        let judgement = [pass];
        let (passed, changed) = join(
            tokio::send(transaction.client, transaction.prepared, &judgement),
            transaction.client.query(update.statement, update.parameters),
        )
        .await;
        match passed {
            Ok(_) => {}
            Err(error) if needs_slow_path(&error) => return Ok(None),
            Err(error) => return Err(error.into()),
        }
        let changed = changed.ok().filter(|rows| rows.len() == 1).and_then(|mut rows| rows.pop());
        Ok(match (changed, fast_path::local_verdict(&admission)) {
            (Some(row), Verdict::Permitted { permit, record }) => {
                Some((Write::new(transaction, guard, attempt, permit, *record), row))
            }
            _ => None,
        })
    }

    pub(super) fn of(&self, statement: &Statement) -> Option<&tokio_postgres::Statement> {
        self.0.iter().find(|(sql, _)| *sql == statement.sql).map(|(_, known)| known)
    }
}

/// Returns whether to fall back to the slow path. This includes deadlocks, which only the service's
/// statements can cause and which `ringfence.judge_at_once` retries.
fn needs_slow_path(error: &Error) -> bool {
    error.code().is_some_and(|code| {
        code.code() == fast_path::SLOW_PATH_SQLSTATE || *code == SqlState::T_R_DEADLOCK_DETECTED
    })
}
