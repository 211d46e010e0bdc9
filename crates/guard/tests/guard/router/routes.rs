//! Which routes are open to agents, and under which names.
use super::shop::{Account, PERSON, POSITION, PRODUCT, RESOURCE, Shop, edit, products};
use axum::{
    Json, Router,
    extract::{Path, Request},
    http::{Method, StatusCode},
    middleware::map_request,
    routing::{get, post},
};
use ringfence_guard::http::{GuardedRouter, Route, Tx};
use serde_json::json;
use sqlx::query;

async fn nothing(_: Tx) -> Result<(), StatusCode> {
    Ok(())
}

#[tokio::test]
async fn every_other_write_route_is_closed_to_agents() {
    let routes = products()
        .put(PRODUCT, edit)
        .route(PRODUCT, post(()))
        .route("/products/import", get(()).put(()))
        .nest("/admin", Router::new().route("/reset", post(())))
        .nest("/session", GuardedRouter::new().unguarded(Method::POST, "/login", ()))
        .merge(Router::new().nest_service("/files", Router::new().fallback(())).fallback(()));
    let shop = Shop::start(routes).await;

    for (line, to_agent) in [
        ("POST /products/1", 403),
        ("PUT /products/import", 403),
        ("POST /admin/reset", 403),
        ("PUT /files/a", 403),
        ("POST /elsewhere", 403),
        ("GET /products/import", 200),
        ("POST /session/login", 200),
    ] {
        assert_eq!(shop.send(line, PERSON, "").await.status, 200, "{line}");
        assert_eq!(shop.send(line, &shop.agent_of("shop/**"), "").await.status, to_agent, "{line}");
    }
}

#[tokio::test]
async fn nested_and_merged_routes_are_named_by_their_whole_paths() {
    let rows = GuardedRouter::new().direct("/", RESOURCE, ()).put("/", edit).post("/publish", nothing);
    let collection = GuardedRouter::new()
        .post("/", nothing)
        .post("/import", nothing)
        .with(|route| route.resource("shop/imports").action("import"))
        .nest("/{id}", rows);
    let sizes = GuardedRouter::new().delete("/products/{product}/sizes/{size}", nothing);
    let api = GuardedRouter::new().nest("/products", collection).merge(sizes);
    let shop = Shop::start(GuardedRouter::new().nest("/api/", api)).await;

    let document = shop.send("GET /.well-known/ringfence-guard", PERSON, "").await.body;
    let routes = document["routes"].as_array().unwrap().iter();
    let names: Vec<_> =
        routes.map(|it| json!([it["method"], it["path"], it["resource"], it["action"]])).collect();
    let expected = json!([
        ["POST", "/api/products", "shop/@post/api/products", "post"],
        ["POST", "/api/products/import", "shop/imports", "import"],
        ["PUT", "/api/products/{id}", "shop/products/{id}", "edit"],
        ["POST", "/api/products/{id}/publish", "shop/products/{id}", "publish.post"],
        ["DELETE", "/api/products/{product}/sizes/{size}", "shop/products/{product}", "sizes._.delete"],
    ]);
    assert_eq!(json!(names), expected);

    for (line, resource) in [
        ("POST /api/products", "shop/@post/api/products"),
        ("POST /api/products/import", "shop/imports"),
        ("PUT /api/products/1", "shop/products/1"),
        ("POST /api/products/1/publish", "shop/products/1"),
        ("DELETE /api/products/1/sizes/xl", "shop/products/1"),
    ] {
        let saved = shop.send(line, &shop.after_reading("/api/products/1").await, "[7]").await;
        assert_eq!(saved.status, 200, "{line}: {saved:?}");
        assert_eq!(saved.headers["ringfence-resource"], resource);
    }
    assert_eq!(shop.price().await, 7);
}

#[tokio::test]
async fn a_key_in_a_path_is_escaped_as_the_triggers_escape_it() {
    async fn relocate(
        mut tx: Tx,
        Path(name): Path<String>,
        Json(country): Json<String>,
    ) -> Result<(), StatusCode> {
        let update = query("UPDATE brands SET country = $2 WHERE name = $1").bind(name).bind(country);
        assert_eq!(update.execute(&mut *tx).await.unwrap().rows_affected(), 1);
        Ok(())
    }

    let routes = GuardedRouter::new()
        .direct("/brands/{name}", "shop/brands/{name}", ())
        .put("/brands/{name}", relocate)
        .with(|route| route.covers(&["shop/brands/{name}/**"]));
    let (shop, path) = (Shop::start(routes).await, "/brands/Acme%20%26%20Co");
    let stale = shop.after_reading(path).await;
    shop.send(&format!("PUT {path}"), PERSON, r#""BE""#).await;
    assert_eq!(shop.send(&format!("PUT {path}"), &stale, r#""DE""#).await.status, 412);

    let saved = shop.send(&format!("PUT {path}"), &shop.after_reading(path).await, r#""DE""#).await;
    assert_eq!(saved.status, 200, "{saved:?}");
    assert_eq!(saved.headers["ringfence-resource"], "shop/brands/Acme~20~26~20Co");
}

#[tokio::test]
async fn only_an_agent_gets_a_position_and_a_version() {
    let by_slug = || async { [("ringfence-resource", "shop/products/1")] };
    let routes = products().route("/products", get(())).named_by_response("/slugs/{slug}", by_slug);
    let shop = Shop::start(routes).await;
    let read = shop.send("GET /products/1", PERSON, "").await;
    assert!(!read.headers.contains_key("etag") && !read.headers.contains_key(POSITION), "{read:?}");

    for (path, is_direct) in [("/products/1", true), ("/slugs/kettle", true), ("/products", false)] {
        let read = shop.send(&format!("GET {path}"), &shop.agent_of("shop/**"), "").await;
        assert_eq!(
            read.headers[POSITION].to_str().unwrap().contains("shop/products/1="),
            is_direct,
            "{path}"
        );
        assert_eq!(read.headers.contains_key("etag"), is_direct, "{path}");
    }
}

async fn log_in(mut request: Request) -> Request {
    if request.headers().contains_key("x-login") {
        request.extensions_mut().insert(Account("bot".to_owned()));
    }
    request
}

#[tokio::test]
async fn a_login_runs_before_the_guard_or_else_its_agents_are_rejected() {
    let login = vec![("x-login", String::new())];
    let mut shop = Shop::start(products().put(PRODUCT, edit).route_layer(map_request(log_in))).await;
    assert_eq!(shop.send("PUT /products/1", &login, "[1]").await.status, 403);
    assert_eq!(shop.send("PUT /products/1", PERSON, "[2]").await.status, 200);

    shop.app = shop.app.layer(map_request(log_in));
    assert_eq!(shop.send("PUT /products/1", &login, "[3]").await.status, 428);
    let mut headers = shop.after_reading("/products/1").await;
    headers.retain(|(name, _)| *name != "x-agent");
    headers.extend(login);
    assert_eq!(shop.send("PUT /products/1", &headers, "[4]").await.status, 200);
}

#[test]
#[should_panic(expected = "`with` does not follow a write")]
fn options_never_reach_an_earlier_write() {
    drop(products().put(PRODUCT, edit).route("/import", post(())).with(Route::summary));
}
