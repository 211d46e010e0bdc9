//! A JSON-RPC service with one path.
use super::shop::{Headers, PERSON, POSITION, Reply, Shop};
use axum::{
    Json,
    body::Bytes,
    http::{Response, StatusCode, request::Parts},
};
use ringfence_guard::http::{Endpoint, GuardedRouter, Operation, Route, Tx};
use serde_json::{Value, from_slice, json};
use sqlx::query;

fn operation(_: &Parts, body: &[u8]) -> Option<Operation> {
    let mut call: Value = from_slice(body).ok()?;
    Some(match call["method"].as_str()? {
        "get" => Operation::Read,
        "login" => Operation::Unguarded,
        name => Operation::Write { name: name.to_owned(), arguments: call["params"].take() },
    })
}

fn has_error(response: &Response<Bytes>) -> bool {
    from_slice::<Value>(response.body()).unwrap().get("error").is_some()
}

/// Every method saves `cents`, and only then rejects a negative price.
async fn rpc(mut tx: Tx, Json(call): Json<Value>) -> Result<Json<Value>, StatusCode> {
    let Some(cents) = call["params"]["cents"].as_i64() else { return Ok(Json(json!({"result": null}))) };
    let update = query("UPDATE products SET cents = $1 WHERE id = 1").bind(cents).execute(&mut *tx).await;
    let is_saved = update.is_ok() && cents >= 0;
    Ok(Json(if is_saved { json!({"result": cents}) } else { json!({"error": {"code": 1}}) }))
}

async fn shop() -> Shop {
    let of_product = |route: Route| route.action("edit").resource("shop/products/{id}");
    let endpoint = Endpoint::new(operation).write("set", of_product).write("reset", of_product);
    let routes =
        GuardedRouter::new().endpoint("/rpc", endpoint.write("import", |it| it).failed(has_error), rpc);
    Shop::start(GuardedRouter::new().nest("/api", routes)).await
}

async fn call(shop: &Shop, headers: &Headers, method: &str, params: Value) -> Reply {
    let body = json!({"id": ringfence_client::fresh_key().as_str(), "method": method, "params": params});
    shop.send("POST /api/rpc", headers, &body.to_string()).await
}

async fn after_query(shop: &Shop, scope: &str) -> Headers {
    let reader = vec![("x-agent", String::new()), ("ringfence-read", "true".to_owned())];
    let position = call(shop, &reader, "get", json!({})).await.headers[POSITION].to_str().unwrap().to_owned();
    [shop.agent_of(scope), vec![(POSITION, position)]].concat()
}

fn price(cents: i32) -> Value {
    json!({"id": 1, "cents": cents})
}

#[tokio::test]
async fn a_write_is_checked_against_its_query_and_is_replayed_under_another_id() {
    let shop = shop().await;
    let stale = after_query(&shop, "shop/products/1").await;
    assert_eq!(call(&shop, PERSON, "anything", price(80)).await.status, 200);
    assert_eq!(call(&shop, &stale, "set", price(90)).await.status, 412);

    let fresh = after_query(&shop, "shop/products/1").await;
    let written = call(&shop, &fresh, "set", price(70)).await;
    assert_eq!((written.status, shop.price().await), (200, 70));
    assert_eq!(written.headers["ringfence-resource"], "shop/products/1");
    assert_eq!(call(&shop, &fresh, "set", price(70)).await.headers["idempotency-replayed"], "true");
    assert_eq!(call(&shop, &fresh, "reset", price(70)).await.body["error"], "fingerprint_conflict");

    let lookup = json!({"method": "POST", "keys": [fresh[2].1]}).to_string();
    let found =
        shop.send("GET /api/rpc", &[fresh.clone(), vec![("ringfence-lookup", lookup)]].concat(), "").await;
    assert_eq!(found.body["fenced"], true);
    assert!(found.body.to_string().contains(&fresh[2].1), "{found:?}");
}

#[tokio::test]
async fn an_agent_changes_a_row_only_in_a_declared_operation() {
    let shop = shop().await;
    let agent = after_query(&shop, "shop/**").await;

    let unknown = call(&shop, &agent, "purge", price(1)).await;
    assert_eq!((unknown.status, &unknown.body["field"]), (403, &json!("operation")));
    assert!(unknown.body["detail"].as_str().unwrap().contains("purge"));
    assert_eq!(shop.send("POST /api/rpc", &agent, "[]").await.status, 403);
    let by_get = json!({"method": "set", "params": price(1)}).to_string();
    assert_eq!(shop.send("GET /api/rpc", &agent, &by_get).await.status, 403);
    assert_eq!(call(&shop, &agent, "set", json!({"cents": 1})).await.body["error"], "invalid_field");
    assert_ne!(call(&shop, &agent, "get", price(1)).await.body["result"], 1);
    let elsewhere = after_query(&shop, "shop/@import").await;
    assert_eq!(call(&shop, &elsewhere, "import", price(1)).await.body["error"], "out_of_scope");
    assert_eq!(shop.price().await, 100);

    assert_eq!(call(&shop, &agent, "import", price(2)).await.body["result"], 2);
    assert_eq!(call(&shop, &agent, "login", price(3)).await.body["result"], 3);
}

#[tokio::test]
async fn a_failed_success_is_rolled_back_and_leaves_its_key_unused() {
    let shop = shop().await;
    let agent = after_query(&shop, "shop/**").await;

    let failed = call(&shop, &agent, "set", price(-1)).await;
    assert_eq!((failed.status, failed.body, shop.price().await), (422, json!({"error": {"code": 1}}), 100));
    assert_eq!((call(&shop, &agent, "set", price(1)).await.status, shop.price().await), (200, 1));
    assert_eq!((call(&shop, PERSON, "set", price(-1)).await.status, shop.price().await), (200, -1));
}

#[tokio::test]
async fn an_approval_is_for_one_operation_and_shows_no_credential() {
    let shop = shop().await.with_approval_of("edit");
    let (agent, input) =
        (after_query(&shop, "shop/**").await, json!({"id": 1, "cents": 5, "password": "hunter2"}));

    let held = call(&shop, &agent, "set", input.clone()).await.body;
    assert_eq!(
        (&held["command"]["operation"], &held["command"]["arguments"]["cents"]),
        (&json!("set"), &json!(5))
    );
    assert!(!held.to_string().contains("hunter2"));

    let approved = shop.approve(agent, &held);
    assert_eq!(call(&shop, &approved, "reset", input.clone()).await.status, 409);
    assert_eq!((call(&shop, &approved, "set", input).await.status, shop.price().await), (200, 5));
}
