//! The shop, whose routes people and agents share.
use axum::{
    Json, Router,
    extract::{FromRequestParts, Path, State},
    http::{Method, StatusCode, header::AUTHORIZATION, request::Parts},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use ringfence_guard::{
    Guard,
    cluster::{Client, StartingGuard},
    http::{ProtectLayer, Route, Writer},
    postgres,
};
use serde::{Deserialize, Serialize};
use sqlx::{PgPool, query_scalar, raw_sql};

const TABLE: &str = "CREATE TABLE IF NOT EXISTS products (id serial PRIMARY KEY, cents integer NOT NULL)";

#[derive(Serialize, Deserialize)]
pub(crate) struct Price {
    pub(crate) cents: i32,
}

pub(crate) async fn start(database: &str, client: Client) -> anyhow::Result<Router> {
    let pool = postgres::sqlx::pool_options().connect(database).await?;
    raw_sql(TABLE).execute(&pool).await?;

    postgres::sqlx::migrate(pool.begin().await?).await?;
    raw_sql("SELECT ringfence.protect('products', 'product/{id}')").execute(&pool).await?;

    let guard = Guard::start(move || Ok(client.clone()), "default".parse()?, pool.clone());
    // A read has no `ETag` until the guard has connected, which usually takes a moment.
    guard.after_first_attempt().await;
    Ok(router(guard, pool))
}

fn router(guard: StartingGuard, pool: PgPool) -> Router {
    let routes = [
        Route::read("/products/{id}", "product/{id}"),
        Route::write(Method::PUT, "/products/{id}", "product/{id}", "edit"),
        Route::write(Method::POST, "/products", "products/new", "create").creates(),
    ];
    Router::new()
        .route("/products", post(create))
        .route("/products/{id}", get(read).put(edit))
        .layer(ProtectLayer::new(guard, routes, agent))
        .with_state(pool)
}

async fn agent(mut request: Parts) -> Result<Option<String>, StatusCode> {
    match User::from_request_parts(&mut request, &()).await {
        Ok(User(name)) => Ok(name.starts_with("bot-").then(|| name.to_owned())),
        Err(StatusCode::UNAUTHORIZED) => Ok(None),
        Err(failure) => Err(failure),
    }
}

async fn read(State(pool): State<PgPool>, Path(id): Path<i32>) -> Result<Json<Price>, Failure> {
    let select = query_scalar("SELECT cents FROM products WHERE id = $1");
    Ok(Json(Price { cents: select.bind(id).fetch_one(&pool).await? }))
}

async fn edit(
    State(pool): State<PgPool>,
    Path(id): Path<i32>,
    _: User,
    writer: Writer,
    Json(price): Json<Price>,
) -> Result<Response, Failure> {
    writer
        .write(pool.begin().await?, &price, async |db| {
            let update = query_scalar("UPDATE products SET cents = $2 WHERE id = $1 RETURNING cents");
            Ok(Json(Price { cents: update.bind(id).bind(price.cents).fetch_one(db).await? }))
        })
        .await
}

async fn create(
    State(pool): State<PgPool>,
    _: User,
    writer: Writer,
    Json(price): Json<Price>,
) -> Result<Response, Failure> {
    writer
        .write(pool.begin().await?, &price, async |db| {
            let insert = query_scalar("INSERT INTO products (cents) VALUES ($1) RETURNING id");
            Ok(Json::<i32>(insert.bind(price.cents).fetch_one(db).await?))
        })
        .await
}

/// Stands for the application's own login.
struct User(&'static str);

impl<S: Sync> FromRequestParts<S> for User {
    type Rejection = StatusCode;

    async fn from_request_parts(request: &mut Parts, _: &S) -> Result<Self, StatusCode> {
        match request.headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()) {
            Some("Bearer ann-token") => Ok(Self("ann")),
            Some("Bearer bot-token") => Ok(Self("bot-pricing")),
            _ => Err(StatusCode::UNAUTHORIZED),
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct Failure(#[from] sqlx::Error);

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        if matches!(self.0, sqlx::Error::RowNotFound) {
            return StatusCode::NOT_FOUND.into_response();
        }
        tracing::error!(error = %self, "a statement failed");
        StatusCode::INTERNAL_SERVER_ERROR.into_response()
    }
}
