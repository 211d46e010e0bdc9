//! Fetches the routes that the guard of a service publishes.
use super::failure::Failure;
use ringfence_connect::{Body, HttpClient};
use serde_json::Value;
use std::{error::Error, time::Duration};

const PATH: &str = "/.well-known/ringfence-guard";
const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_DOCUMENT_BYTES: usize = 8 << 20;

/// Returns the service's discovery document.
pub(crate) async fn fetch(base_url: &str, token_file: Option<&str>) -> Result<Value, Failure> {
    let url = format!("{}{PATH}", base_url.trim_end_matches('/').trim_end_matches(PATH));
    let mut request = http::Request::get(&url);
    if let Some(file) = token_file {
        let token = ringfence_input::file::read_config(file).map_err(|error| Failure::local(file, error))?;
        request = request.header("authorization", format!("Bearer {}", token.trim()));
    }

    let document =
        tokio::time::timeout(TIMEOUT, read(request)).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    document.map_err(|error| {
        Failure::Local(format!(
            "failed to read {url}: {error}; check that the service runs and has the guard installed, and pass --token-file if it needs a token"
        ))
    })
}

async fn read(request: http::request::Builder) -> Result<Value, Box<dyn Error + Send + Sync>> {
    let request = request.body(Body::empty())?;
    let is_plain = request.uri().scheme_str() == Some("http");
    let connector =
        if is_plain { ringfence_connect::plain_connector() } else { ringfence_connect::connector(None) };
    let response = HttpClient::unpooled(connector?).request(request).await?;
    if !response.status().is_success() {
        return Err(format!("status {}", response.status()).into());
    }
    let body = axum::body::to_bytes(Body::new(response.into_body()), MAX_DOCUMENT_BYTES).await?;
    Ok(serde_json::from_slice(&body)?)
}
