//! When a `Tx` begins, commits and rolls back.
use super::shop::{CONNECTIONS, PERSON, PRODUCT, Price, Shop, edit, products, send, set_price};
use axum::{
    Json,
    extract::{FromRequestParts, Path},
    http::{StatusCode, request::Parts},
};
use ringfence_guard::http::Tx;
use serde_json::json;
use sqlx::{PgPool, query};
use std::{future::pending, sync::Arc};
use tokio::{
    sync::{Barrier, Notify, mpsc},
    task::JoinSet,
};

const PUT: &str = "PUT /products/1";

#[tokio::test]
async fn an_agent_writes_once_and_never_over_an_edit_that_it_has_not_read() {
    let shop = Shop::start(products().put(PRODUCT, edit)).await;
    let stale = shop.after_reading("/products/1").await;
    let saved = shop.send(PUT, PERSON, r#"{"cents": 200}"#).await;
    assert_eq!((saved.status, saved.body), (200, json!({"cents": 200})));
    assert!(saved.headers.keys().all(|name| !name.as_str().starts_with("ringfence-")));

    assert_eq!(shop.send(PUT, &stale, r#"{"cents": 90}"#).await.status, 412);
    assert_eq!(shop.send(PUT, &shop.agent_of("shop/**"), r#"{"cents": 90}"#).await.status, 428);
    assert_eq!(shop.send(PUT, &shop.agent_of("shop/products/2"), r#"{"cents": 90}"#).await.status, 403);
    assert_eq!(shop.price().await, 200);

    let fresh = shop.after_reading("/products/1").await;
    assert_eq!(shop.send(PUT, &fresh, r#"{"cents": 180}"#).await.status, 200);
    assert_eq!(shop.price().await, 180);

    shop.send(PUT, PERSON, r#"{"cents": 300}"#).await;
    let replay = shop.send(PUT, &fresh, r#"{"cents": 180}"#).await;
    assert_eq!((replay.status, replay.body), (200, json!({"cents": 180})));
    assert_eq!(shop.price().await, 300);
}

/// Raises the price by 1, and then returns `status` in the given variant.
async fn end_with(
    mut tx: Tx,
    Json((variant, status)): Json<(String, u16)>,
) -> axum::response::Result<StatusCode> {
    query("UPDATE products SET cents = cents + 1 WHERE id = 1").execute(&mut *tx).await.unwrap();
    if variant == "aborted" {
        query("SELECT 1 / 0").execute(&mut *tx).await.unwrap_err();
    }
    let status = StatusCode::from_u16(status).unwrap();
    if variant == "err" { Err(status.into()) } else { Ok(status) }
}

#[tokio::test]
async fn commits_only_on_ok_with_a_status_below_400() {
    let shop = Shop::start(products().put(PRODUCT, end_with)).await;
    for (variant, status, to_person, to_agent, is_saved) in [
        ("ok", 204, 204, 204, true),
        ("ok", 303, 303, 303, true),
        ("ok", 422, 422, 422, false),
        ("err", 409, 409, 409, false),
        // An agent would take a redirect for a commit.
        ("err", 303, 303, 500, false),
        ("aborted", 200, 500, 500, false),
    ] {
        let (body, before) = (json!([variant, status]).to_string(), shop.price().await);
        assert_eq!(shop.send(PUT, PERSON, &body).await.status, to_person, "{body}");
        let agent = shop.after_reading("/products/1").await;
        assert_eq!(shop.send(PUT, &agent, &body).await.status, to_agent, "{body}");
        assert_eq!(shop.price().await - before, if is_saved { 2 } else { 0 }, "{body}");
    }
}

#[tokio::test]
async fn a_commit_that_fails_still_fences_out_the_former_holder() {
    async fn link(mut tx: Tx, Json(product): Json<i32>) -> Result<(), StatusCode> {
        query("INSERT INTO links VALUES ($1)").bind(product).execute(&mut *tx).await.unwrap();
        Ok(())
    }

    let shop = Shop::start(products().post("/links", link)).await;
    let table = "CREATE TABLE links (product integer REFERENCES products DEFERRABLE INITIALLY DEFERRED)";
    query(table).execute(&shop.pool).await.unwrap();
    let position = shop.after_reading("/products/1").await.pop().unwrap();
    let holder = |fence| [shop.holder_of("shop/**", fence), vec![position.clone()]].concat();

    assert_eq!(shop.send("POST /links", &holder(5), "1").await.status, 200);
    assert_eq!(shop.send("POST /links", &holder(6), "404").await.status, 500);
    assert_eq!(shop.send("POST /links", &holder(5), "1").await.body["error"], "stale_fence");
    assert_eq!(shop.send("POST /links", &holder(6), "1").await.status, 200);
}

#[tokio::test]
async fn a_tx_that_outlives_its_handler_saves_nothing() {
    let (sender, mut kept) = mpsc::unbounded_channel();
    let keep = move |mut tx: Tx| async move {
        set_price(&mut tx, 1, 1).await;
        sender.send(tx).unwrap();
        Ok::<_, StatusCode>(())
    };
    let shop = Shop::start(products().put(PRODUCT, keep)).await;

    for headers in [PERSON, &shop.after_reading("/products/1").await] {
        assert_eq!(shop.send(PUT, headers, "").await.status, 500);
        let mut tx = kept.recv().await.unwrap();
        set_price(&mut tx, 1, 2).await;
        drop(tx);
        assert_eq!(shop.price().await, 100);
    }
}

#[tokio::test]
async fn a_task_that_the_handler_awaits_can_use_the_tx() {
    async fn delegate(mut tx: Tx) -> Result<(), StatusCode> {
        let mut tasks = JoinSet::new();
        tasks.spawn(async move { set_price(&mut tx, 1, 7).await });
        tasks.join_all().await;
        Ok(())
    }

    let shop = Shop::start(products().put(PRODUCT, delegate)).await;
    assert_eq!(shop.send(PUT, &shop.after_reading("/products/1").await, "").await.status, 200);
    assert_eq!(shop.price().await, 7);
}

#[tokio::test]
async fn a_dropped_request_is_rolled_back_and_leaves_its_key_unused() {
    let has_written = Arc::new(Notify::new());
    let notify = Arc::clone(&has_written);
    let stall = move |mut tx: Tx, Json(price): Json<Price>| async move {
        set_price(&mut tx, 1, price.cents).await;
        if price.cents == 0 {
            notify.notify_one();
            pending::<()>().await;
        }
        Ok::<_, StatusCode>(())
    };
    let shop = Shop::start(products().put(PRODUCT, stall)).await;

    let agent = shop.after_reading("/products/1").await;
    for headers in [PERSON, &agent] {
        tokio::select! {
            reply = shop.send(PUT, headers, r#"{"cents": 0}"#) => panic!("the handler has not stalled: {reply:?}"),
            () = has_written.notified() => {}
        }
        assert_eq!(shop.price().await, 100);
    }
    assert_eq!(shop.send(PUT, &agent, r#"{"cents": 5}"#).await.status, 200);
}

const PEOPLE: usize = 4 * CONNECTIONS as usize;

/// A login that queries the pool once all requests have reached it.
struct User;

impl FromRequestParts<PgPool> for User {
    type Rejection = StatusCode;

    async fn from_request_parts(_: &mut Parts, pool: &PgPool) -> Result<Self, StatusCode> {
        static ALL_ARRIVED: std::sync::LazyLock<Barrier> = std::sync::LazyLock::new(|| Barrier::new(PEOPLE));
        ALL_ARRIVED.wait().await;
        query("SELECT").execute(pool).await.map(|_| Self).map_err(|_| StatusCode::SERVICE_UNAVAILABLE)
    }
}

#[tokio::test]
async fn a_login_that_queries_the_pool_does_not_exhaust_it() {
    async fn logged_in(
        tx: Tx,
        _: User,
        id: Path<i32>,
        price: Json<Price>,
    ) -> Result<Json<Price>, StatusCode> {
        edit(tx, id, price).await
    }

    let shop = Shop::start(products().put(PRODUCT, logged_in)).await;
    let mut people = JoinSet::new();
    for _ in 0..PEOPLE {
        let app = shop.app.clone();
        people.spawn(async move { send(app, PUT, PERSON, r#"{"cents": 5}"#).await.status });
    }
    while let Some(status) = people.join_next().await {
        assert_eq!(status.unwrap(), 200);
    }
}

#[tokio::test]
async fn agents_cannot_write_until_the_tables_are_protected() {
    let shop = Shop::without_protection(products().put(PRODUCT, edit)).await;
    let refused = shop.send(PUT, &shop.agent_of("shop/**"), r#"{"cents": 1}"#).await;
    assert_eq!((refused.status, shop.price().await), (500, 100));
    assert!(refused.body["detail"].as_str().unwrap().contains("protect_schema"), "{refused:?}");
    assert_eq!(shop.send(PUT, PERSON, r#"{"cents": 2}"#).await.status, 200);

    shop.protect().await;
    assert_eq!(shop.send(PUT, &shop.after_reading("/products/1").await, r#"{"cents": 3}"#).await.status, 200);
}
