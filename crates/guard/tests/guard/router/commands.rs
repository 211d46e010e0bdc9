//! The command of a write, and the approvals that depend on it.
use super::shop::{PERSON, PRODUCT, Shop, edit, products, set_price};
use axum::{
    Json,
    body::Bytes,
    extract::{Path, rejection::JsonRejection},
    http::StatusCode,
};
use ringfence_guard::http::{Input, Route, Tx};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sqlx::query;

const PUT: &str = "PUT /products/1";
/// The digest of `abc`.
const DIGEST: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

fn large(price: &Value) -> Result<Vec<&'static str>, String> {
    Ok(Vec::from_iter((price["cents"].as_i64() > Some(1000)).then_some("large")))
}

#[tokio::test]
async fn an_approval_by_amount_holds_every_spelling_of_that_amount() {
    let routes = products().put(PRODUCT, edit).with(|route| route.further_actions(&["large"], large));
    let shop = Shop::start(routes).await.with_approval_of("large");
    assert_eq!(shop.send(PUT, &shop.after_reading("/products/1").await, "[50]").await.status, 200);

    let agent = shop.after_reading("/products/1").await;
    let held = shop.send(PUT, &agent, "[5000]").await;
    assert_eq!((held.status, shop.price().await), (409, 50), "{held:?}");
    assert_eq!(held.body["command"], json!({"cents": 5000}));
    assert_eq!(held.body["further_actions"], json!(["large"]));

    let approved = shop.approve(agent, &held.body);
    assert_eq!(shop.send(PUT, &approved, "[6000]").await.body["error"], "approval_mismatch");
    let saved = shop.send(PUT, &approved, r#"{"cents": 5000}"#).await;
    assert_eq!((saved.status, shop.price().await), (200, 5000), "{saved:?}");
}

#[derive(Serialize, Deserialize)]
struct Repricing {
    cents: i32,
    #[serde(serialize_with = "ringfence_guard::http::secret_digest")]
    pin: Option<String>,
}

#[tokio::test]
async fn an_approver_sees_only_the_digest_of_a_secret_and_the_approval_is_bound_to_it() {
    async fn reprice(mut tx: Tx, Json(input): Json<Repricing>) -> Result<Json<bool>, StatusCode> {
        set_price(&mut tx, 1, input.cents).await;
        Ok(Json(input.pin.as_deref() == Some("abc")))
    }

    let shop = Shop::start(products().put(PRODUCT, reprice)).await.with_approval_of("edit");
    let agent = shop.after_reading("/products/1").await;
    assert_eq!(
        shop.send(PUT, &agent, r#"{"cents": 1}"#).await.body["command"],
        json!({"cents": 1, "pin": null})
    );
    let held = shop.send(PUT, &agent, r#"{"cents": 1, "pin": "abc"}"#).await;
    assert_eq!(held.body["command"], json!({"cents": 1, "pin": {"sha256": DIGEST}}));

    let approved = shop.approve(agent, &held.body);
    let altered = shop.send(PUT, &approved, r#"{"cents": 1, "pin": "abd"}"#).await;
    assert_eq!(altered.body["error"], "approval_mismatch");
    let saved = shop.send(PUT, &approved, r#"{"cents": 1, "pin": "abc"}"#).await;
    assert_eq!((saved.status, saved.body), (200, json!(true)));
}

async fn accept<B: Input>(_: Tx, _: B) -> Result<(), StatusCode> {
    Ok(())
}

#[tokio::test]
async fn each_kind_of_body_has_a_command() {
    let routes = products()
        .post("/text", accept::<String>)
        .post("/bytes", accept::<Bytes>)
        .post("/optional", accept::<Option<Json<i32>>>)
        .post("/checked", accept::<Result<Json<i32>, JsonRejection>>)
        .post("/products/{id}/sizes/{size}", accept::<Json<i32>>)
        .with(|route| route.action("post"));
    let shop = Shop::start(routes).await.with_approval_of("post");

    for (path, body, command) in [
        ("/text", "abc", json!("abc")),
        ("/bytes", "abc", json!({"sha256": DIGEST})),
        ("/optional", "7", json!(7)),
        ("/optional", "", json!(null)),
        ("/checked", "7", json!(7)),
        ("/checked", "abc", json!(null)),
        ("/text?force=1", "abc", json!({"body": "abc", "query": {"force": ["1"]}})),
        ("/products/1/sizes/xl", "7", json!({"body": 7, "params": {"size": "xl"}})),
    ] {
        let held = shop.send(&format!("POST {path}"), &shop.after_reading("/products/1").await, body).await;
        assert_eq!((held.status, held.body.get("command")), (409, Some(&command)), "{path}: {held:?}");
    }
}

#[cfg(feature = "form")]
#[tokio::test]
async fn a_form_is_a_command() {
    let routes = products().put(PRODUCT, accept::<axum::Form<super::shop::Price>>);
    let shop = Shop::start(routes).await.with_approval_of("edit");
    let mut agent = shop.after_reading("/products/1").await;
    agent.push(("content-type", "application/x-www-form-urlencoded".to_owned()));
    assert_eq!(shop.send(PUT, &agent, "cents=07&csrf=a").await.body["command"], json!({"cents": 7}));
}

#[tokio::test]
async fn a_body_that_its_extractor_rejects_gets_the_same_response_for_everyone() {
    let shop = Shop::start(products().put(PRODUCT, edit)).await;
    let agent = shop.after_reading("/products/1").await;
    for headers in [PERSON, &agent] {
        assert_eq!(shop.send(PUT, headers, r#"{"cents": "many"}"#).await.status, 422);
    }
    assert_eq!(shop.send(PUT, &agent, r#"{"cents": 1}"#).await.status, 200);
}

async fn remove(mut tx: Tx, Path(id): Path<i32>) -> Result<StatusCode, StatusCode> {
    query("DELETE FROM products WHERE id = $1").bind(id).execute(&mut *tx).await.unwrap();
    Ok(StatusCode::NO_CONTENT)
}

#[tokio::test]
async fn a_summary_shows_the_change_before_it_is_saved() {
    let routes = products().put(PRODUCT, edit).delete(PRODUCT, remove).with_each(Route::summary);
    let shop = Shop::start(routes).await.with_approval_of("edit");
    let agent = shop.after_reading("/products/1").await;
    let held = shop.send(PUT, &agent, r#"{"cents": 1}"#).await;
    assert_eq!((held.status, shop.price().await), (409, 100), "{held:?}");
    assert!(held.body["summary"]["title"].is_string(), "{held:?}");

    let saved = shop.send(PUT, &shop.approve(agent, &held.body), r#"{"cents": 1}"#).await;
    assert_eq!((saved.status, shop.price().await), (200, 1), "{saved:?}");

    // No rule holds this action, so it is written at once.
    assert_eq!(
        shop.send("DELETE /products/2", &shop.after_reading("/products/2").await, "").await.status,
        204
    );
}
