//! The same service without the guard: the last write wins, with no version check, authorization or
//! deduplication. `ringfence collide` must report it as unsafe.
use super::{JSON, READ, TABLE, row};
use axum::extract::{Path, State};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router, routing::get};
use ringfence_guard::{Version, http::Versioned};
use rusqlite::{Connection, OptionalExtension};
use serde_json::Value;
use std::sync::{Arc, Mutex, PoisonError};

const WRITE: &str = "INSERT INTO policies VALUES (?1, 1, ?2)
    ON CONFLICT (id) DO UPDATE SET version = version + 1, body = excluded.body";
const MERGE: &str = "UPDATE policies SET version = version + 1, body = json_patch(body, ?2) WHERE id = ?1";

type Db = Arc<Mutex<Connection>>;
type Outcome = Result<Response, StatusCode>;

/// Creates the table and returns the routes.
pub fn router(db: Connection) -> rusqlite::Result<Router> {
    db.execute(TABLE, [])?;
    let methods = get(read).put(write).patch(write).delete(delete);
    let routes = Router::new().route("/v1/notification-policies/{id}", methods);
    Ok(routes.with_state(Arc::new(Mutex::new(db))))
}

async fn read(State(db): State<Db>, Path(id): Path<String>) -> Outcome {
    let db = db.lock().unwrap_or_else(PoisonError::into_inner);
    let found = db.query_row(READ, [id], row::<String>).optional().map_err(failed)?;
    let (version, body): (Version, _) = found.ok_or(StatusCode::NOT_FOUND)?;
    Ok(Versioned(version, (JSON, body)).into_response())
}

async fn write(State(db): State<Db>, Path(id): Path<String>, method: Method, body: Json<Value>) -> Outcome {
    let sql = if method == Method::PATCH { MERGE } else { WRITE };
    db.lock()
        .unwrap_or_else(PoisonError::into_inner)
        .execute(sql, (&id, body.to_string()))
        .map_err(failed)?;
    read(State(db), Path(id)).await
}

async fn delete(State(db): State<Db>, Path(id): Path<String>) -> Outcome {
    let db = db.lock().unwrap_or_else(PoisonError::into_inner);
    db.execute(WRITE, (id, None::<String>)).map_err(failed)?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn failed(_: rusqlite::Error) -> StatusCode {
    StatusCode::INTERNAL_SERVER_ERROR
}
