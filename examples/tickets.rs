//! A ticket service that creates one ticket per event, however many agents report it.
//!
//! An `Idempotency-Key` identifies retries of one request, but cannot show that two agents are reporting the
//! same alert. The event's source and ID therefore form a business key, which is unique in the ticket
//! database. A duplicate request returns the first ticket with `Ringfence-Outcome: reused`, without
//! commenting on it or reopening it.
//!
//! `cargo run --example tickets -- --cluster http://127.0.0.1:7101 --db tickets.sqlite`
use example_common::store;

use axum::extract::{Path, State};
use axum::{Json, Router, routing::get};
use clap::Parser;
use example_common::Options;
use ringfence_guard::http::{GuardedAction, Rejection, StrictJson};
use ringfence_guard::{Command, WriteResponse};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use store::{Outcome, Store};

const TABLES: &str =
    "CREATE TABLE IF NOT EXISTS tickets (id INTEGER PRIMARY KEY, queue TEXT NOT NULL, source TEXT NOT NULL,
    source_event_id TEXT NOT NULL, title TEXT NOT NULL, UNIQUE (queue, source, source_event_id))";
const CREATE: &str =
    "INSERT INTO tickets (queue, source, source_event_id, title) VALUES (?1, ?2, ?3, ?4) RETURNING id";
const LIST: &str = "SELECT id, source, source_event_id, title FROM tickets WHERE queue = ?1 ORDER BY id";

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct NewTicket {
    /// System that reported the event, such as `alertmanager`. Identifies the event together with
    /// `source_event_id`.
    source: String,
    source_event_id: String,
    /// Display title, which is not used for deduplication.
    title: String,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let routes = Router::new().route("/v1/queues/{queue}/tickets", get(list).post(create));
    Store::serve(Options::parse(), TABLES, routes).await
}

async fn list(store: State<Store>, Path(queue): Path<String>) -> Result<Json<Vec<Value>>, Rejection> {
    let tickets = store.read(move |db| {
        let mut tickets = db.prepare_cached(LIST)?;
        let ticket = |row: &rusqlite::Row<'_>| {
            let (id, source, event, title): (i64, String, String, String) =
                (row.get(0)?, row.get(1)?, row.get(2)?, row.get(3)?);
            Ok(json!({"id": id, "source": source, "source_event_id": event, "title": title}))
        };
        tickets.query_map([queue], ticket)?.collect()
    });
    tickets.await.map(Json)
}

async fn create(
    store: State<Store>,
    Path(queue): Path<String>,
    action: GuardedAction,
    StrictJson(ticket): StrictJson<NewTicket>,
) -> Outcome {
    let command = Command::new(&format!("ticket-queue/{queue}"), "create", &ticket)?
        .identified_by(&[&ticket.source, &ticket.source_event_id])?;
    store
        .write(action.attempt(command)?, move |tx| {
            let NewTicket { source, source_event_id, title } = ticket;
            let id: i64 =
                tx.query_row(CREATE, (queue, &source, &source_event_id, &title), |row| row.get(0))?;
            Ok(WriteResponse::json(201, &json!({"id": id, "title": title}))?)
        })
        .await
}
