//! The Rust service of `sdk_guard.py`: the shop of `docs/guides/guard.md`, with and without its guard.
use axum::{
    Json, Router,
    extract::{Path, State},
    http::{HeaderMap, StatusCode, request::Parts},
    routing::put,
};
use ringfence_guard::{
    Guard,
    http::{GuardedRouter, Tx},
    postgres,
};
use serde::{Deserialize, Serialize};
use sqlx::{PgConnection, PgPool, postgres::PgPoolOptions, query, query_scalar};
use std::env;
use tokio::net::TcpListener;

const INSERT_RECORD: &str = "INSERT INTO records VALUES ('bot', $1, $2, 200, '[]', $3)";

#[derive(Serialize, Deserialize)]
struct Price {
    cents: i32,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_env_filter("warn").init();
    let (url, connections) = (env::var("DATABASE_URL")?, env::var("CONNECTIONS")?.parse()?);
    let listener = TcpListener::bind(("127.0.0.1", env::var("PORT")?.parse::<u16>()?)).await?;

    if env::var_os("RINGFENCE_URL").is_none() {
        let pool = PgPoolOptions::new().max_connections(connections).connect(&url).await?;
        let app = Router::new().route("/products/{id}", put(edit_with_record)).with_state(pool);
        return Ok(axum::serve(listener, app).await?);
    }

    let pool = postgres::sqlx::pool_options().max_connections(connections).connect(&url).await?;
    let app = GuardedRouter::new()
        .direct("/products/{id}", "shop/products/{id}", read)
        .put("/products/{id}", edit)
        .with_state(pool.clone())
        .protect(Guard::from_env(pool.clone())?, pool, "shop", agent);
    Ok(axum::serve(listener, app.into_make_service()).await?)
}

async fn read(State(pool): State<PgPool>, Path(id): Path<i32>) -> Result<Json<Price>, StatusCode> {
    let select = query_scalar("SELECT cents FROM products WHERE id = $1").bind(id);
    Ok(Json(Price { cents: select.fetch_one(&pool).await.map_err(failure)? }))
}

async fn update(db: &mut PgConnection, id: i32, cents: i32) -> Result<Json<Price>, StatusCode> {
    let update = query_scalar("UPDATE products SET cents = $2 WHERE id = $1 RETURNING cents");
    Ok(Json(Price { cents: update.bind(id).bind(cents).fetch_one(db).await.map_err(failure)? }))
}

async fn edit(mut tx: Tx, Path(id): Path<i32>, Json(price): Json<Price>) -> Result<Json<Price>, StatusCode> {
    update(&mut tx, id, price.cents).await
}

async fn edit_with_record(
    State(pool): State<PgPool>,
    Path(id): Path<i32>,
    headers: HeaderMap,
    Json(price): Json<Price>,
) -> Result<Json<Price>, StatusCode> {
    let key = headers.get("idempotency-key").and_then(|key| key.to_str().ok());
    let body = serde_json::to_string(&price).map_err(failure)?;

    let mut transaction = pool.begin().await.map_err(failure)?;
    let insert = query(INSERT_RECORD).bind(key).bind(&body).bind(body.as_bytes());
    insert.execute(&mut *transaction).await.map_err(failure)?;
    let response = update(&mut transaction, id, price.cents).await?;
    transaction.commit().await.map_err(failure)?;
    Ok(response)
}

async fn agent(request: Parts) -> Result<Option<String>, StatusCode> {
    Ok(request.headers.contains_key("authorization").then(|| "bot".to_owned()))
}

fn failure(error: impl std::error::Error) -> StatusCode {
    tracing::error!(%error, "a request failed");
    StatusCode::INTERNAL_SERVER_ERROR
}
