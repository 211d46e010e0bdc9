//! An agent's statements outside its guarded write.
use super::shop::{PERSON, PRODUCT, Shop, edit, products};
use axum::{
    extract::State,
    http::{Method, StatusCode},
    routing::get,
};
use ringfence_guard::http::Tx;
use sqlx::{PgPool, query};

async fn raise(State(pool): State<PgPool>) -> Result<(), StatusCode> {
    let update = query("UPDATE products SET cents = cents + 1 WHERE id = 1").execute(&pool).await;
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

        // These requests use each connection that the agent has marked.
        for _ in 0..shop.pool.size() {
            assert_eq!(shop.send(line, PERSON, "").await.status, 200, "{line}");
        }
    }
    assert_eq!(shop.send("PUT /raise", &shop.agent_of("shop/**"), "").await.status, 200);
}

#[tokio::test]
async fn a_read_with_a_clients_header_is_marked_without_a_login() {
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
async fn a_pool_without_marks_closes_the_service_to_agents() {
    let shop = Shop::on(sqlx::postgres::PgPoolOptions::new(), products().put(PRODUCT, edit)).await;
    shop.protect().await;
    let (line, body) = ("PUT /products/1", r#"{"cents": 90}"#);

    let rejected = shop.send(line, &shop.after_reading("/products/1").await, body).await;
    assert_eq!(rejected.status, 500);
    assert!(rejected.body["detail"].as_str().unwrap().contains("pool_options"));
    assert_eq!(shop.send(line, PERSON, body).await.status, 200);
}
