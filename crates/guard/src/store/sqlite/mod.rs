//! Marks and records in the service's own SQLite database.
//!
//! Marks, records and resources are in one file, and all of a guarded write is in one transaction that begins with
//! `BEGIN IMMEDIATE`, so that no two writers of the file are ever between comparison and commit at once. Call
//! [`migrate`] (or [`open`]) once before the first guarded call.
//!
//! ```
//! # use ringfence_guard::{Answer, Attempt, Done, Expected, Guard, GuardError, Version, sqlite};
//! # use rusqlite::{Connection, OptionalExtension};
//! fn rename(
//!     db: &mut Connection,
//!     guard: &Guard,
//!     attempt: &Attempt,
//!     expected: &Expected,
//!     (id, name): (&str, &str),
//! ) -> Result<Done, GuardError<rusqlite::Error>> {
//!     guard.write(sqlite::begin(db)?, attempt, |tx| {
//!         let version: Version = tx.fenced_update(
//!             expected,
//!             "UPDATE things SET version = version + 1, name = ?2
//!              WHERE id = ?1 AND version IN (SELECT value FROM json_each(?3)) RETURNING version",
//!             (id, name, expected),
//!             |row| row.get(0),
//!             |db| db.query_row("SELECT version FROM things WHERE id = ?1", [id], |row| row.get(0)).optional(),
//!         )?;
//!         Ok(Answer::new(204).at(version))
//!     })
//! }
//! ```
//!
//! **A copy of the file from a backup has forgotten what it saw since**: see the crate's documentation before one
//! is put back into service.
mod marks;
mod migrate;
mod outbox;
mod records;
mod rows;
mod write;

pub use migrate::{MigrateError, STEPS, migrate, open};

use super::InProcess;
use crate::{
    error::GuardError,
    judge::{Admission, Verdict, judge},
    learn::learn,
    marks::{Marks, ModeMarks, Realm, see},
    outbox::{Letter, Waiting},
    record::{Record, RecordId, Records},
    tag::Version,
};
use ringfence_protocol::{
    ResourceId,
    body::{FenceEvent, Withdrawal},
    claims::GrantClaims,
    planted::{self, Bug},
};
use rows::Rows;
use rusqlite::{Connection, ErrorCode};
use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

/// How long a transaction tries to begin while others write, beside the one wait of the connection's own
/// `busy_timeout` that may be under way then.
pub const BUSY_PATIENCE: Duration = Duration::from_secs(3);
/// Between two tries of a connection whose `busy_timeout` is short.
const BUSY_PAUSE: Duration = Duration::from_millis(5);

/// What `undo` goes back to.
const SAVEPOINT: &str = "SAVEPOINT ringfence_judged";
const UNDO: &str = "ROLLBACK TO ringfence_judged";

impl From<rusqlite::Error> for GuardError<rusqlite::Error> {
    fn from(error: rusqlite::Error) -> Self {
        if is_busy(&error) { Self::Busy } else { Self::Store(error) }
    }
}

fn is_busy(error: &rusqlite::Error) -> bool {
    matches!(error.sqlite_error_code(), Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked))
}

/// A transaction that has begun as a writer. Dropped without a commit it is rolled back.
#[derive(Debug)]
pub struct Transaction<'c> {
    connection: &'c mut Connection,
    /// Whether it claims an external effect, which must survive a power loss.
    has_claim: bool,
}

/// Begins as a writer, so that the lock is there before the first mark is read.
///
/// # Errors
/// `Busy` where others write for longer than [`BUSY_PATIENCE`].
pub fn begin(connection: &mut Connection) -> rusqlite::Result<Transaction<'_>> {
    if !connection.is_autocommit() {
        // The transaction that is open is somebody else's: this fails, and leaves it alone.
        run(connection, "BEGIN IMMEDIATE")?;
    }
    // Made first: a `BEGIN` that is interrupted at its last step has begun all the same, and is to be rolled back.
    let transaction = Transaction { connection, has_claim: false };
    begin_immediate(transaction.connection)?;
    Ok(transaction)
}

fn begin_immediate(connection: &Connection) -> rusqlite::Result<()> {
    let start = Instant::now();
    loop {
        match run(connection, "BEGIN IMMEDIATE") {
            Err(error) if is_busy(&error) && start.elapsed() < BUSY_PATIENCE => thread::sleep(BUSY_PAUSE),
            outcome => return outcome,
        }
    }
}

/// Makes earlier commits durable on a connection with `synchronous` below `FULL`.
///
/// SQLite cannot change the setting inside a transaction, so this commits one more, fully synced write.
fn flush(connection: &Connection) -> rusqlite::Result<()> {
    const FULL: i64 = 2;
    let get = |pragma| connection.pragma_query_value(None, pragma, |row| row.get::<_, i64>(0));
    let configured = get("synchronous")?;
    if configured >= FULL {
        return Ok(());
    }
    connection.pragma_update(None, "synchronous", FULL)?;
    let flushed = begin_immediate(connection).and_then(|()| {
        connection.pragma_update(None, "user_version", get("user_version")?)?;
        run(connection, "COMMIT")
    });
    if !connection.is_autocommit() {
        run(connection, "ROLLBACK")?;
    }
    flushed.and(connection.pragma_update(None, "synchronous", configured))
}

fn run(connection: &Connection, sql: &str) -> rusqlite::Result<()> {
    connection.prepare_cached(sql)?.execute([]).map(drop)
}

