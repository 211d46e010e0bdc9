//! Responses to agents: the gateway's errors, and the headers of an upstream that are passed on.
mod buffered;

pub(crate) mod errors;

pub(crate) use crate::syntax::{
    client_format::ClientFormat,
    response::{advise_on_retry, problem, problem_with, unavailable},
};
pub(crate) use buffered::Buffered;

use crate::{
    config::Auth,
    mask::Mask,
    request::Call,
    syntax::{
        exec::{DETAIL, NOT_SERVED, STOPPING, WARNING},
        headers::{is_listed, set, tokens},
    },
};
use axum::response::Response;
use http::{HeaderMap, HeaderValue, StatusCode};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use ringfence_protocol::{
    CHANGED_HEADER, CREATED_HEADER, ErrorCode, OperationId, Problem, READ_POSITION_HEADER, RESOURCE_HEADER,
};
use std::sync::Arc;

/// Flags a response in which a secret was replaced.
pub(crate) const MASKED_HEADER: &str = "ringfence-masked";
const MAX_HEADER_DETAIL_CHARS: usize = 1000;
const ESCAPED_IN_DETAIL: &AsciiSet = &CONTROLS.add(b'%');
const DROPPED_HEADERS: &str = "alt-svc authentication-info authorization connection idempotency-replayed \
    keep-alive proxy-* set-cookie set-cookie2 strict-transport-security te trailer transfer-encoding upgrade \
    www-authenticate";

pub(crate) fn set_etag(headers: &mut HeaderMap, version: &str) {
    set(headers, "etag", &format!("\"{version}\""));
}

/// Returns what a guard would respond to `Want-Ringfence-Resource`, if the write needs a version. The gateway's own pin
/// follows any read of the resource, so it must not take the place of the version that the caller is about to choose.
pub(crate) fn name_resource(call: &Call<'_>, has_version: bool) -> Option<Response> {
    let is_required = call.route.version.as_ref().is_some_and(|version| version.required == Some(true));
    if !(call.upstream.guarded
        && !call.route.is_read()
        && (has_version || is_required || call.route.etag.is_some()))
    {
        return None;
    }

    let resource = call.resource().ok()?;
    let detail =
        format!("the write needs a version; send the ETag of your last read of {resource} in If-Match");
    let mut rejection = Problem::new(ErrorCode::PreconditionRequired, detail);
    rejection.resource = Some(resource.to_string());
    let mut response = problem(&rejection);
    set(response.headers_mut(), RESOURCE_HEADER, &resource);
    Some(response)
}

/// The title of the one 403 that is an outage.
pub(crate) const WRONG_CREDENTIAL: &str = "The upstream rejected the gateway's credential";

/// Fails if the upstream has rejected the gateway's credential. A client would take a 401 for the rejection of its own,
/// which git then erases. Programs for the explicit mode rely on the upstream's own response.
pub(crate) fn check_credential(call: &Call<'_>, response: &Buffered) -> Result<(), Problem> {
    if !call.upstream.is_transparent() || !errors::rejects_credential(call, response) {
        return Ok(());
    }
    let (name, status) = (call.name, response.status.as_u16());
    tracing::error!(upstream = name, status, "the upstream rejected the gateway's credential");
    let start = format!(
        "the upstream `{name}` rejected the gateway's credential (status {status}), and nothing was changed"
    );
    Err(if call.upstream.auth.as_ref().is_some_and(Auth::is_renewable) {
        unavailable(format!("{start}; retry the request, which gets a new token"))
    } else if errors::has_expired_credential(call, response) {
        unavailable(format!(
            "{start}; retry the request once the token of `upstreams.{name}.auth` is renewed"
        ))
    } else {
        let mut problem = Problem::new(
            ErrorCode::Forbidden,
            format!("{start}; the gateway's operator must correct `upstreams.{name}.auth`"),
        );
        problem.title = WRONG_CREDENTIAL.into();
        problem
    })
}

/// Returns the advice after any write of unknown outcome. `retry` states how to send it again, if that is safe.
///
/// It advises no read, because a creation has no ID yet, and a write that a read does not find can still land.
pub(crate) fn advise_on_unknown_outcome(operation: Option<OperationId>, retry: Option<&str>) -> String {
    let id = operation.map(|id| format!(" {id}")).unwrap_or_default();
    let resolve =
        format!("ask a person to check the upstream and record the outcome with `ringfence op resolve{id}`");
    match retry {
        Some(retry) => format!("{retry}, which is safe; if the outcome stays unknown, {resolve}"),
        None => format!("do not send it again or make the same change in another way; {resolve}"),
    }
}

pub(crate) fn set_text(headers: &mut HeaderMap, name: &'static str, text: &str) {
    let text: String = text.chars().take(MAX_HEADER_DETAIL_CHARS).collect();
    set(headers, name, &utf8_percent_encode(&text, ESCAPED_IN_DETAIL));
}

/// Describes the unseen change that a write has replaced.
pub(crate) fn warn(headers: &mut HeaderMap, warning: &str) {
    set_text(headers, WARNING, warning);
}

