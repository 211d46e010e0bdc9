//! Options that several commands share.
use super::failure::Failure;
use clap::Args;
use ringfence_client::PageOf;
use ringfence_protocol::{Fence, idempotency::IdempotencyKey};

/// What makes a request repeatable.
#[derive(Debug, Args)]
pub(crate) struct Key {
    /// The Idempotency-Key: the same one again gives the first outcome. Absent: a new one.
    #[arg(long)]
    idempotency_key: Option<String>,
}

impl Key {
    pub(crate) fn get(&self) -> Result<Option<IdempotencyKey>, Failure> {
        let Some(text) = &self.idempotency_key else { return Ok(None) };
        let key = IdempotencyKey::from_header(text.as_bytes());
        key.map(Some).map_err(|error| Failure::Usage(format!("--idempotency-key: {error}")))
    }
}

/// Which page of a list.
#[derive(Debug, Args)]
pub(crate) struct Paging {
    /// At most this many, 1 to 1000.
    #[arg(long)]
    limit: Option<usize>,
    /// Where the page begins, from the one before.
    #[arg(long)]
    cursor: Option<String>,
}

impl Paging {
    pub(crate) fn page(self) -> PageOf {
        PageOf { limit: self.limit, cursor: self.cursor }
    }
}

/// Reads a fence.
pub(crate) fn fence(text: &str) -> Result<Fence, String> {
    let fence = text.parse().ok().and_then(Fence::new);
    fence.ok_or_else(|| format!("`{text}` is no fence: a number from 1 to 2^53 - 1"))
}
