use super::{published::writes_of, rules};
use serde_json::{Value, json};

/// Returns the findings for a rule against two services, of which only the first has protected tables.
fn findings(rule: &str) -> String {
    let route = |path, resource, action: Value| json!({"method": "POST", "path": path, "resource": resource, "action": action});
    let mut refund = route("/orders/{id}/refunds", "shop/orders/{id}", "refund".into());
    refund["further_actions"] = json!(["large_refund"]);
    let shop = json!({"routes": [refund], "tables": ["shop/orders/{}", "shop/invoices/{}"]});

    let mut transfer = route("/transfers", "transfer/t-{id}", "send".into());
    transfer["covers"] = json!(["ledger/{id}/**"]);
    let bank = json!({"routes": [
        transfer,
        route("/files/{*path}", "file/{path}/content", "Delete".into()),
        route("/payments", "payment/{command[order]}", "pay".into()),
        route("/alerts/{id}", "alert/{id}", Value::Null),
    ]});

    let writes: Vec<_> = [shop, bank].into_iter().flat_map(|it| writes_of(it).unwrap()).collect();
    let rule = serde_json::from_value(ringfence_input::yaml::lenient(rule).unwrap()).unwrap();
    rules::check(&rule, &writes).iter().map(|finding| format!("{finding:?}")).collect::<Vec<_>>().join("\n")
}

#[test]
fn a_rule_that_matches_a_write_passes() {
    for rule in [
        "{scope: shop/**}",
        "{scope: '*/orders/7', actions: [refund, large_refund]}",
        "{scope: shop/orders/*/**, actions: [create, edit, delete]}",
        "{scope: shop/invoices/*, actions: [refund]}",
        "{scope: shop/invoices/**, when: [force, delete]}",
        "{scope: transfer/t-7, when: [conflict]}",
        "{scope: ledger/7/entries/1, actions: [send]}",
        "{scope: file/etc/hosts/content, when: [delete]}",
        "{scope: payment/eu/7, actions: [pay]}",
        "{scope: alert/7}",
    ] {
        assert_eq!(findings(rule), "", "{rule}");
    }
}

#[test]
fn a_rule_that_matches_no_write_gets_the_nearest_name() {
    for (rule, advice) in [
        (
            "{scope: shop/**, actions: [refund, large-refund]}",
            "`large-refund`; the nearest action is `large_refund`",
        ),
        ("{scope: shop/**, actions: [Refund]}", "the nearest action is `refund`"),
        ("{scope: shop/**, actions: [pay]}", "the writes of `payment/*` have it"),
        ("{scope: payment/*, actions: [edit]}", "no write in this scope has the action `edit`"),
        ("{scope: payment/*, when: [delete]}", "no write in this scope has the action `delete`"),
        ("{scope: shop/**, when: [force]}", "remove `when`"),
        ("{scope: shop/**, actions: [refund], when: [delete]}", "remove `when`"),
        ("{scope: shop/oders/**}", "the nearest scope is `shop/orders/**`"),
        ("{scope: shop/invoice/7}", "the nearest scope is `shop/invoices/7`"),
        ("{scope: shop/orders}", "the nearest scope is `shop/orders/*`"),
        ("{scope: shop/orders/7/refunds}", "the nearest scope is `shop/orders/7`"),
        ("{scope: shops/**}", "the nearest scope is `shop/**`"),
        ("{scope: transfer/7}", "the nearest scope is `transfer/*`"),
        ("{scope: file/etc/hosts}", "the nearest scope is `file/etc/content`"),
    ] {
        let found = findings(rule);
        assert!(found.starts_with("Unmatched") && found.contains(advice), "{rule}: {found}");
        assert_eq!(found.lines().count(), 1, "{rule}: {found}");
    }
}

#[test]
fn an_action_that_a_handler_chooses_is_reported_as_unchecked() {
    let found = findings("{scope: alert/**, actions: [update]}");
    assert!(found.starts_with("Unchecked") && found.contains("POST /alerts/{id}"), "{found}");
}

#[test]
fn an_incomplete_document_is_rejected() {
    for (document, cause) in [
        (json!({"openapi": "3.1.0", "paths": {}}), "not a discovery document"),
        (json!({"routes": []}), "no route"),
        (json!({"routes": [], "tables": null}), "did not list"),
    ] {
        assert!(writes_of(document).unwrap_err().contains(cause), "{cause}");
    }
}
