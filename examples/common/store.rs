//! A SQLite database protected by the guard.
use crate::Options;
use axum::Router;
use ringfence_guard::http::{Rejection, run_to_end};
use ringfence_guard::{Attempt, Done, Guard, GuardError, Write, WriteResponse, sqlite};
use rusqlite::Connection;
use std::error::Error;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// An error of the guard or the database.
pub type Failure = GuardError<rusqlite::Error>;
/// The result of a write handler.
pub type Outcome = Result<Done, Rejection>;

/// A guard with its SQLite database.
#[derive(Clone)]
pub struct Store {
    /// The guard.
    pub guard: Guard,
    db: Arc<Mutex<Connection>>,
}

impl Store {
    /// Creates the tables and serves `routes` until the process stops.
    pub async fn serve(options: Options, tables: &str, routes: Router<Self>) -> Result<(), Box<dyn Error>> {
        let db = sqlite::open(&options.db)?;
        db.execute_batch(tables)?;
        let db = Arc::new(Mutex::new(db));
        let guard = options.guard(Arc::clone(&db)).await?;
        options.serve(guard.clone(), routes.with_state(Self { guard, db })).await
    }

    /// Locks the connection.
    pub fn db(&self) -> MutexGuard<'_, Connection> {
        self.db.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `write` and commits its changes atomically with the idempotency record.
    pub async fn write<W>(&self, attempt: Attempt, write: W) -> Outcome
    where
        W: FnOnce(&mut Write<sqlite::Transaction<'_>>) -> Result<WriteResponse, Failure> + Send + 'static,
    {
        let store = self.clone();
        run_to_end(move || store.guard.write(sqlite::begin(&mut store.db())?, &attempt, write)).await
    }

    /// Runs a query on a blocking thread.
    pub async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, Rejection> {
        let store = self.clone();
        run_to_end(move || Ok::<_, Failure>(read(&store.db())?)).await
    }
}
