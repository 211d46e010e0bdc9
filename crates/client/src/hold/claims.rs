//! The claims of a grant that concern freezes.
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use serde::Deserialize;

#[derive(Deserialize)]
struct FreezeClaims {
    frozen: Option<String>,
    last_freeze: Option<u64>,
}

fn claims_of(grant: &str) -> Option<FreezeClaims> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(grant.split('.').nth(1)?).ok()?).ok()
}

/// Returns the reason for the freeze during which a grant was signed.
pub(super) fn freeze_of(grant: &str) -> Option<String> {
    claims_of(grant)?.frozen
}

/// Returns the number of the tenant's latest freeze when a grant was signed.
pub(super) fn last_freeze_of(grant: &str) -> Option<u64> {
    claims_of(grant)?.last_freeze
}
