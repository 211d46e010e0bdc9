//! The proof that an origin is a gateway of the cluster, which a client needs before it sends a credential there.
use crate::Name;
use alloc::string::String;
use serde::{Deserialize, Serialize};

/// Request body of `POST /v1/gateways/verify`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct GatewayProof {
    /// The random value that the client sent in `Ringfence-Challenge`.
    pub challenge: Name,
    /// The value of `Ringfence-Proof` in the response, if it had one.
    #[serde(default)]
    pub proof: Option<Name>,
}

/// Response body of `POST /v1/gateways/verify`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GatewayVerdict {
    /// Whether the proof was made with a gateway token of the caller's tenant.
    pub verified: bool,
    /// Always false. Only for a rolling upgrade: an earlier SDK requires the field.
    pub has_older_gateway: bool,
}

impl GatewayProof {
    /// Returns the proof for a challenge. The key is the hash of a token, which its holder and the cluster both know.
    #[must_use]
    pub fn compute(token_hash: &[u8; 32], challenge: &[u8]) -> String {
        use hmac::{KeyInit, Mac};

        let mac = hmac::Hmac::<sha2::Sha256>::new_from_slice(token_hash).expect("HMAC accepts any key");
        let tag = mac.chain_update(b"ringfence/gateway-proof/1\n").chain_update(challenge).finalize();
        let bits = tag.into_bytes()[..16].iter().fold(0, |bits, byte| bits << 8 | u128::from(*byte));
        alloc::format!("{bits:032x}")
    }
}