impl Transaction<'_> {
    const fn rows(&self) -> Rows<'_> {
        Rows(self.connection)
    }

    /// What [`Bug::MarksOutsideTransaction`] does between comparison and write: others may write, and every other time it
    /// takes long enough for them to be done.
    fn let_others_in(&self) -> rusqlite::Result<()> {
        static SLOW: AtomicBool = AtomicBool::new(false);
        run(self.connection, "COMMIT")?;
        if !SLOW.fetch_not(Ordering::Relaxed) {
            thread::sleep(4 * BUSY_PAUSE);
        }
        begin_immediate(self.connection)
    }
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        if !self.connection.is_autocommit() {
            // What fails here leaves the transaction open, and the next one on this connection says so.
            run(self.connection, "ROLLBACK").unwrap_or_default();
        }
    }
}

impl InProcess for Transaction<'_> {}

impl super::Transaction for Transaction<'_> {
    type Error = rusqlite::Error;
    type Target = Connection;

    async fn judge(&mut self, admission: &Admission<'_>) -> Result<Verdict, GuardError<rusqlite::Error>> {
        let verdict = judge(&mut self.rows(), admission)?;
        self.has_claim |=
            matches!(&verdict, Verdict::Permitted { record, .. } if record.deadline_unix_ms.is_some());
        if planted::has(Bug::MarksOutsideTransaction) {
            self.let_others_in()?;
        }
        run(self.connection, SAVEPOINT)?;
        Ok(verdict)
    }

    async fn undo(&mut self) -> Result<(), GuardError<rusqlite::Error>> {
        Ok(run(self.connection, UNDO)?)
    }

    async fn settle(&mut self, record: &Record) -> Result<bool, GuardError<rusqlite::Error>> {
        Ok(self.rows().settle(record)?)
    }

    async fn free(&mut self, record: &Record) -> Result<bool, GuardError<rusqlite::Error>> {
        Ok(self.rows().give_up(record)?)
    }

    async fn commit(self) -> Result<(), GuardError<rusqlite::Error>> {
        run(self.connection, "COMMIT")?;
        if self.has_claim {
            flush(self.connection).map_err(GuardError::Uncertain)?;
        }
        Ok(())
    }

    fn target(&self) -> &Connection {
        self.connection
    }

    fn target_mut(&mut self) -> &mut Connection {
        self.connection
    }

    async fn observe(&mut self, grant: &GrantClaims) -> Result<(), GuardError<rusqlite::Error>> {
        self.rows().bind_fence(grant)?;
        Ok(see(&mut self.rows(), grant).map(drop)?)
    }

    async fn learn(
        &mut self,
        realm: &Realm,
        events: &[FenceEvent],
        now_unix_ms: u64,
    ) -> Result<(), GuardError<rusqlite::Error>> {
        Ok(learn(&mut self.rows(), realm, events, now_unix_ms)?)
    }

    async fn withdraw(
        &mut self,
        realm: &Realm,
        withdrawals: &[Withdrawal],
        now_unix_ms: u64,
    ) -> Result<(), GuardError<rusqlite::Error>> {
        self.connection.prepare_cached(marks::EVICT_WITHDRAWALS)?.execute([rows::time(now_unix_ms)])?;
        let mut insert = self.connection.prepare_cached(marks::WITHDRAW)?;
        for item in withdrawals {
            insert.execute((
                realm.cluster.to_string(),
                item.withdrawn.to_string(),
                rows::time(item.until_unix_ms),
            ))?;
        }
        Ok(())
    }

    async fn marks_at(
        &mut self,
        realm: &Realm,
        scope: &str,
    ) -> Result<ModeMarks, GuardError<rusqlite::Error>> {
        Ok(self.rows().at(realm, scope)?)
    }

    async fn record(&mut self, id: &RecordId) -> Result<Option<Record>, GuardError<rusqlite::Error>> {
        Ok(self.rows().find(id)?)
    }

    async fn refer(&mut self, id: &RecordId, reference: &str) -> Result<(), GuardError<rusqlite::Error>> {
        Ok(self.rows().refer(id, reference)?)
    }

    async fn unknown_at(
        &mut self,
        realm: &Realm,
        now_unix_ms: u64,
        limit: u32,
    ) -> Result<Vec<Record>, GuardError<rusqlite::Error>> {
        Ok(self.rows().unknown_at(realm, now_unix_ms, limit)?)
    }

    async fn changed_since(
        &mut self,
        realm: &Realm,
        resource: &ResourceId,
        version: Version,
    ) -> Result<Vec<String>, GuardError<rusqlite::Error>> {
        Ok(self.rows().changed_since(realm, resource, version)?)
    }

    async fn post(&mut self, realm: &Realm, letter: &Letter) -> Result<(), GuardError<rusqlite::Error>> {
        Ok(outbox::post(self.connection, realm, letter)?)
    }

    async fn waiting(
        &mut self,
        realm: &Realm,
        topic: &str,
        limit: u32,
    ) -> Result<Vec<Waiting>, GuardError<rusqlite::Error>> {
        let mut waiting = self.connection.prepare_cached(outbox::WAITING)?;
        let asked = (realm.cluster.to_string(), realm.tenant.as_str(), topic, limit);
        let letters = waiting.query_map(asked, outbox::read)?;
        Ok(letters.collect::<rusqlite::Result<_>>()?)
    }

    async fn forget_letter(&mut self, number: u64) -> Result<(), GuardError<rusqlite::Error>> {
        self.connection.prepare_cached(outbox::FORGET)?.execute([number.cast_signed()])?;
        Ok(())
    }

    async fn retire_before(
        &mut self,
        realm: &Realm,
        ended_unix_ms: u64,
    ) -> Result<u64, GuardError<rusqlite::Error>> {
        Ok(self.rows().retire_before(realm, ended_unix_ms)?)
    }
}
