//! The command of a write, and the approvals that depend on it.
use super::shop::{PERSON, PRODUCT, Reply, Shop, edit, products, set_price};
use axum::{
    Json,
    body::Bytes,
    extract::{Path, rejection::JsonRejection},
    http::{HeaderMap, StatusCode},
};
use ringfence_guard::{
    Command,
    http::{Input, Route, Tx},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sqlx::query;
use std::{
    collections::HashSet,
    sync::atomic::{AtomicU64, Ordering},
};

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
    assert_eq!(held.body["command"], json!([5000]));
    assert_eq!(held.body["further_actions"], json!(["large"]));

    let approved = shop.approve(agent, &held.body);
    assert_eq!(shop.send(PUT, &approved, "[6000]").await.body["error"], "approval_mismatch");
    let saved = shop.send(PUT, &approved, "[5000]").await;
    assert_eq!((saved.status, shop.price().await), (200, 5000), "{saved:?}");
}

#[tokio::test]
async fn a_request_for_approval_says_whether_its_write_disregards_independent_columns() {
    let routes =
        products().put(PRODUCT, edit).with(|route| route.disregards_independent(|it| it["cents"] == 1));
    let shop = Shop::start(routes).await.with_approval_of("edit");

    for (body, disregards) in [(r#"{"cents": 1}"#, true), (r#"{"cents": 2}"#, false)] {
        let agent = shop.after_reading("/products/1").await;
        let held = shop.send(PUT, &agent, body).await.body;
        assert_eq!(held["read_positions"].as_str().unwrap().ends_with(",disregards=independent"), disregards);
        assert_eq!(shop.send(PUT, &shop.approve(agent, &held), body).await.status, 200);
    }
}

#[derive(Serialize, Deserialize)]
struct Repricing {
    cents: i32,
    #[serde(serialize_with = "ringfence_guard::http::secret_digest")]
    pin: Option<String>,
}

#[tokio::test]
async fn an_approver_sees_only_an_hmac_of_a_secret_and_the_approval_is_bound_to_it() {
    async fn reprice(mut tx: Tx, Json(input): Json<Repricing>) -> Result<Json<bool>, StatusCode> {
        set_price(&mut tx, 1, input.cents).await;
        Ok(Json(input.pin.as_deref() == Some("abc")))
    }

    let shop = Shop::start(products().put(PRODUCT, reprice)).await.with_approval_of("edit");
    let agent = shop.after_reading("/products/1").await;
    assert_eq!(shop.send(PUT, &agent, r#"{"cents": 1}"#).await.body["command"], json!({"cents": 1}));
    let held = shop.send(PUT, &agent, r#"{"cents": 1, "pin": "abc"}"#).await;
    let hmac = held.body["command"]["pin"]["secret"]["hmac"].as_str().unwrap();
    assert_eq!(held.body["command"], json!({"cents": 1, "pin": {"secret": {"hmac": hmac}}}));

    let approved = shop.approve(agent, &held.body);
    let altered = shop.send(PUT, &approved, r#"{"cents": 1, "pin": "abd"}"#).await;
    assert_eq!(altered.body["error"], "approval_mismatch");
    let saved = shop.send(PUT, &approved, r#"{"cents": 1, "pin": "abc"}"#).await;
    assert_eq!((saved.status, saved.body), (200, json!(true)));
}

#[derive(Serialize, Deserialize)]
struct Tagging {
    tags: HashSet<String>,
    #[serde(default = "nonce")]
    nonce: u64,
    remark: Option<String>,
    #[serde(default, skip_serializing)]
    #[expect(dead_code, reason = "only its absence from the extracted value matters")]
    force: bool,
}

fn nonce() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// Returns the outcome of a write, or its error.
fn outcome(reply: &Reply) -> &str {
    reply.body["error"].as_str().unwrap_or_else(|| reply.headers["ringfence-outcome"].to_str().unwrap())
}

#[tokio::test]
async fn equal_requests_have_equal_commands_and_different_ones_do_not() {
    let shop = Shop::start(products().put(PRODUCT, accept::<Json<Tagging>>)).await;
    let agent = shop.after_reading("/products/1").await;
    let tags = r#""tags": ["a", "b", "c", "d", "e", "f"]"#;
    for (rest, expected) in [
        ("", "created"),
        (" ", "replayed"),
        (r#", "remark": null"#, "fingerprint_conflict"),
        (r#", "force": true"#, "fingerprint_conflict"),
    ] {
        assert_eq!(outcome(&shop.send(PUT, &agent, &format!("{{{tags}{rest}}}")).await), expected, "{rest}");
    }
}

#[tokio::test]
async fn only_a_record_from_0_1_9_matches_the_extracted_value() {
    let shop = Shop::start(products().put(PRODUCT, accept::<Json<Repricing>>)).await;
    let agent = shop.after_reading("/products/1").await;
    assert_eq!(outcome(&shop.send(PUT, &agent, r#"{"cents": 1, "pin": null}"#).await), "created");
    assert_eq!(outcome(&shop.send(PUT, &agent, r#"{"cents": 1}"#).await), "fingerprint_conflict");

    let earlier =
        Command::new("shop/products/1", "edit", &json!({"cents": 1, "pin": {"sha256": DIGEST}})).unwrap();
    let update = query("UPDATE ringfence.operations SET fingerprint = $1, headers = '[]'");
    update
        .bind(earlier.fingerprint(&"default".parse().unwrap()).to_string())
        .execute(&shop.pool)
        .await
        .unwrap();
    assert_eq!(outcome(&shop.send(PUT, &agent, r#"[1, "abc"]"#).await), "replayed");
    assert_eq!(outcome(&shop.send(PUT, &agent, r#"[1, "abd"]"#).await), "fingerprint_conflict");
}

#[derive(Serialize, Deserialize)]
struct Linking {
    password: String,
    #[serde(alias = "gh")]
    github_token: String,
}

#[tokio::test]
async fn a_record_from_0_2_0_matches_although_more_names_are_concealed() {
    let shop = Shop::start(products().put(PRODUCT, accept::<Json<Linking>>)).await.with_approval_of("edit");
    let agent = shop.after_reading("/products/1").await;
    let body = r#"{"password": "p", "gh": "t"}"#;
    let mut held = shop.send(PUT, &agent, body).await.body;
    assert!(held["command"]["gh"]["secret"]["hmac"].is_string(), "{held}");

    // The record gets the fingerprint of the approval.
    held["command"]["gh"] = json!("t");
    assert_eq!(outcome(&shop.send(PUT, &shop.approve(agent.clone(), &held), body).await), "created");
    assert_eq!(outcome(&shop.send(PUT, &agent, body).await), "replayed");
    let altered = shop.send(PUT, &agent, r#"{"password": "p", "gh": "u"}"#).await;
    assert_eq!(outcome(&altered), "fingerprint_conflict");
}

#[tokio::test]
async fn an_approval_for_put_does_not_fit_patch() {
    const PATCH: &str = "PATCH /products/1";
    let shop = Shop::start(products().put(PRODUCT, edit).patch(PRODUCT, edit)).await.with_approval_of("edit");
    let agent = shop.after_reading("/products/1").await;
    let mut held = shop.send(PUT, &agent, r#"{"cents": 1}"#).await.body;
    assert_eq!(held["command"], json!({"body": {"cents": 1}, "route": "PUT products"}));
    let approved = shop.approve(agent.clone(), &held);

    // This is also the form of an approval that was open during the upgrade.
    held["command"] = json!({"cents": 1});
    let computed = shop.approve(agent, &held);
    for (line, headers, expected) in [
        (PUT, &computed, "approval_mismatch"),
        (PATCH, &approved, "approval_mismatch"),
        (PUT, &approved, "created"),
        (PUT, &approved, "replayed"),
    ] {
        assert_eq!(outcome(&shop.send(line, headers, r#"{"cents": 1}"#).await), expected, "{line}");
    }
}

#[tokio::test]
async fn a_header_is_part_of_the_command_if_the_handler_can_read_it() {
    async fn charge(_: Tx, _: HeaderMap) -> Result<(), StatusCode> {
        Ok(())
    }

    let routes = products().post("/plain", accept::<String>).post("/charge", charge).post("/exempt", charge);
    let shop = Shop::start(routes.with(|route| route.exempt_headers(&["X-Account"]))).await;
    for (path, name, expected) in [
        ("/charge", "x-account", "fingerprint_conflict"),
        ("/charge", "x-request-id", "replayed"),
        ("/exempt", "x-account", "replayed"),
        ("/plain", "x-account", "replayed"),
    ] {
        let agent = shop.after_reading("/products/1").await;
        for (value, expected) in [("a", "created"), ("b", expected)] {
            let headers = [agent.clone(), vec![(name, value.to_owned())]].concat();
            assert_eq!(
                outcome(&shop.send(&format!("POST {path}"), &headers, "").await),
                expected,
                "{path} {name}"
            );
        }
    }
}

#[tokio::test]
async fn a_command_gets_no_third_approval_after_a_column_has_failed_twice() {
    async fn draw(mut tx: Tx) -> Result<(), StatusCode> {
        set_price(&mut tx, 1, i32::try_from(nonce()).unwrap() + 1000).await;
        Ok(())
    }

    let shop = Shop::start(products().put(PRODUCT, draw).with(Route::summary)).await.with_approval_of("edit");
    for approval in ["first", "second"] {
        let agent = shop.after_reading("/products/1").await;
        let held = shop.send(PUT, &agent, "").await;
        let failed = shop.send(PUT, &shop.approve(agent, &held.body), "").await;
        assert_eq!(
            (failed.status, &failed.body["columns"]),
            (412, &json!(["public.products.cents"])),
            "{failed:?}"
        );

        // All statements of this shop name one operation.
        let rename = query("UPDATE ringfence.failed_approvals SET approval = $1 WHERE approval LIKE 'op%'");
        assert_eq!(rename.bind(approval).execute(&shop.pool).await.unwrap().rows_affected(), 1);
    }
    assert_eq!(
        outcome(&shop.send(PUT, &shop.after_reading("/products/1").await, "").await),
        "action_not_permitted"
    );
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
        ("/text?force=1", "abc", json!({"body": "abc", "query": {"force": ["1"]}})),
        ("/products/1/sizes/xl", "7", json!({"body": 7, "params": {"size": "xl"}})),
    ] {
        let held = shop.send(&format!("POST {path}"), &shop.after_reading("/products/1").await, body).await;
        assert_eq!((held.status, held.body.get("command")), (409, Some(&command)), "{path}: {held:?}");
    }

    let agent = shop.after_reading("/products/1").await;
    let [one, another] =
        [shop.send("POST /checked", &agent, "abc").await, shop.send("POST /checked", &agent, "abd").await];
    assert_eq!((one.status, another.status), (409, 409));
    assert_ne!(one.body["command"], another.body["command"]);
}

#[cfg(feature = "form")]
#[tokio::test]
async fn a_form_is_a_command() {
    let routes = products().put(PRODUCT, accept::<axum::Form<super::shop::Price>>);
    let shop = Shop::start(routes).await.with_approval_of("edit");
    let mut agent = shop.after_reading("/products/1").await;
    agent.push(("content-type", "application/x-www-form-urlencoded".to_owned()));
    assert_eq!(
        shop.send(PUT, &agent, "cents=07&csrf=a").await.body["command"],
        json!({"cents": "07", "csrf": "a"})
    );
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
