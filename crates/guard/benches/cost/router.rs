//! Sends the same write through `Writer` and through `GuardedRouter`, in turns, so that background load affects both.
#![expect(clippy::unwrap_used, reason = "a panic fails the benchmark and reports the cause")]
use axum::{
    Json, Router,
    body::Body,
    extract::{Path, Request, State},
    http::{Method, StatusCode, request::Parts},
    response::Response,
    routing::get,
};
use ringfence_guard::{
    http::{GuardedRouter, ProtectLayer, Route, Tx, Writer},
    postgres,
    testing::TestGrants,
};
use ringfence_testkit::postgres::{dsn, empty_database};
use sqlx::{PgConnection, PgPool, query, raw_sql};
use std::time::{Duration, Instant};
use tower_service::Service;

const PATH: &str = "/products/{id}";
const RESOURCE: &str = "shop/products/{id}";
const TABLE: &str = "CREATE TABLE products (id integer PRIMARY KEY, cents integer NOT NULL);
    INSERT INTO products VALUES (1, 0);
    SELECT ringfence.protect_schema('shop')";
const POSITION: &str = "ringfence-read-position";
/// Unmeasured writes, during which PostgreSQL caches its plans.
const WARM: usize = 50;
const WRITES: usize = 500;

/// The p50 latencies of one caller's writes.
pub(crate) struct Medians {
    pub(crate) caller: &'static str,
    pub(crate) writer: Duration,
    pub(crate) router: Duration,
}

async fn update(db: &mut PgConnection, id: i32, cents: i32) -> Result<Json<i32>, StatusCode> {
    let update = query("UPDATE products SET cents = $2 WHERE id = $1").bind(id).bind(cents);
    update.execute(db).await.map(|_| Json(cents)).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
}

async fn with_writer(
    State(pool): State<PgPool>,
    Path(id): Path<i32>,
    writer: Writer,
    Json(cents): Json<i32>,
) -> Result<Response, StatusCode> {
    writer.write(pool.begin().await.unwrap(), cents, async |db| update(db, id, cents).await).await
}

async fn with_tx(mut tx: Tx, Path(id): Path<i32>, Json(cents): Json<i32>) -> Result<Json<i32>, StatusCode> {
    update(&mut tx, id, cents).await
}

async fn agent(head: Parts) -> Result<Option<String>, StatusCode> {
    Ok(head.headers.contains_key("ringfence-grant").then(|| "bot".to_owned()))
}

/// Times one write. With a grant, it is an agent's, whose read is not measured.
async fn time_write(
    app: &mut impl Service<Request, Response = Response, Error = !>,
    grant: Option<&str>,
    number: usize,
) -> Duration {
    let mut write = Request::put("/products/1").header("content-type", "application/json");
    if let Some(grant) = grant {
        let read = Request::get("/products/1").header("ringfence-grant", grant).body(Body::empty()).unwrap();
        let Ok(read) = app.call(read).await;
        write = write
            .header("ringfence-grant", grant)
            .header("idempotency-key", format!("the-key-of-write-number-{number}"))
            .header(POSITION, &read.headers()[POSITION]);
    }
    let write = write.body(Body::from(number.to_string())).unwrap();

    let start = Instant::now();
    let Ok(response) = app.call(write).await;
    let elapsed = start.elapsed();
    assert_eq!(response.status(), StatusCode::OK);
    elapsed
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.drain(..WARM);
    times.sort();
    times[times.len() / 2]
}

pub(crate) async fn measure() -> Vec<Medians> {
    let url = format!("postgres://?{}", dsn(&empty_database().await).replace(' ', "&"));
    let pool = postgres::sqlx::pool_options().connect(&url).await.unwrap();
    postgres::sqlx::migrate(pool.begin().await.unwrap()).await.unwrap();
    raw_sql(TABLE).execute(&pool).await.unwrap();

    let grants = TestGrants::default();
    let (guard, grant) = (grants.guard().with_lookups(pool.clone()), grants.grant(&["shop/**"]));
    let routes =
        [Route::read(PATH, RESOURCE).direct(), Route::write(Method::PUT, PATH, RESOURCE, "edit").positions()];
    let mut writer: Router = Router::new()
        .route(PATH, get(()).put(with_writer))
        .layer(ProtectLayer::new(guard.clone(), routes, agent))
        .with_state(pool.clone());
    let mut router = GuardedRouter::new()
        .direct(PATH, RESOURCE, ())
        .put(PATH, with_tx)
        .protect(guard, pool, "shop", agent);

    let mut medians = Vec::new();
    for (caller, grant) in [("a person", None), ("an agent", Some(grant.as_str()))] {
        let (mut of_writer, mut of_router) = (Vec::new(), Vec::new());
        for turn in 0..WARM + WRITES {
            of_writer.push(time_write(&mut writer, grant, 2 * turn + 1).await);
            of_router.push(time_write(&mut router, grant, 2 * turn + 2).await);
        }
        medians.push(Medians { caller, writer: median(of_writer), router: median(of_router) });
    }
    medians
}
