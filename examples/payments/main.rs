//! A payment service that captures each payment once, even though the provider's responses are lost.
//!
//! Creating a payment intent and capturing it are separate operations, each with its own key. Captures and
//! refunds take effect outside the database, so each is claimed, executed and then recorded. After a lost
//! response or a crash, the service queries the provider before resending. Amounts are integers in minor
//! units: 1010 means 10.10.
//!
//! `cargo run --example payments -- --cluster http://127.0.0.1:7101 --db payments.sqlite`
mod money;
mod provider;
use example_common::store;

use axum::extract::{Path, State};
use axum::{Json, Router, routing::get, routing::post};
use clap::Parser;
use example_common::Options;
use money::transfer;
use provider::Provider;
use ringfence_guard::http::{GuardedAction, Rejection, StrictJson};
use ringfence_guard::protocol::{ErrorCode, Problem};
use ringfence_guard::{Command, WriteResponse};
use rusqlite::OptionalExtension;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use store::{Outcome, Store};

const TABLES: &str = "
CREATE TABLE IF NOT EXISTS payments (order_id TEXT PRIMARY KEY, amount_minor INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS movements (key TEXT PRIMARY KEY, order_id TEXT NOT NULL, amount_minor INTEGER NOT NULL, what TEXT)";
const READ: &str = "SELECT json_object('order', order_id, 'amount_minor', amount_minor, 'movements', json((
    SELECT json_group_array(json_object('what', what, 'amount_minor', amount_minor)) FROM movements m
    WHERE m.order_id = p.order_id))) FROM payments p WHERE order_id = ?1";
/// Query for the amount captured and not yet refunded.
const REMAINING_AMOUNT: &str = "SELECT coalesce(sum(amount_minor), 0) FROM movements WHERE order_id = ?1";

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Intent {
    order: String,
    amount_minor: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Refund {
    /// ID of the refund instruction. Refunds are deduplicated by this ID, not by amount.
    instruction: String,
    amount_minor: u32,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let routes = Router::new()
        .route("/v1/payments", post(create_intent))
        .route("/v1/payments/{order}", get(read))
        .route("/v1/payments/{order}/capture", post(capture))
        .route("/v1/payments/{order}/refunds", post(refund))
        .route("/provider/ledger", get(ledger));
    Store::serve(Options::parse(), TABLES, routes).await
}

async fn create_intent(store: State<Store>, action: GuardedAction, intent: StrictJson<Intent>) -> Outcome {
    let Intent { order, amount_minor } = &intent.0;
    let command = Command::new(&format!("payment/{order}"), "intend", &intent.0)?.identified_by(&[order])?;
    let row = (order.clone(), *amount_minor);
    let insert = "INSERT INTO payments VALUES (?1, ?2)";
    store
        .write(action.attempt(command)?, move |tx| {
            tx.execute(insert, row)?;
            Ok(WriteResponse::json(201, &intent.0)?)
        })
        .await
}

/// Captures a payment. Captures are deduplicated by order, even if agents use different idempotency keys.
async fn capture(store: State<Store>, Path(order): Path<String>, action: GuardedAction) -> Outcome {
    let command = Command::new(&format!("payment/{order}"), "capture", &())?.identified_by(&[&order])?;
    let attempt = action.attempt(command)?;
    let intended = "SELECT amount_minor FROM payments WHERE order_id = ?1";
    let no_intent = || {
        Problem::new(
            ErrorCode::InvalidTransition,
            "the order has no payment intent; create one with POST /v1/payments",
        )
    };
    transfer(store.0, attempt, (order, "capture".to_owned()), move |db, order| {
        Ok(db.query_row(intended, [order], |row| row.get(0)).optional()?.ok_or_else(no_intent))
    })
    .await
}

async fn refund(
    store: State<Store>,
    Path(order): Path<String>,
    action: GuardedAction,
    StrictJson(refund): StrictJson<Refund>,
) -> Outcome {
    let command = Command::new(&format!("payment/{order}"), "refund", &refund)?
        .identified_by(&[&refund.instruction])?;
    let (attempt, amount) = (action.attempt(command)?, i64::from(refund.amount_minor));
    transfer(store.0, attempt, (order, refund.instruction), move |db, order| {
        let left: i64 = db.query_row(REMAINING_AMOUNT, [order], |row| row.get(0))?;
        let rule = format!("the refund of {amount} exceeds the remaining captured amount of {left}");
        Ok(if amount <= left { Ok(-amount) } else { Err(Problem::new(ErrorCode::InvariantViolated, rule)) })
    })
    .await
}

async fn read(store: State<Store>, Path(order): Path<String>) -> Result<Json<Value>, Rejection> {
    let found = store.read(move |db| db.query_row(READ, [order], |row| row.get::<_, String>(0)).optional());
    let absent = || Problem::new(ErrorCode::NotFound, "payment not found");
    Ok(Json(serde_json::from_str(&found.await?.ok_or_else(absent)?).unwrap_or_default()))
}

/// Returns the provider's ledger for inspection.
async fn ledger(store: State<Store>) -> Result<Json<Vec<provider::Entry>>, Rejection> {
    store.read(|db| Provider::open_next_to(db.path().unwrap_or_default())?.ledger()).await.map(Json)
}