/// Describes an error of the gateway to the proxy of `ringfence exec`, in headers.
pub(crate) fn inform_proxy(response: &mut Response, is_foreign: bool, is_stopping: bool) {
    let Some(problem) = response.extensions().get::<Problem>().cloned() else { return };
    set_text(response.headers_mut(), DETAIL, &problem.detail);
    let is_interrupted = is_stopping && problem.status == 503 && problem.error != ErrorCode::OutcomeUnknown;
    for (name, holds) in [(NOT_SERVED, is_foreign), (STOPPING, is_interrupted)] {
        if holds {
            set(response.headers_mut(), name, &true);
        }
    }
    problem.operation.iter().for_each(|id| set(response.headers_mut(), "ringfence-operation", id));
    // The command's own credential is a placeholder, so it must not ask its user for another.
    if problem.status == 401 {
        response.headers_mut().remove("www-authenticate");
        *response.status_mut() = StatusCode::FORBIDDEN;
    }
}

/// Returns the `Content-Encoding`, or nothing if the body is not compressed.
pub(crate) fn content_coding(headers: &HeaderMap) -> String {
    let codings = tokens(headers, "content-encoding").into_iter().filter(|coding| coding != "identity");
    codings.collect::<Vec<_>>().join(",")
}

/// Whether a `Transfer-Encoding` remains on a body. The HTTP client removes only `chunked`.
pub(crate) fn has_transfer_coding(headers: &HeaderMap) -> bool {
    let mut transfer = tokens(headers, "transfer-encoding");
    transfer.pop_if(|last| last == "chunked");
    transfer.iter().any(|coding| coding != "identity")
}

/// Whether a body is compressed, so that the mask cannot search it.
pub(crate) fn is_encoded(headers: &HeaderMap) -> bool {
    has_transfer_coding(headers) || !content_coding(headers).is_empty()
}

/// Drops cookies and hop-by-hop headers, and masks the others.
pub(crate) fn sanitize(headers: &HeaderMap, mask: &Arc<Mask>, has_ranges: bool) -> HeaderMap {
    let mut hop_by_hop = tokens(headers, "connection");
    // `Transfer-Encoding` overrides a length (RFC 9112, section 6.3).
    hop_by_hop.extend(headers.contains_key("transfer-encoding").then(|| "content-length".to_owned()));
    let (mut kept, mut is_masked) = (HeaderMap::new(), false);
    for (header, value) in headers {
        let name = header.as_str();
        if is_listed(DROPPED_HEADERS, name)
            || (name == "accept-ranges" && !has_ranges)
            || hop_by_hop.iter().any(|option| option == name)
            || (name.starts_with("ringfence-")
                && !matches!(
                    name,
                    "ringfence-version"
                        | CHANGED_HEADER
                        | CREATED_HEADER
                        | RESOURCE_HEADER
                        | READ_POSITION_HEADER
                ))
        {
            continue;
        }
        let (masked, names_secret) = (mask.apply(value.as_bytes()), mask.finds(name.as_bytes()));
        is_masked |= masked.is_some() || names_secret;
        let value = masked.map_or(Ok(value.clone()), |masked| HeaderValue::from_bytes(&masked));
        if let (Ok(value), false) = (value, names_secret) {
            kept.append(header, value);
        }
    }
    if is_masked {
        set(&mut kept, MASKED_HEADER, &true);
    }
    kept
}

/// Points links to the upstream at the gateway instead.
pub(crate) fn rewrite_links(headers: &mut HeaderMap, upstream: &str, gateway: &str) {
    let base_path = upstream.match_indices('/').nth(2).map_or("", |(start, _)| &upstream[start..]);
    let rewrite = |link: &str| {
        let rest = link.strip_prefix(upstream).or_else(|| {
            link.strip_prefix(base_path).filter(|_| link.starts_with('/') && !link.starts_with("//"))
        });
        rest.filter(|rest| rest.is_empty() || rest.starts_with(['/', '?', '#']))
            .map_or_else(|| link.to_owned(), |rest| format!("{gateway}{rest}"))
    };
    for (name, value) in headers.iter_mut() {
        let rewritten = match (name.as_str(), value.to_str()) {
            ("location" | "content-location", Ok(link)) => rewrite(link),
            ("link", Ok(links)) => map_link_targets(links, rewrite),
            _ => continue,
        };
        *value = rewritten.parse().unwrap_or_else(|_| value.clone());
    }
}

/// Changes the URLs in a `Link` header, but not the text of quoted parameters.
fn map_link_targets(mut rest: &str, change: impl Fn(&str) -> String) -> String {
    let (mut output, mut is_quoted) = (String::new(), false);
    while let Some(character) = rest.chars().next() {
        let length = if is_quoted && character == '\\' { rest.len().min(2) } else { 1 };
        output.push_str(&rest[..length]);
        rest = &rest[length..];
        is_quoted ^= character == '"';
        if let Some(end) = (character == '<' && !is_quoted).then(|| rest.find('>')).flatten() {
            output.push_str(&change(&rest[..end]));
            rest = &rest[end..];
        }
    }
    output
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_targets_of_links_are_rewritten() {
        let mut headers = HeaderMap::new();
        set(&mut headers, "link", r#"</a>; title="x \" </b>", <http://up/c#d>, <http://upper/e>"#);
        rewrite_links(&mut headers, "http://up", "http://gw/api");
        assert_eq!(
            headers["link"],
            r#"<http://gw/api/a>; title="x \" </b>", <http://gw/api/c#d>, <http://upper/e>"#
        );
    }
}
