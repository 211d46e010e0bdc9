//! What a service publishes about itself: its metrics and its protected tables.
use super::shop::{PERSON, PRODUCT, Shop, edit, products};
use metrics_exporter_prometheus::PrometheusBuilder;
use ringfence_guard::http::Conflicts;
use serde_json::json;

const BODY: &str = r#"{"cents": 7}"#;

#[tokio::test]
async fn each_rejection_is_counted_once_and_no_label_comes_from_a_request() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
    // With this option, the layer builds a conflict's response a second time.
    let shop =
        Shop::start(products().put(PRODUCT, edit).with(|route| route.conflicts(Conflicts::Reread))).await;

    let outdated = shop.after_reading("/products/1").await;
    assert_eq!(shop.send("PUT /products/1", PERSON, BODY).await.status, 200);
    assert_eq!(shop.send("PUT /products/1", &outdated, BODY).await.status, 412);
    assert_eq!(
        shop.send("PUT /products/1", &shop.after_reading("/products/1").await, BODY).await.status,
        200
    );
    assert_eq!(shop.send("POST /products/1", &shop.agent_of("shop/**"), BODY).await.status, 403);

    let metrics = recorder.handle().render();
    let mut counts: Vec<_> =
        metrics.lines().filter(|it| it.contains("_total{") || it.contains("_count{")).collect();
    counts.sort_unstable();
    let expected = [
        r#"ringfence_guard_rejections_total{code="forbidden"} 1"#,
        r#"ringfence_guard_rejections_total{code="stale_version"} 1"#,
        r#"ringfence_guard_write_seconds_count{route="PUT /products/{id}",status="200"} 1"#,
        r#"ringfence_guard_write_seconds_count{route="PUT /products/{id}",status="412"} 1"#,
    ];
    assert_eq!(counts, expected);
    assert!(metrics.contains("# HELP ringfence_guard_write_seconds"), "{metrics}");
}

#[tokio::test]
async fn discovery_lists_a_table_without_a_route_but_only_to_an_agent() {
    let shop = Shop::start(products().put(PRODUCT, edit)).await;
    let agent = vec![("x-agent", String::new())];
    for (caller, tables) in [(&agent, json!(["shop/brands/{}", "shop/products/{}"])), (PERSON, json!(null))] {
        let document = shop.send("GET /.well-known/ringfence-guard", caller, "").await.body;
        assert_eq!(document.get("tables"), Some(&tables));
    }
}
