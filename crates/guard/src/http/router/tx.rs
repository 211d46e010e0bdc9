//! A write handler's transaction.
use super::outbox::Posted;
use crate::{
    GuardError,
    http::writer::{Open, reject},
};
use axum_core::response::Response;
use sqlx::{PgConnection, Postgres, Transaction};
use std::{
    fmt,
    ops::{Deref, DerefMut},
    sync::Arc,
};
use tokio::sync::{Mutex, OwnedMutexGuard};

pub(super) type PgTransaction = Transaction<'static, Postgres>;
pub(super) type OpenTransaction = Open<PgTransaction>;

struct Lent {
    open: OpenTransaction,
    messages: Vec<Posted>,
}

/// A request's transaction, which the guard checks if the caller is an agent. It is the first parameter of a handler of
/// [`GuardedRouter`](super::GuardedRouter), and dereferences to a [`PgConnection`].
///
/// It commits if the handler returns `Ok` with a status below 400, and otherwise rolls back. For an agent, the response
/// can also be a rejection, or the replay of an earlier response. A statement on another connection is not checked, and
/// a rollback undoes only rows.
///
/// `Tx` is not an extractor. It begins after all extractors have run, because requests that each held one connection
/// while a login waited for a second would exhaust the pool.
///
/// A failed statement aborts the transaction, so catch an error only inside a savepoint:
///
/// ```
/// # use axum::{extract::Path, http::StatusCode};
/// # use ringfence_guard::http::{GuardedRouter, Tx};
/// use sqlx::{Connection, query};
///
/// async fn add_tag(mut tx: Tx, Path(name): Path<String>) -> Result<StatusCode, StatusCode> {
///     let failed = |_: sqlx::Error| StatusCode::INTERNAL_SERVER_ERROR;
///     let mut savepoint = tx.begin().await.map_err(failed)?;
///     match query("INSERT INTO tags VALUES ($1)").bind(name).execute(&mut *savepoint).await {
///         Ok(_) => savepoint.commit().await.map(|()| StatusCode::CREATED).map_err(failed),
///         Err(sqlx::Error::Database(error)) if error.is_unique_violation() => {
///             savepoint.rollback().await.map(|()| StatusCode::OK).map_err(failed)
///         }
///         Err(error) => Err(failed(error)),
///     }
/// }
/// # let _: GuardedRouter = GuardedRouter::new().put("/tags/{name}", add_tag);
/// ```
///
/// # Cancel safety
///
/// If the handler is dropped or panics, the transaction rolls back. A task may use the `Tx` if the handler awaits it.
/// If the `Tx` outlives its handler, the caller gets 500, and nothing is saved.
pub struct Tx(OwnedMutexGuard<Lent>);

impl Tx {
    /// Adds a message to the outbox, from which [`deliver`](super::deliver) sends it if this transaction commits.
    ///
    /// A retry, a preview or the dry run of a summary sends nothing.
    pub fn post(&mut self, topic: &str, body: impl Into<String>) {
        self.0.messages.push(Posted { topic: topic.to_owned(), body: body.into() });
    }
}

impl Deref for Tx {
    type Target = PgConnection;

    fn deref(&self) -> &PgConnection {
        match &self.0.open {
            Open::Unchecked(transaction) => transaction,
            Open::Admitted(write) => write,
        }
    }
}

impl DerefMut for Tx {
    fn deref_mut(&mut self) -> &mut PgConnection {
        self.0.open.connection()
    }
}

impl fmt::Debug for Tx {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tx").finish_non_exhaustive()
    }
}

/// The router's share of a transaction that a handler has. With a borrow instead, `Tx` would need a lifetime.
pub(super) struct Loan(Arc<Mutex<Lent>>);

impl Loan {
    pub(super) fn new(open: OpenTransaction) -> (Self, Tx) {
        let shared = Arc::new(Mutex::new(Lent { open, messages: Vec::new() }));
        let tx = Tx(Arc::clone(&shared).try_lock_owned().expect("a new mutex is unlocked"));
        (Self(shared), tx)
    }

    /// Returns `None` if the `Tx` is still in use. The transaction then rolls back when its holder drops it.
    pub(super) fn end(self) -> Option<(OpenTransaction, Vec<Posted>)> {
        let Lent { open, messages } = Arc::into_inner(self.0)?.into_inner();
        Some((open, messages))
    }
}

pub(super) fn failure(error: sqlx::Error) -> Response {
    reject(GuardError::<sqlx::Error>::from(error))
}
