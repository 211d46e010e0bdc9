//! Stripe: whether a path names a collection, an object or an action on one.
use crate::preset::{Facts, Request, declare_facts, segments};
use crate::syntax::headers::single;
use http::Method;
use ringfence_protocol::Problem;

declare_facts! {
    routes {
        // The connected account.
        Account = "account",
        // The path names a collection.
        Collection = "collection",
        // The resource ID without the upstream's name.
        Object = "object",
        // The path is one of those for refunds.
        Refund = "refund",
        // The path names an action on an object.
        Verb = "verb",
    }
}

pub(super) const ACCOUNT_HEADERS: &[&str] = &["stripe-account", "stripe-context"];
/// The first segments that group collections, as in `/v1/checkout/sessions`.
const NAMESPACES: &str = "apps billing billing_portal checkout climate entitlements financial_connections forwarding \
    identity issuing radar reporting sigma tax terminal treasury apple_pay oauth product_catalog three_d_secure";

/// Returns the number of leading segments that only group collections.
fn count_grouping_segments(parts: &[&str]) -> usize {
    let is_namespace = |segment: &str| NAMESPACES.split(' ').any(|name| name == segment);
    match parts {
        ["v2", "test_helpers", _, _, ..] | ["v2", _, "product_catalog" | "test_helpers" | "vault", _, ..] => {
            3
        }
        ["v2", ..] => 2,
        ["test_helpers", group, ..] => 1 + usize::from(is_namespace(group)),
        [first, ..] => usize::from(is_namespace(first)),
        [] => 0,
    }
}

pub(super) fn read(request: Request<'_>) -> Result<Facts, Problem> {
    let mut facts = Facts::default();
    // Stripe would read parameters there that policies and approvers do not see as fields.
    if request.method == Method::POST && !request.query.is_empty() {
        return Err(Problem::invalid_field(
            "query",
            "a POST cannot have a query; send its parameters in the body",
        ));
    }

    for name in ACCOUNT_HEADERS {
        facts.add(Fact::Account, single(request.headers, name)?.unwrap_or_default());
    }

    let segments = segments(request.path);
    let parts: Vec<_> = segments.iter().map(String::as_str).collect();
    let parts = parts.strip_prefix(&["v1"]).unwrap_or(&parts);

    // The segments alternate between collections and IDs. A last one after an ID acts on that object.
    let length = parts.len().saturating_sub(count_grouping_segments(parts));
    let is_verb = length > 1 && length % 2 == 1 && !request.method.is_safe();
    facts.add(Fact::Object, parts[..parts.len() - usize::from(is_verb)].join("/"));

    // A path such as `invoices/create_preview` has a verb in place of an ID. Settings are one object.
    let last = parts.last().copied().unwrap_or_default();
    let is_factory = length == 2 && (last.starts_with("create_") || last == "report_payment");
    let is_collection = length == 1 && !matches!(last, "settings" | "balance_settings");
    facts.flag(Fact::Collection, is_factory || is_collection);
    facts.flag(Fact::Verb, is_verb);

    facts.flag(Fact::Refund, matches!(parts, ["refunds"] | ["charges", _, "refund" | "refunds"]));
    if facts.has(Fact::Refund) {
        facts.for_policy = &["/amount", "/charge", "/payment_intent"];
    }
    Ok(facts)
}
