//! Handler for `/.well-known/jwks.json`: public keys for verifying grants and run credentials offline.
use crate::http::{
    app::App,
    response::{ApiError, with_body},
};
use axum::{
    extract::State,
    http::{HeaderValue, StatusCode, header::CACHE_CONTROL},
    response::{IntoResponse, Response},
};
use ringfence_protocol::jws::Jwks;
use std::sync::Arc;

/// Get the public keys that verify grants and run credentials (RFC 7517).
#[utoipa::path(get, path = "/.well-known/jwks.json", operation_id = "get_keys", tag = "targets",
    responses((status = 200, body = Jwks, description = "The keys that this node signs with or accepts.")))]
pub(crate) async fn show(State(app): State<Arc<App>>) -> Response {
    match serde_json::to_vec(&app.jwks()) {
        Ok(json) => {
            let mut response = with_body(StatusCode::OK, "application/json", json);
            // Targets refetch when they see an unknown key, so caching for a minute is safe.
            response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("public, max-age=60"));
            response
        }
        Err(error) => ApiError::internal("failed to serialize the key set", error).into_response(),
    }
}
