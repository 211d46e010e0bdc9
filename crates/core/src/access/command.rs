//! Requests that create and end sessions.
use crate::{
    fields::{check_count, check_range},
    limits,
    outcome::Refusal,
};
use alloc::vec::Vec;
use ringfence_protocol::TokenId;
use serde::{Deserialize, Serialize};

/// The hash of a session secret or one-time code. The secret itself is never in the log.
pub type SessionHash = [u8; 32];

/// A request about a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionRequest {
    /// Creates a session or a one-time code.
    Create(NewSession),
    /// Ends a session. Idempotent.
    End(SessionHash),
}

/// The parameters of a new session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewSession {
    /// The hash of the new secret.
    pub hash: SessionHash,
    /// Tokens that the session has in addition to the caller's. The receiving node has verified them.
    pub tokens: Vec<TokenId>,
    /// Whether the secret is a one-time code.
    pub is_code: bool,
    /// Lifetime in milliseconds of wall time.
    pub ttl_ms: u64,
    /// The one-time code that this request consumes.
    pub redeems: Option<SessionHash>,
}

impl SessionRequest {
    pub(crate) fn check(&self) -> Result<(), Refusal> {
        let Self::Create(session) = self else { return Ok(()) };
        check_range("ttl_ms", session.ttl_ms, &limits::SESSION_TTL_MS)?;
        check_count("tokens", session.tokens.len(), 0..=limits::MAX_SESSION_TOKENS - 1)
    }
}
