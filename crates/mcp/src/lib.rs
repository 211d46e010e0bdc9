//! Leases and operations as tools for a model, over the Model Context Protocol.
//!
//! In reading order: `tools` (what a model can do), `arguments` (what it says), `answers` (what it is told). The rules of
//! repeating are the client's; nothing is added to them here. It guarantees that a key is in the notebook before anything
//! is sent with it, and in every answer after. The run's credential stays in this process: no tool takes or gives one.
mod answers;
mod arguments;
mod input;
mod progress;
mod recovery;
mod tools;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use ringfence_client::agent::Agent;
use ringfence_protocol::{RunId, claims::RunClaims};
use rmcp::ServiceExt;
use std::pin::Pin;
use tokio::io::{AsyncRead, AsyncWrite};
use tools::Tools;

/// The session with the host did not begin, or broke.
#[derive(Debug, thiserror::Error)]
#[error("no session with the agent host: {0}")]
pub struct SessionError(String);

/// Serves the tools of a run until the host closes the session. Leases are left to their time: whoever comes next may go on
/// with them.
///
/// # Errors
/// [`SessionError`] where whatever is at the other end doesn't speak the protocol.
pub async fn serve(
    agent: Agent,
    run: RunId,
    from_host: impl AsyncRead + Send + Unpin + 'static,
    to_host: impl AsyncWrite + Send + Unpin + 'static,
) -> Result<(), SessionError> {
    session(Tools::new(agent, run), Box::new(from_host), Box::new(to_host)).await
}

type FromHost = Box<dyn AsyncRead + Send + Unpin>;
type ToHost = Box<dyn AsyncWrite + Send + Unpin>;

/// Boxed so that the whole protocol is compiled here, once, and not in each crate that waits for a session.
fn session(
    tools: Tools,
    from_host: FromHost,
    to_host: ToHost,
) -> Pin<Box<dyn Future<Output = Result<(), SessionError>> + Send>> {
    Box::pin(async move {
        let closed = tools.closed.clone();
        let from_host = tokio_util::io::InspectReader::new(from_host, move |bytes| {
            if bytes.is_empty() {
                closed.cancel();
            }
        });
        let session = tools.serve((from_host, to_host)).await;
        let session = session.map_err(|error| SessionError(error.to_string()))?;
        session.waiting().await.map_err(|error| SessionError(error.to_string()))?;
        Ok(())
    })
}

/// The run whose credential a token is, by its own claims; `None`: it is no run's. The cluster verifies them at every call.
#[must_use]
pub fn run_of(token: &str) -> Option<RunId> {
    let payload = BASE64_URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let claims: RunClaims = serde_json::from_slice(&payload).ok()?;
    Some(claims.sub)
}
