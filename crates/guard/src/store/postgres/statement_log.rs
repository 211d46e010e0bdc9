//! The statements that the handler of a direct read has run on the guard's pool.
//!
//! sqlx has no hook for a statement's text, but it prepares each statement. So the pool empties the statement cache of a
//! connection that the handler acquires, and reads `pg_prepared_statements` when the connection returns.
use std::{
    cell::RefCell,
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};
use tokio::sync::oneshot;

/// The acquisitions whose connections have not returned, by ID.
static PENDING: Mutex<BTreeMap<u64, oneshot::Sender<String>>> = Mutex::new(BTreeMap::new());

tokio::task_local! {
    static ACQUISITIONS: RefCell<Vec<Acquisition>>;
}

#[cfg_attr(not(all(feature = "axum", feature = "cluster-no-provider")), expect(dead_code))]
struct Acquisition {
    id: u64,
    statements: oneshot::Receiver<String>,
}

impl Drop for Acquisition {
    fn drop(&mut self) {
        pending().remove(&self.id);
    }
}

fn pending() -> MutexGuard<'static, BTreeMap<u64, oneshot::Sender<String>>> {
    PENDING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs a handler, and also returns the text of its statements.
#[cfg(all(feature = "axum", feature = "cluster-no-provider"))]
pub(crate) async fn record<T>(handler: impl Future<Output = T>) -> (T, String) {
    use tokio::time::{Duration, Instant, timeout_at};

    /// A connection returns within a round trip, unless a streamed body still uses it or the pool has closed it.
    const RETURN_TIMEOUT: Duration = Duration::from_secs(1);

    let with_acquisitions = async { (handler.await, ACQUISITIONS.with(RefCell::take)) };
    let (output, acquisitions) = ACQUISITIONS.scope(RefCell::default(), with_acquisitions).await;

    let deadline = Instant::now() + RETURN_TIMEOUT;
    let mut texts = Vec::new();
    for mut acquisition in acquisitions {
        if let Ok(Ok(text)) = timeout_at(deadline, &mut acquisition.statements).await {
            texts.push(text);
        }
    }
    (output, texts.join("\n"))
}

/// The hooks of the pool.
#[cfg(feature = "sqlx")]
pub(super) mod hooks {
    use super::{ACQUISITIONS, Acquisition, oneshot, pending};
    use sqlx::{AssertSqlSafe, Connection, Error, Executor, PgConnection, Row};
    use std::sync::atomic::{AtomicU64, Ordering};

    static NEXT_ID: AtomicU64 = AtomicU64::new(0);

    /// Starts the log of a connection, if the current task is being recorded.
    pub(in super::super) async fn start(connection: &mut PgConnection) -> Result<(), Error> {
        let registered = ACQUISITIONS.try_with(|acquisitions| {
            let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
            let (sender, statements) = oneshot::channel();
            pending().insert(id, sender);
            acquisitions.borrow_mut().push(Acquisition { id, statements });
            id
        });
        let Ok(id) = registered else { return Ok(()) };

        connection.clear_cached_statements().await?;
        connection.execute(AssertSqlSafe(format!("SET ringfence.acquisition = {id}"))).await.map(drop)
    }

    /// Reports the log of a connection that returns. The pool calls this in a task of its own, so the ID comes from the session.
    pub(in super::super) async fn finish(connection: &mut PgConnection) -> Result<(), Error> {
        if pending().is_empty() {
            return Ok(());
        }

        let select = "SELECT nullif(current_setting('ringfence.acquisition', true), '')::bigint, \
            coalesce(string_agg(statement, E'\\n'), '') FROM pg_prepared_statements";
        let row = connection.fetch_one(select).await?;
        let id = row.try_get::<Option<i64>, _>(0)?;
        if let Some(sender) = id.and_then(|id| pending().remove(&id.cast_unsigned())) {
            sender.send(row.try_get(1)?).ok();
        }
        Ok(())
    }
}
