//! The fate of each request header in transparent mode: forwarded, ignored or rejected.
use crate::{
    config::{Auth, Route, Upstream},
    mask::SEARCHABLE_CODINGS,
    syntax::headers::{METHOD_OVERRIDES, NEVER_FORWARDED, STANDARD, is_listed, matches_any, set, tokens},
};
use http::HeaderMap;
use ringfence_protocol::Problem;

/// Tracing, client telemetry and the notes of proxies and browsers, none of which changes an effect.
const IGNORED: &str = "amz-sdk-* b3 baggage dnt forwarded grpc-trace-bin kubectl-command kubectl-session newrelic \
    priority request-id sec-ch-* sec-fetch-* sec-gpc sentry-trace uber-trace-id upgrade-insecure-requests via \
    x-amz-user-agent x-amzn-trace-id x-b3-* x-cloud-trace-context x-correlation-id x-datadog-* x-envoy-* x-forwarded-* \
    x-goog-api-client x-ms-client-request-id x-ms-return-client-request-id x-ms-useragent x-real-ip x-request-id \
    x-stainless-* x-stripe-client-*";
/// A wildcard must not pass on a credential that the client sent for the gateway, or another method.
const ONLY_BY_NAME: &str = "cookie x-goog-api-key";

fn rejected(names: &[&str]) -> Problem {
    let list = names.iter().map(|name| format!("\"{name}\"")).collect::<Vec<_>>().join(", ");
    let detail = format!(
        "the gateway does not know whether the header `{}` changes the request; in its configuration, add \
         `headers = [{list}]` to forward it or `ignore_headers = [{list}]` to leave it out",
        names.join("` or `")
    );
    Problem::invalid_field(names[0], detail)
}

/// Removes the codings in which the gateway could not find a secret.
fn narrow_codings(headers: &mut HeaderMap) {
    let offered = tokens(headers, "accept-encoding");
    let is_searchable =
        |offer: &&str| SEARCHABLE_CODINGS.contains(&offer.split(';').next().unwrap_or_default().trim());
    let kept: Vec<_> = offered.iter().map(String::as_str).filter(is_searchable).collect();
    if kept.len() < offered.len() {
        set(
            headers,
            "accept-encoding",
            &if kept.is_empty() { "identity".to_owned() } else { kept.join(", ") },
        );
    }
}

pub(in crate::request) fn select(
    upstream: &Upstream,
    route: &Route,
    headers: &HeaderMap,
) -> Result<HeaderMap, Problem> {
    let (mut forwarded, mut unknown) = (HeaderMap::new(), Vec::new());
    let (hop_by_hop, credential) =
        (tokens(headers, "connection"), upstream.auth.as_ref().and_then(Auth::custom_header));
    // A client that offers HTTP/2 continues without it.
    if tokens(headers, "upgrade").iter().any(|protocol| protocol != "h2c") {
        return Err(Problem::invalid_field(
            "upgrade",
            "the gateway cannot switch protocols; remove `Upgrade`",
        ));
    }
    for header in headers.keys() {
        let name = header.as_str();
        let is_named = route.headers.iter().any(|entry| entry == name);
        let is_key = route.key_headers().any(|key| key.eq_ignore_ascii_case(name));
        if name.starts_with("ringfence-") && name != "ringfence-read-anyway" {
            return Err(Problem::invalid_field(name, format!("the gateway sets `{name}` itself; remove it")));
        }
        if is_listed(NEVER_FORWARDED, name)
            || credential.is_some_and(|own| own.eq_ignore_ascii_case(name))
            || (!is_named && (matches_any(&route.ignore_headers, name) || is_listed(IGNORED, name)))
        {
            continue;
        }
        let needs_name = is_listed(ONLY_BY_NAME, name) || is_listed(METHOD_OVERRIDES, name);
        if !(is_named
            || is_key
            || is_listed(STANDARD, name)
            || (!needs_name && matches_any(&route.headers, name)))
        {
            unknown.push(name);
        } else if hop_by_hop.iter().any(|option| option == name) {
            return Err(Problem::invalid_field(
                name,
                format!("remove `{name}` from the `Connection` header"),
            ));
        } else {
            forwarded.extend(headers.get_all(header).iter().map(|value| (header.clone(), value.clone())));
        }
    }
    narrow_codings(&mut forwarded);
    if unknown.is_empty() { Ok(forwarded) } else { Err(rejected(&unknown)) }
}
