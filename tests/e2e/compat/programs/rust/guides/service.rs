//! A shop whose prices people and agents edit. `docs/guides/guard.md` explains it.
use axum::{
    Json, Router,
    extract::{Path, State},
    http::{HeaderMap, Method, StatusCode, request::Parts},
    response::Response,
    routing::get,
};
use ringfence_guard::{
    Guard,
    cluster::Client,
    http::{ProtectLayer, Route, Writer},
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

    let pool = PgPool::connect(&env::var("DATABASE_URL")?).await?;
    postgres::sqlx::migrate(pool.begin().await?).await?;
    raw_sql("SELECT ringfence.protect('products', 'product/{id}')").execute(&pool).await?;

    let client = Client::new(env::var("RINGFENCE_URL")?.split(','), &env::var("RINGFENCE_TOKEN")?)?;
    let guard = Guard::start(move || Ok(client.clone()), "default".parse()?, pool.clone());
    guard.after_first_attempt().await;

    let routes = [
        Route::read("/products/{id}", "product/{id}").direct(),
        Route::write(Method::PUT, "/products/{id}", "product/{id}", "edit").positions(),
    ];
    let app = Router::new()
        .route("/products/{id}", get(read).put(edit))
        .layer(ProtectLayer::new(guard, routes, agent))
        .with_state(pool);

    let address = env::var("LISTEN").unwrap_or_else(|_| "127.0.0.1:8080".to_owned());
    Ok(axum::serve(TcpListener::bind(address).await?, app).await?)
}

/// Stands for the application's own login.
fn user(headers: &HeaderMap) -> Option<&'static str> {
    match headers.get("Authorization")?.as_bytes() {
        b"Bearer ann-token" => Some("ann"),
        b"Bearer bot-token" => Some("bot-pricing"),
        _ => None,
    }
}

async fn agent(request: Parts) -> Result<Option<String>, StatusCode> {
    Ok(user(&request.headers).filter(|name| name.starts_with("bot-")).map(str::to_owned))
}

async fn read(State(pool): State<PgPool>, Path(id): Path<i32>) -> Result<Json<Price>, StatusCode> {
    let select = query_scalar("SELECT cents FROM products WHERE id = $1");
    Ok(Json(Price { cents: select.bind(id).fetch_one(&pool).await.map_err(|e| status(&e))? }))
}

async fn edit(
    State(pool): State<PgPool>,
    Path(id): Path<i32>,
    headers: HeaderMap,
    writer: Writer,
    Json(price): Json<Price>,
) -> Result<Response, StatusCode> {
    user(&headers).ok_or(StatusCode::UNAUTHORIZED)?;
    writer
        .write(pool.begin().await.map_err(|e| status(&e))?, &price, async |db| {
            let update = query_scalar("UPDATE products SET cents = $2 WHERE id = $1 RETURNING cents");
            let cents = update.bind(id).bind(price.cents).fetch_one(db).await.map_err(|e| status(&e))?;
            Ok(Json(Price { cents }))
        })
        .await
}

fn status(error: &sqlx::Error) -> StatusCode {
    if matches!(error, sqlx::Error::RowNotFound) {
        return StatusCode::NOT_FOUND;
    }
    tracing::error!(%error, "a statement failed");
    StatusCode::INTERNAL_SERVER_ERROR
}
