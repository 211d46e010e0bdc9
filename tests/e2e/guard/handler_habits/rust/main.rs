//! The handler habits on axum and sqlx. `../README.md` describes the routes, and `../table.py` the habits.
mod router;

use axum::{
    Json, Router,
    extract::{Path, State},
    http::{HeaderMap, Method, StatusCode, request::Parts},
    response::{IntoResponse, Response},
    routing::{get, patch},
};
use ringfence_guard::http::{ProtectLayer, Route, Writer};
use serde_json::{Value, json};
use sqlx::{Connection, PgConnection, PgPool, query, query_scalar};
use std::{
    collections::BTreeMap,
    env,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
};
use tokio::net::TcpListener;

const HABIT_PATH: &str = "/orders/{id}/{habit}";
const EDIT: &str = "UPDATE orders SET text = 'new' WHERE id = $1";
const READ: &str = "SELECT text FROM orders WHERE id = $1";

#[derive(Clone)]
struct Service {
    pool: PgPool,
    seen: Arc<Mutex<BTreeMap<i32, String>>>,
}

struct Failure(sqlx::Error);

impl From<sqlx::Error> for Failure {
    fn from(error: sqlx::Error) -> Self {
        Self(error)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (StatusCode::INTERNAL_SERVER_ERROR, self.0.to_string()).into_response()
    }
}

async fn run(db: &mut PgConnection, sql: &'static str, id: i32) -> Result<(), Failure> {
    Ok(query(sql).bind(id).execute(db).await.map(drop)?)
}

async fn tag(db: &mut PgConnection, id: i32, name: &str) -> Result<(), Failure> {
    Ok(query("INSERT INTO tags VALUES ($1, $2)").bind(id).bind(name).execute(db).await.map(drop)?)
}

async fn take_number(db: &mut PgConnection, id: i32) -> Result<(), Failure> {
    let next: i32 =
        query_scalar("SELECT coalesce(max(number), 0) + 1 FROM orders").fetch_one(&mut *db).await?;
    Ok(query("UPDATE orders SET number = $2 WHERE id = $1")
        .bind(id)
        .bind(next)
        .execute(db)
        .await
        .map(drop)?)
}

async fn number_under_lock(db: &mut PgConnection, id: i32, has_transaction: bool) -> Result<(), Failure> {
    run(db, "SELECT pg_advisory_lock($1)", 7).await?;
    if has_transaction {
        let mut transaction = db.begin().await?;
        take_number(&mut transaction, id).await?;
        transaction.commit().await?;
    } else {
        take_number(db, id).await?;
    }
    run(db, "SELECT pg_advisory_unlock($1)", 7).await?;
    run(db, "SELECT pause($1)", id).await
}

async fn nest(db: &mut PgConnection, id: i32) -> Result<(), Failure> {
    let mut outer = db.begin().await?;
    run(&mut outer, EDIT, id).await?;
    let mut inner = outer.begin().await?;
    tag(&mut inner, id, "inner").await?;
    if tag(&mut inner, id, "taken").await.is_ok() {
        inner.commit().await?;
    } else {
        inner.rollback().await?;
    }
    tag(&mut outer, id, "outer").await?;
    Ok(outer.commit().await?)
}

async fn abandon_edit(db: &mut PgConnection, id: i32) -> Result<(), Failure> {
    let mut transaction = db.begin().await?;
    run(&mut transaction, EDIT, id).await?;
    Ok(transaction.rollback().await?)
}

impl Service {
    async fn handle(
        &self,
        db: &mut PgConnection,
        (id, habit): (i32, &str),
        headers: &HeaderMap,
    ) -> Result<(StatusCode, Json<Value>), Failure> {
        let mut status = StatusCode::OK;
        match habit {
            "own_if_match" if headers.get("if-match").is_some_and(|tag| tag != "W/\"old\"") => {
                status = StatusCode::PRECONDITION_FAILED;
            }
            "edit" | "own_if_match" => run(db, EDIT, id).await?,
            "empty" => {}
            "read_only" => run(db, READ, id).await?,
            "next_number" | "next_number_autocommit" => {
                number_under_lock(db, id, habit == "next_number").await?;
            }
            "ignored_failure" => {
                run(db, EDIT, id).await?;
                tag(db, id, "taken").await.ok();
            }
            "caught_duplicate" => {
                if tag(db, id, "taken").await.is_err() {
                    tag(db, id, "other").await?;
                }
            }
            "nested" => nest(db, id).await?,
            "rolled_back" => {
                abandon_edit(db, id).await?;
                tag(db, id, "after").await?;
            }
            "error_after_commit" => {
                run(db, EDIT, id).await?;
                status = StatusCode::UNPROCESSABLE_ENTITY;
            }
            "pool_helper" | "pool_function" => {
                run(db, READ, id).await?;
                let sql = if habit == "pool_helper" {
                    "INSERT INTO fees VALUES ($1)"
                } else {
                    "SELECT take_fee($1)"
                };
                query(sql).bind(id).execute(&self.pool).await?;
            }
            "delayed_read" => {
                abandon_edit(db, id).await?;
                #[expect(
                    clippy::disallowed_methods,
                    reason = "the habit is a task that outlives its request"
                )]
                tokio::spawn(self.clone().read_later(id));
                status = StatusCode::UNPROCESSABLE_ENTITY;
            }
            _ => status = StatusCode::NOT_FOUND,
        }
        Ok((status, Json(json!({}))))
    }

    async fn read_later(self, id: i32) -> Result<(), sqlx::Error> {
        let text = query_scalar(READ).bind(id).fetch_one(&self.pool).await?;
        self.seen.lock().unwrap_or_else(PoisonError::into_inner).insert(id, text);
        Ok(())
    }
}

