//! A transaction of the SQLite store.
use super::{
    fences, outbox,
    rows::{self, Rows},
};
use crate::{
    admission::records::Records,
    admission::{Admission, Verdict, check_admission},
    effects::outbox::{MessageClaim, OutboxMessage, PendingMessage},
    error::GuardError,
    fence::high_water_marks::HighWaterMarks,
    fence::{
        events::learn,
        high_water_marks::{ModeFences, observe_grant},
    },
    history::{ClusterDecision, Reseeded, UndecidedCluster},
    idempotency::{Record, RecordId},
    precondition::etag::Version,
    realm::Realm,
    store::history,
    transaction::InProcess,
};
use ringfence_protocol::{
    ResourceId, Scope,
    api::{FenceEvent, Withdrawal},
    claims::GrantClaims,
    id::ClusterId,
    planted::{self, Bug},
};
use rusqlite::{Connection, ErrorCode};
use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

/// Maximum time spent retrying for the write lock. The last try can add one `busy_timeout` of the
/// connection.
pub const BUSY_RETRY_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay between tries, for connections with a short `busy_timeout`.
const BUSY_PAUSE: Duration = Duration::from_millis(5);

/// Creates the savepoint to which `undo` rolls back.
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

/// A transaction that holds the write lock. Dropping it uncommitted rolls it back.
#[derive(Debug)]
pub struct Transaction<'c> {
    connection: &'c mut Connection,
    /// Whether it must survive a power loss, as the claim of an external effect and a lookup must.
    needs_flush: bool,
}

/// Begins a transaction, taking the write lock before any high-water mark is read.
///
/// # Errors
/// Returns `Busy` if the lock is unavailable for longer than [`BUSY_RETRY_TIMEOUT`].
pub fn begin(connection: &mut Connection) -> rusqlite::Result<Transaction<'_>> {
    if !connection.is_autocommit() {
        // The caller already has an open transaction. Fail without rolling it back.
        run(connection, "BEGIN IMMEDIATE")?;
    }
    // Construct this first: an interrupted `BEGIN` may still open a transaction, which `Drop` must roll back.
    let transaction = Transaction { connection, needs_flush: false };
    begin_immediate(transaction.connection)?;
    Ok(transaction)
}

fn begin_immediate(connection: &Connection) -> rusqlite::Result<()> {
    let start = Instant::now();
    loop {
        match run(connection, "BEGIN IMMEDIATE") {
            Err(error) if is_busy(&error) && start.elapsed() < BUSY_RETRY_TIMEOUT => {
                thread::sleep(BUSY_PAUSE);
            }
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

pub(super) fn run(connection: &Connection, sql: &str) -> rusqlite::Result<()> {
    connection.prepare_cached(sql)?.execute([]).map(drop)
}

impl Transaction<'_> {
    const fn rows(&self) -> Rows<'_> {
        Rows(self.connection)
    }

    /// Injects [`Bug::FencesOutsideTransaction`] by releasing the lock between check and write. Every second
    /// call sleeps to let other writers finish.
    fn yield_write_lock(&self) -> rusqlite::Result<()> {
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
            // If this fails, the transaction stays open and the next `begin` reports an error.
            run(self.connection, "ROLLBACK").unwrap_or_default();
        }
    }
}

impl InProcess for Transaction<'_> {}

