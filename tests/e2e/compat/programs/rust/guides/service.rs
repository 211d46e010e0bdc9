//! A shop whose prices people and agents edit. `docs/guides/guard.md` explains it.
use axum::{
    Json,
    extract::{Path, State},
    http::{HeaderMap, StatusCode, request::Parts},
    response::{IntoResponse, Response},
};
use ringfence_guard::{
    Guard, GuardError,
    http::{GuardedRouter, Rejection, Tx},
    postgres,
};
use serde::{Deserialize, Serialize};
use sqlx::{PgPool, query_scalar, raw_sql};
use std::env;
use tokio::net::TcpListener;

#[derive(Serialize, Deserialize)]
struct Price {
    cents: i32,
}

#[tokio::main]
pub(crate) async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_env_filter("warn").init();

    let pool = postgres::sqlx::pool_options().connect(&env::var("DATABASE_URL")?).await?;
    postgres::sqlx::migrate(pool.begin().await?).await?;
    raw_sql("SELECT ringfence.protect_schema('shop')").execute(&pool).await?;

    let app = GuardedRouter::new()
        .direct("/products/{id}", "shop/products/{id}", read)
        .put("/products/{id}", edit)
        .with_state(pool.clone())
        .protect(Guard::from_env(pool.clone())?, pool, "shop", agent);

    let address = env::var("LISTEN").unwrap_or_else(|_| "127.0.0.1:8080".to_owned());
    Ok(axum::serve(TcpListener::bind(address).await?, app.into_make_service()).await?)
}

async fn read(State(pool): State<PgPool>, Path(id): Path<i32>) -> Result<Json<Price>, Response> {
    let select = query_scalar("SELECT cents FROM products WHERE id = $1").bind(id);
    Ok(Json(Price { cents: select.fetch_one(&pool).await.map_err(failure)? }))
}

async fn edit(
    mut tx: Tx,
    Path(id): Path<i32>,
    headers: HeaderMap,
    Json(price): Json<Price>,
) -> Result<Json<Price>, Response> {
    user(&headers).ok_or_else(|| StatusCode::UNAUTHORIZED.into_response())?;
    let update = query_scalar("UPDATE products SET cents = $2 WHERE id = $1 RETURNING cents");
    let cents = update.bind(id).bind(price.cents).fetch_one(&mut *tx).await.map_err(failure)?;
    Ok(Json(Price { cents }))
}

/// Returns the account of an agent, and `None` for a person.
async fn agent(request: Parts) -> Result<Option<String>, StatusCode> {
    Ok(user(&request.headers).filter(|name| name.starts_with("bot-")).map(str::to_owned))
}

/// Stands for the application's own login.
fn user(headers: &HeaderMap) -> Option<&'static str> {
    match headers.get("Authorization")?.as_bytes() {
        b"Bearer ann-token" => Some("ann"),
        b"Bearer bot-token" => Some("bot-pricing"),
        _ => None,
    }
}

fn failure(error: sqlx::Error) -> Response {
    if matches!(error, sqlx::Error::RowNotFound) {
        return StatusCode::NOT_FOUND.into_response();
    }
    Rejection::from(GuardError::from(error)).into_response()
}
