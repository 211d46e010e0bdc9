//! The request fingerprint, which binds an idempotency key to its request.
//!
//! Form 1 is SHA-256 over `ringfence/request/1`, the method and the path, each followed by a line feed, and then
//! the request in command format 10 with server-generated IDs and secrets set to zero.
//!
//! The form is frozen: fingerprints are stored, and a retry after an upgrade must produce the same one.
//! That holds as long as a new field is tagged, and unset in every request that does not use it.
use super::RequestKind;
use crate::stored::digest::Sha256;
use ringfence_protocol::{LeaseId, RunId, TokenId};

impl RequestKind {
    /// Computes the request fingerprint. `caller` is the run whose credential was presented, if any.
    #[must_use]
    pub fn fingerprint(&self, method: &str, path: &str, caller: Option<RunId>) -> [u8; 32] {
        let mut hash = Sha256::new();
        for part in ["ringfence/request/1", method, path] {
            hash = hash.with(part).with("\n");
        }
        hash.with_encoded(&normalized(self.clone(), caller)).finish()
    }
}

fn normalized(mut operation: RequestKind, caller: Option<RunId>) -> RequestKind {
    match &mut operation {
        RequestKind::CreateRun { id, .. } => *id = RunId::from_bits(0),
        RequestKind::Acquire { id, run, break_glass, .. } => {
            *id = LeaseId::from_bits(0);
            *run = run.or(caller);
            if let Some(emergency) = break_glass {
                emergency.new_run = RunId::from_bits(0);
            }
        }
        RequestKind::CreateToken { id, secret_hash, .. } => {
            *id = TokenId::from_bits(0);
            *secret_hash = [0; 32];
        }
        RequestKind::Operation(request) => request.clear_generated_ids(),
        RequestKind::Job(request) => request.clear_generated_ids(),
        RequestKind::EndRun { .. }
        | RequestKind::ExtendRun { .. }
        | RequestKind::Freeze(_)
        | RequestKind::Unfreeze(_)
        | RequestKind::Renew { .. }
        | RequestKind::RenewMany { .. }
        | RequestKind::Heartbeat { .. }
        | RequestKind::Release { .. }
        | RequestKind::Cancel { .. }
        | RequestKind::RevokeLease { .. }
        | RequestKind::RevokeToken { .. }
        | RequestKind::Gateway(_)
        | RequestKind::Session(_)
        | RequestKind::Receipt(_) => {}
    }
    operation
}
