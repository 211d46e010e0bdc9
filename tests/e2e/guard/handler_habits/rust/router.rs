//! The same habits on `GuardedRouter`.
use super::{Failure, HABIT_PATH, Service, account_in, agent, insert_copy, read_by_slug, seen, take_fee};
use axum::{
    Json,
    extract::{Path, State},
    http::{HeaderMap, StatusCode},
    response::Response,
    routing::get,
};
use ringfence_guard::{
    Guard,
    http::{GuardedRouter, ProtectedRouter, Tx},
};
use serde_json::Value;

async fn guarded(
    mut tx: Tx,
    State(service): State<Service>,
    Path((id, habit)): Path<(i32, String)>,
    headers: HeaderMap,
) -> Result<(StatusCode, Json<Value>), Failure> {
    service.handle(&mut tx, (id, &habit), &headers).await
}

async fn checked(mut tx: Tx, Path(id): Path<i32>) -> Result<(StatusCode, Json<Value>), Failure> {
    take_fee(&mut tx, id).await
}

async fn copy(mut tx: Tx, Path(id): Path<i32>, headers: HeaderMap) -> Result<Response, Failure> {
    insert_copy(&mut tx, id, account_in(&headers)).await
}

pub(crate) fn application(guard: Guard, service: Service) -> ProtectedRouter {
    let pool = service.pool.clone();
    GuardedRouter::new()
        .direct("/orders/{id}", "order/{id}", ())
        .named_by_response("/slugs/{slug}", read_by_slug)
        .route("/orders/{id}/seen", get(seen))
        .patch(HABIT_PATH, guarded)
        .patch("/checked/{id}", checked)
        .with(|route| route.resource("order/{id}"))
        .patch("/copies/{id}", copy)
        .with(|route| route.resource("copy/{id}"))
        .patch("/stored-copies/{id}", copy)
        .with(|route| route.resource("copy/{id}").store_response())
        .with_state(service)
        .protect(guard, pool, "order", agent)
}