async fn unguarded(
    State(service): State<Service>,
    Path((id, habit)): Path<(i32, String)>,
    headers: HeaderMap,
) -> Result<(StatusCode, Json<Value>), Failure> {
    let mut db = service.pool.acquire().await?;
    service.handle(&mut db, (id, &habit), &headers).await
}

async fn guarded(
    State(service): State<Service>,
    Path((id, habit)): Path<(i32, String)>,
    headers: HeaderMap,
    writer: Writer,
) -> Result<Response, Failure> {
    let transaction = service.pool.begin().await?;
    writer.write(transaction, json!({}), async |db| service.handle(db, (id, &habit), &headers).await).await
}

async fn checked(
    State(service): State<Service>,
    Path(id): Path<i32>,
    writer: Writer,
) -> Result<Response, Failure> {
    let transaction = service.pool.begin().await?;
    writer.write(transaction, json!({}), async |db| take_fee(db, id).await).await
}

async fn take_fee(db: &mut PgConnection, id: i32) -> Result<(StatusCode, Json<Value>), Failure> {
    query("SELECT take_fee($1)").bind(id).execute(db).await?;
    Ok((StatusCode::OK, Json(json!({}))))
}

async fn copy(
    State(service): State<Service>,
    Path(id): Path<i32>,
    headers: HeaderMap,
    writer: Writer,
) -> Result<Response, Failure> {
    let transaction = service.pool.begin().await?;
    let account = account_in(&headers);
    writer
        .write(transaction, json!({"account": account}), async |db| insert_copy(db, id, account).await)
        .await
}

fn account_in(headers: &HeaderMap) -> &str {
    headers.get("x-account").and_then(|value| value.to_str().ok()).unwrap_or("none")
}

async fn insert_copy(db: &mut PgConnection, id: i32, account: &str) -> Result<Response, Failure> {
    query("INSERT INTO orders VALUES ($1, $2)").bind(-id).bind(account).execute(db).await?;
    Ok(([("cache-control", "no-store")], Json(json!({}))).into_response())
}

async fn read_by_slug(Path(slug): Path<String>) -> impl IntoResponse {
    (slug.strip_prefix("no-").map(|id| [("ringfence-resource", format!("order/{id}"))]), ())
}

async fn seen(State(service): State<Service>, Path(id): Path<i32>) -> Result<Json<Value>, StatusCode> {
    let text = service.seen.lock().unwrap_or_else(PoisonError::into_inner).get(&id).cloned();
    Ok(Json(json!({"text": text.ok_or(StatusCode::NOT_FOUND)?})))
}

async fn agent(request: Parts) -> Result<Option<String>, StatusCode> {
    Ok(request.headers.get("authorization").is_some_and(|it| it == "bot").then(|| "bot".to_owned()))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // sqlx accepts a URL without a host only if the user is in the query too.
    let pool = ringfence_guard::postgres::sqlx::pool_options()
        .connect(&format!("postgres://?{}", env::var("DATABASE_DSN")?.replace(' ', "&")))
        .await?;
    let service = Service { pool: pool.clone(), seen: Arc::default() };
    let address = SocketAddr::from(([127, 0, 0, 1], env::var("PORT")?.parse::<u16>()?));
    let router = Router::new().route("/orders/{id}", get(())).route("/orders/{id}/seen", get(seen));
    let router = if env::var_os("UNGUARDED").is_some() {
        router.route(HABIT_PATH, patch(unguarded))
    } else {
        let nodes: Vec<_> = env::var("RINGFENCE_URL")?.split(',').map(str::to_owned).collect();
        let guard = example_common::guard(&nodes, None, "default".parse()?, pool).await?;
        if env::args().any(|argument| argument == "router") {
            let app = router::application(guard, service);
            return Ok(axum::serve(TcpListener::bind(address).await?, app.into_make_service()).await?);
        }

        let routes = [
            Route::read("/orders/{id}", "order/{id}").direct(),
            Route::named_by_response("/slugs/{slug}"),
            Route::write(Method::PATCH, "/checked/{id}", "order/{id}", "edit").positions(),
            Route::write(Method::PATCH, "/copies/{id}", "copy/{id}", "copy"),
            Route::write(Method::PATCH, "/stored-copies/{id}", "copy/{id}", "copy").store_response(),
            Route::write(Method::PATCH, HABIT_PATH, "order/{id}", "edit").without_positions(),
        ];
        let router = router.route("/slugs/{slug}", get(read_by_slug)).route("/checked/{id}", patch(checked));
        let router = router.route("/copies/{id}", patch(copy)).route("/stored-copies/{id}", patch(copy));
        router.route(HABIT_PATH, patch(guarded)).layer(ProtectLayer::new(guard, routes, agent))
    };

    example_common::serve(address, router.with_state(service)).await
}
