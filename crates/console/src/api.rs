//! Requests to the public API.
use crate::cookies::Cookies;
use axum::{
    body::Body,
    extract::Request,
    response::{IntoResponse, Response},
};
use futures_util::future::BoxFuture;
use http::{
    Method, StatusCode,
    header::{AUTHORIZATION, CONTENT_TYPE},
};
use ringfence_protocol::{
    ErrorCode, Problem,
    api::{CreateSession, SESSION_PREFIX, Session},
};

/// A function that sends a request to the public API of a node.
pub type Api = dyn Fn(Request) -> BoxFuture<'static, Response> + Send + Sync;

/// The request headers that the proxy passes on.
const FORWARDED_HEADERS: [&str; 3] = ["content-type", "idempotency-key", "x-request-id"];
const MAX_SESSION_BYTES: usize = 16 * 1024;

pub(crate) fn problem(code: ErrorCode, detail: &str) -> Response {
    problem_response(&Problem::new(code, detail))
}

pub(crate) fn problem_response(problem: &Problem) -> Response {
    let status = StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let body = serde_json::to_vec(problem).unwrap_or_default();
    (status, [(CONTENT_TYPE, "application/problem+json")], body).into_response()
}

/// Returns the secret in the session cookie. A token is not accepted there, because sessions have fewer rights.
pub(crate) fn session_secret(cookies: &Cookies, request: &Request) -> Option<String> {
    cookies.session.get(request.headers()).filter(|secret| secret.starts_with(SESSION_PREFIX))
}

/// Sends a request to a path of the API, with the session as its credential.
pub(crate) async fn proxy(path: &str, request: Request, cookies: &Cookies, api: &Api) -> Response {
    let Some(secret) = session_secret(cookies, &request) else {
        return problem(ErrorCode::Unauthenticated, "the request has no session; sign in");
    };
    let (head, body) = request.into_parts();
    let target = head.uri.query().map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"));
    let mut builder = Request::builder().method(head.method).uri(target);
    for (name, value) in head.headers.iter().filter(|(name, _)| FORWARDED_HEADERS.contains(&name.as_str())) {
        builder = builder.header(name, value);
    }
    send(api, builder, &secret, body).await
}

pub(crate) async fn end_session(api: &Api, secret: &str) -> Response {
    send(api, Request::builder().method(Method::DELETE).uri("/v1/sessions/current"), secret, Body::empty())
        .await
}

/// Creates a session and returns it with its secret, or else the API's error response.
pub(crate) async fn create_session(
    api: &Api,
    credential: &str,
    request: &CreateSession,
) -> Result<(Session, String), Response> {
    let builder = Request::post("/v1/sessions").header(CONTENT_TYPE, "application/json");
    let response =
        send(api, builder, credential, serde_json::to_vec(request).unwrap_or_default().into()).await;
    if !response.status().is_success() {
        return Err(response);
    }
    let body = axum::body::to_bytes(response.into_body(), MAX_SESSION_BYTES).await.unwrap_or_default();
    let session = serde_json::from_slice::<Session>(&body).ok();
    let created = session.and_then(|mut session| session.secret.take().map(|secret| (session, secret)));
    created.ok_or_else(|| problem(ErrorCode::Internal, "the API returned no session; sign in again"))
}

async fn send(api: &Api, builder: http::request::Builder, credential: &str, body: Body) -> Response {
    match builder.header(AUTHORIZATION, format!("Bearer {credential}")).body(body) {
        Ok(request) => api(request).await,
        Err(_) => {
            problem(ErrorCode::Unauthenticated, "the credential contains invalid characters; copy it again")
        }
    }
}
