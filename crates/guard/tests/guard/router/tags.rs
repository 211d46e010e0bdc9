//! An agent's statements outside its guarded write.
use super::shop::{PERSON, PRODUCT, Shop, edit, products};
use axum::{
    extract::{Path, State},
    http::{Method, StatusCode},
    routing::get,
};
use ringfence_guard::http::Tx;
use sqlx::{PgPool, Postgres, Transaction, postgres::PgPoolCopyExt, query, raw_sql};

const RAISE: &str = "UPDATE products SET cents = cents + 1 WHERE id = 1";

async fn raise(State(pool): State<PgPool>) -> Result<(), StatusCode> {
    let update = query(RAISE).execute(&pool).await;
    update.map(drop).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
}

async fn raise_on_the_pool(_: Tx, pool: State<PgPool>) -> Result<(), StatusCode> {
    raise(pool).await
}

#[tokio::test]
async fn only_a_person_or_an_unguarded_route_changes_a_row_through_the_pool() {
    let routes = products().route("/raise", get(raise)).post("/raise", raise_on_the_pool);
    let shop = Shop::start(routes.unguarded(Method::PUT, "/raise", raise)).await;

    for line in ["GET /raise", "POST /raise"] {
        let before = shop.price().await;
        assert_eq!(shop.send(line, &shop.after_reading("/products/1").await, "").await.status, 500, "{line}");
        assert_eq!(shop.price().await, before);

        // These requests use each connection that the agent has tagged.
        for _ in 0..shop.pool.size() {
            assert_eq!(shop.send(line, PERSON, "").await.status, 200, "{line}");
        }
    }
    assert_eq!(shop.send("PUT /raise", &shop.agent_of("shop/**"), "").await.status, 200);
}

async fn commit(mut transaction: Transaction<'static, Postgres>, sql: &'static str) -> sqlx::Result<()> {
    query(sql).execute(&mut *transaction).await?;
    transaction.commit().await
}

/// Sends a statement in one of the ways that a pool offers. A `try_` method is repeated until a connection is idle.
async fn send_by(way: &str, pool: &PgPool, sql: &'static str) -> sqlx::Result<()> {
    loop {
        match way {
            "raw_sql" => return raw_sql(sql).execute(pool).await.map(drop),
            "fetch_all" => return query(sql).fetch_all(pool).await.map(drop),
            "acquire" => {
                let mut connection = pool.acquire().await?;
                return query(sql).execute(&mut *connection).await.map(drop);
            }
            "begin" => return commit(pool.begin().await?, sql).await,
            "begin_with" => return commit(pool.begin_with("BEGIN").await?, sql).await,
            "try_acquire" => {
                if let Some(mut connection) = pool.try_acquire() {
                    return query(sql).execute(&mut *connection).await.map(drop);
                }
            }
            "try_begin" => {
                if let Some(transaction) = pool.try_begin().await? {
                    return commit(transaction, sql).await;
                }
            }
            "copy" => {
                let mut copy = pool.copy_in_raw("COPY products FROM STDIN").await?;
                copy.send(&b"3\t100\n"[..]).await?;
                return copy.finish().await.map(drop);
            }
            _ => unreachable!("{way}"),
        }
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn no_method_of_the_pool_lets_an_agent_write_unchecked() {
    async fn send(State(pool): State<PgPool>, Path((kind, way)): Path<(String, String)>) -> StatusCode {
        let sql = if kind == "read" { "TABLE products" } else { RAISE };
        send_by(&way, &pool, sql).await.map_or(StatusCode::CONFLICT, |()| StatusCode::OK)
    }
    let shop = Shop::start(products().route("/send/{kind}/{way}", get(send))).await;
    let agent = shop.agent_of("shop/**");

    for way in ["try_begin", "try_acquire", "raw_sql", "fetch_all", "acquire", "begin", "begin_with", "copy"]
    {
        let (read, write) = (format!("GET /send/read/{way}"), format!("GET /send/write/{way}"));
        assert_eq!(shop.send(&write, &agent, "").await.status, 409, "{way}");
        if way != "copy" {
            assert_eq!(shop.send(&read, &agent, "").await.status, 200, "{way}");
        }

        // The guard cannot tell who has called a `try_` method.
        let expected = if way.starts_with("try_") { 409 } else { 200 };
        assert_eq!(shop.send(&write, PERSON, "").await.status, expected, "{way}");
    }
    assert_eq!(shop.price().await, 105);
}

#[tokio::test]
async fn a_read_with_a_clients_header_is_tagged_without_a_login() {
    let shop = Shop::start(products().route("/raise", get(raise))).await;
    let before = shop.price().await;

    for header in ["ringfence-read", "want-ringfence-read-position"] {
        let headers = vec![(header, "true".to_owned())];
        assert_eq!(shop.send("GET /raise", &headers, "").await.status, 500, "{header}");
        assert_eq!(shop.send("GET /products/1", &headers, "").await.status, 200, "{header}");
    }
    assert_eq!(shop.price().await, before);
}

#[tokio::test]
async fn an_agent_cannot_open_a_websocket_that_is_not_unguarded() {
    let routes = products().route("/live", get(())).unguarded(Method::GET, "/news", ());
    let shop = Shop::start(routes).await;
    let person = vec![("upgrade", "websocket".to_owned())];
    let agent = [person.clone(), vec![("x-agent", String::new())]].concat();

    for (line, headers, status) in
        [("GET /live", &agent, 403), ("GET /live", &person, 200), ("GET /news", &agent, 200)]
    {
        assert_eq!(shop.send(line, headers, "").await.status, status, "{line}");
    }
}

#[tokio::test]
async fn a_pool_without_tags_closes_the_service_to_agents() {
    let shop = Shop::on(sqlx::postgres::PgPoolOptions::new(), products().put(PRODUCT, edit)).await;
    shop.protect().await;
    let (line, body) = ("PUT /products/1", r#"{"cents": 90}"#);

    let rejected = shop.send(line, &shop.after_reading("/products/1").await, body).await;
    assert_eq!(rejected.status, 500);
    assert!(rejected.body["detail"].as_str().unwrap().contains("pool_options"));
    assert_eq!(shop.send(line, PERSON, body).await.status, 200);
}
