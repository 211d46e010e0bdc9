//! State fields added after 0.1.0.
//!
//! Each is stored under a permanent tag, and omitted while it has its default value. A state that uses no new
//! feature therefore encodes exactly as the previous release encodes it.
use super::{
    archive_cache::ArchiveCache, codec::DecodeError, digest::KeyId, gateway_calls::Calls, sessions::Sessions,
    versions::Versions,
};
use crate::{
    collections::{OrdMap, OrdSet},
    command::retention::Retention,
};
use alloc::vec::Vec;
use ringfence_protocol::{ApprovalId, Name, OperationId, Reason, RunId, Tenant, TokenId};

macro_rules! extensions {
    ($($(#[$doc:meta])* $tag:literal => $name:ident: $type:ty,)*) => {
        #[derive(Debug, Clone, Default, PartialEq, Eq)]
        pub(crate) struct Extensions {
            $($(#[$doc])* pub(crate) $name: $type,)*
        }

        impl Extensions {
            pub(crate) fn encode(&self) -> Vec<(u32, Vec<u8>)> {
                let mut fields = Vec::new();
                $(if self.$name != <$type>::default() {
                    fields.push(($tag, postcard::to_allocvec(&self.$name).expect("state fields are encodable")));
                })*
                fields
            }

            pub(crate) fn decode(fields: &[(u32, &[u8])]) -> Result<Self, DecodeError> {
                let mut extensions = Self::default();
                for (tag, bytes) in fields {
                    match *tag {
                        $($tag => extensions.$name = postcard::from_bytes(bytes).map_err(DecodeError::Malformed)?,)*
                        unknown => return Err(DecodeError::UnknownField(unknown)),
                    }
                }
                Ok(extensions)
            }
        }
    };
}

extensions! {
    /// Number of times the fence counter jumped because the end of the only log was truncated.
    1 => fence_skips: u64,
    /// For each tenant, the indexes of the policy rules that set `statement: at_start`.
    2 => statement_at_start: OrdMap<Tenant, Vec<usize>>,
    /// Withdrawn approvals, with the Unix time in milliseconds by which their statements have expired.
    3 => withdrawals: OrdMap<(Tenant, ApprovalId), u64>,
    /// The keys of `withdrawals`, by the log time at which they are evicted.
    4 => withdrawal_deadlines: OrdSet<(u64, (Tenant, ApprovalId))>,
    /// Tokens with the `gateway` role. Their records have the role `target`.
    5 => gateway_tokens: OrdSet<TokenId>,
    /// Gateway operations that have not finished.
    6 => calls: Calls,
    /// Versions of the resources written through the gateway.
    7 => versions: Versions,
    /// Tenants whose gateway calls are frozen, with the reason.
    8 => frozen: OrdMap<Tenant, Reason>,
    /// Runs that wait for admission.
    9 => held_runs: OrdSet<RunId>,
    /// Entries of the most recently archived operations.
    10 => archive: ArchiveCache,
    /// Key and expiry of the keyed requests for each operation in memory.
    11 => operation_requests: OrdMap<OperationId, Vec<(KeyId, u64)>>,
    /// Retention of finished operations, for tenants whose policy sets it.
    12 => retentions: OrdMap<Tenant, Retention>,
    /// The minimum and maximum of `retentions`.
    13 => retention_bounds: Option<(Retention, Retention)>,
    /// Sessions and one-time sign-in codes.
    14 => sessions: Sessions,
    /// For each webhook, the audit record up to which it has nothing left to deliver.
    15 => webhook_cursors: OrdMap<Name, u64>,
    /// Operations of unknown outcome that have had more than one attempt.
    16 => resumed: OrdSet<OperationId>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::State;

    #[test]
    fn the_state_format_changes_only_when_an_extension_is_set() {
        let mut state = State::new();
        assert_eq!(state.to_bytes()[0], 15);
        state.extensions.fence_skips = 300;
        assert_eq!(state.to_bytes()[0], 16);
        assert_eq!(State::from_bytes(&state.to_bytes()), Ok(state));
    }

    #[test]
    fn an_unknown_field_is_rejected() {
        assert_eq!(Extensions::decode(&[(999, &[1])]), Err(DecodeError::UnknownField(999)));
    }
}
