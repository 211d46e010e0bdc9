//! Protection against cross-site request forgery, framing and script injection.
use axum::extract::Request;
use http::{
    HeaderMap, HeaderValue,
    header::{CACHE_CONTROL, HOST, ORIGIN},
};

const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         base-uri 'none'; form-action 'self'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    ),
    ("x-frame-options", "DENY"),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
];

pub(crate) fn add_headers(headers: &mut HeaderMap) {
    for (name, value) in HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
}

/// Returns whether the console's own script sent a request.
///
/// `SameSite` alone is not enough, because another port or a sibling domain counts as the same site. A page of
/// another origin can send the custom header only after a CORS preflight, which the console never allows.
pub(crate) fn is_same_origin(request: &Request, origin: &str) -> bool {
    let headers = request.headers();
    if !headers.contains_key("ringfence-console") {
        return false;
    }
    // Browsers omit this header on plain HTTP, except on loopback.
    if let Some(site) = headers.get("sec-fetch-site") {
        return site == "same-origin";
    }
    let Some(from) = headers.get(ORIGIN) else { return true };
    let from_host = from.to_str().ok().and_then(|from| from.split_once("://")).map(|(_, host)| host);
    from == origin || from_host.is_some() && from_host == host(request.uri(), headers)
}

/// Returns the host and port that the browser requested.
pub(crate) fn host<'a>(uri: &'a http::Uri, headers: &'a HeaderMap) -> Option<&'a str> {
    uri.authority().map(http::uri::Authority::as_str).or_else(|| headers.get(HOST)?.to_str().ok())
}