impl crate::transaction::Transaction for Transaction<'_> {
    type Error = rusqlite::Error;
    type Target = Connection;

    async fn judge(&mut self, admission: &Admission<'_>) -> Result<Verdict, GuardError<rusqlite::Error>> {
        let verdict = check_admission(&mut self.rows(), admission)?;
        self.needs_flush |=
            matches!(&verdict, Verdict::Permitted { record, .. } if record.deadline_unix_ms.is_some());
        if planted::has(Bug::FencesOutsideTransaction) {
            self.yield_write_lock()?;
        }
        run(self.connection, SAVEPOINT)?;
        Ok(verdict)
    }

    async fn command_key(&mut self) -> Result<Vec<u8>, GuardError<rusqlite::Error>> {
        Ok(self.connection.query_row("SELECT secret FROM ringfence_command_key", [], |row| row.get(0))?)
    }

    async fn undo(&mut self) -> Result<(), GuardError<rusqlite::Error>> {
        Ok(run(self.connection, UNDO)?)
    }

    async fn settle(&mut self, record: &Record) -> Result<bool, GuardError<rusqlite::Error>> {
        Ok(self.rows().settle(record)?)
    }

    async fn free(&mut self, record: &Record) -> Result<bool, GuardError<rusqlite::Error>> {
        Ok(self.rows().release_key(record)?)
    }

    async fn commit(self) -> Result<(), GuardError<rusqlite::Error>> {
        if let Err(error) = run(self.connection, "COMMIT") {
            // A deferred foreign key leaves the transaction open, so the high-water marks can still be saved.
            if error.sqlite_error_code() == Some(ErrorCode::ConstraintViolation) {
                run(self.connection, UNDO).and_then(|()| run(self.connection, "COMMIT")).ok();
            }
            return Err(error.into());
        }
        if self.needs_flush {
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
        Ok(observe_grant(&mut self.rows(), grant).map(drop)?)
    }

    async fn require_durable_commit(&mut self) -> Result<(), GuardError<rusqlite::Error>> {
        self.needs_flush = true;
        Ok(())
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
        self.connection.prepare_cached(fences::EVICT_WITHDRAWALS)?.execute([rows::time(now_unix_ms)])?;
        let mut insert = self.connection.prepare_cached(fences::WITHDRAW)?;
        for item in withdrawals {
            insert.execute((
                realm.cluster.to_string(),
                item.withdrawn.to_string(),
                rows::time(item.until_unix_ms),
            ))?;
        }
        Ok(())
    }

    async fn reseed(
        &mut self,
        grant: &GrantClaims,
        scopes: &[Scope],
    ) -> Result<Reseeded, GuardError<rusqlite::Error>> {
        Ok(history::reseed(&mut self.rows(), grant, scopes)?)
    }

    async fn undecided_clusters(
        &mut self,
        realm: &Realm,
    ) -> Result<Vec<UndecidedCluster>, GuardError<rusqlite::Error>> {
        Ok(history::undecided_clusters(&mut self.rows(), realm)?)
    }

    async fn decide_cluster(
        &mut self,
        realm: &Realm,
        other: ClusterId,
        decision: ClusterDecision,
    ) -> Result<(), GuardError<rusqlite::Error>> {
        history::decide_cluster(&mut self.rows(), realm, other, decision)
    }

    async fn fences_at(
        &mut self,
        realm: &Realm,
        scope: &str,
    ) -> Result<ModeFences, GuardError<rusqlite::Error>> {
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
        Ok(history::unknown_at(&mut self.rows(), realm, now_unix_ms, limit)?)
    }

    async fn changed_since(
        &mut self,
        realm: &Realm,
        resource: &ResourceId,
        version: Version,
    ) -> Result<Vec<String>, GuardError<rusqlite::Error>> {
        Ok(self.rows().changed_since(realm, resource, version)?)
    }

    async fn post(
        &mut self,
        realm: &Realm,
        message: &OutboxMessage,
    ) -> Result<(), GuardError<rusqlite::Error>> {
        Ok(outbox::post(self.connection, realm, message)?)
    }

    async fn waiting(
        &mut self,
        realm: &Realm,
        topic: &str,
        limit: u32,
    ) -> Result<Vec<PendingMessage>, GuardError<rusqlite::Error>> {
        let mut waiting = self.connection.prepare_cached(outbox::WAITING)?;
        let asked = (realm.cluster.to_string(), realm.tenant.as_str(), topic, limit);
        let messages = waiting.query_map(asked, outbox::read)?;
        Ok(messages.collect::<rusqlite::Result<_>>()?)
    }

    async fn claim_message(
        &mut self,
        number: u64,
        claim: &MessageClaim,
    ) -> Result<bool, GuardError<rusqlite::Error>> {
        Ok(outbox::claim(self.connection, number, claim)?)
    }

    async fn forget_letter(&mut self, number: u64) -> Result<(), GuardError<rusqlite::Error>> {
        self.connection.prepare_cached(outbox::DELETE_MESSAGE)?.execute([number.cast_signed()])?;
        Ok(())
    }

    async fn retire_before(
        &mut self,
        realm: &Realm,
        ended_unix_ms: u64,
    ) -> Result<u64, GuardError<rusqlite::Error>> {
        Ok(history::retire_before(&mut self.rows(), realm, ended_unix_ms)?)
    }
}
