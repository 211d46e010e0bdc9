//! Error documentation pages at `/problems/{error}`, linked from a problem's `type`, and fallback handlers
//! for unmatched requests.
use crate::http::{
    extract::path,
    response::{ApiError, with_body},
};
use axum::{
    http::StatusCode,
    response::{IntoResponse, Response},
};
use ringfence_protocol::{
    ErrorCode,
    problem::{Category, Resolver},
};

/// Get the description of an error code and how to handle it.
#[utoipa::path(get, path = "/problems/{error}", operation_id = "get_problem", tag = "node",
    params(("error" = ErrorCode, Path, description = "Error code from the problem's `error` field.")),
    responses((status = 200, body = String, content_type = "text/html", description = "An HTML page that describes the error.")))]
pub(crate) async fn show(path: Result<path::Id<Code>, ApiError>) -> Response {
    match path {
        Ok(path::Id(Code(code))) => with_body(StatusCode::OK, "text/html; charset=utf-8", page(code)),
        Err(failure) => failure.into_response(),
    }
}

/// An error code parsed from the path.
#[derive(Debug)]
pub(crate) struct Code(ErrorCode);

impl std::str::FromStr for Code {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        text.parse().map(Self)
    }
}

/// Handles a path that matches no route.
pub(crate) async fn path_not_found() -> ApiError {
    ApiError::new(ErrorCode::NotFound, "path not found; see GET /openapi.json for the available paths")
}

/// Handles an unsupported method on a known path. The router sets `Allow`.
pub(crate) async fn method_not_allowed() -> ApiError {
    ApiError::new(
        ErrorCode::MethodNotAllowed,
        "the method is not allowed for this path; use one listed in the `Allow` header",
    )
}

/// Renders the page for an error code. The page contains no client input.
fn page(code: ErrorCode) -> String {
    let retry = if code.retryable() {
        "yes: the request can be retried unchanged"
    } else {
        "no: do not retry the request unchanged"
    };
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n<title>{code}: \
         {title}</title>\n<h1>{title}</h1>\n<dl>\n<dt>error</dt><dd><code>{code}</code></dd>\n<dt>status</dt><dd>{status}</dd>\n<dt>category</dt><dd>{category}</dd>\n<dt>retryable</dt><dd>{retry}</dd>\n<dt>resolved \
         by</dt><dd>{resolver}</dd>\n</dl>\n<p>{advice}</p>\n</html>\n",
        title = escaped(code.title()),
        status = code.status(),
        category = category(code.category()),
        resolver = resolver(code.resolver()),
        advice = escaped(code.advice()),
    )
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

const fn category(category: Category) -> &'static str {
    match category {
        Category::Invalid => "invalid",
        Category::Unauthorized => "unauthorized",
        Category::Forbidden => "forbidden",
        Category::NotFound => "not_found",
        Category::Stale => "stale",
        Category::Conflict => "conflict",
        Category::Busy => "busy",
        Category::Gone => "gone",
        Category::Unavailable => "unavailable",
        Category::Internal => "internal",
    }
}

const fn resolver(resolver: Resolver) -> &'static str {
    match resolver {
        Resolver::Caller => "the caller: fix the request",
        Resolver::Wait => "waiting",
        Resolver::Reread => "the caller: read the current state and decide again",
        Resolver::Human => "a person",
        Resolver::Owner => "the service owner",
        Resolver::Operator => "the cluster operator",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_has_a_page_with_its_advice() {
        for code in ErrorCode::ALL {
            let page = page(*code);
            assert!(page.contains(&format!("<code>{code}</code>")), "{code}");
            assert!(page.contains(&escaped(code.advice())), "{code}");
        }
    }

    #[test]
    fn category_names_match_their_serialized_form() {
        for code in ErrorCode::ALL {
            let word = serde_json::to_value(code.category()).unwrap();
            assert_eq!(word, category(code.category()));
        }
    }
}
