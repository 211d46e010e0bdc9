//! Stateless request validation.
use super::RequestKind;
use crate::{
    fields::{check_allow, check_count, check_entries, check_range, invalid},
    job::command::JobRequest,
    lease::command::{Pool, check_terms},
    limits,
    outcome::Refusal,
};
use alloc::{collections::BTreeSet, format, string::ToString};
use ringfence_protocol::{
    LeaseId,
    api::{MAX_CHANGED_FIELDS, MAX_LABELS, MAX_LISTED_CHANGES, WriteSetEntry},
};

impl RequestKind {
    /// Returns the write set that the request asks for, which is empty for most requests.
    pub(crate) fn write_set(&self) -> &[WriteSetEntry] {
        if let Self::Acquire { write_set, .. } = self {
            write_set
        } else if let Self::Job(request) = self
            && let JobRequest::Create(new) | JobRequest::CreateStrict { new, .. } = &**request
        {
            &new.write_set
        } else {
            &[]
        }
    }

    /// Returns the request's pool, if it can have one.
    pub(crate) fn pool(&self) -> Option<&Pool> {
        if let Self::Acquire { attributes, .. } = self {
            Some(&attributes.pool)
        } else if let Self::Job(request) = self
            && let JobRequest::Create(new) | JobRequest::CreateStrict { new, .. } = &**request
        {
            Some(&new.pool)
        } else {
            None
        }
    }

    /// Returns the time for which the request may wait in the queue.
    pub(crate) fn wait_ms(&self) -> u64 {
        if let Self::Acquire { terms, .. } = self {
            terms.wait_ms
        } else if let Self::Job(request) = self {
            request.wait_ms()
        } else {
            0
        }
    }

    /// Validates ranges and counts, and checks that write set entries do not overlap.
    ///
    /// # Errors
    /// [`Refusal::InvalidField`] naming the field, or [`Refusal::ScopeTooBroad`].
    pub fn check(&self) -> Result<(), Refusal> {
        match self {
            Self::CreateRun { labels, allow, lifetime_ms, .. } => {
                check_range("lifetime_ms", *lifetime_ms, &limits::LIFETIME_MS)?;
                check_count("labels", labels.len(), 0..=MAX_LABELS)?;
                allow.as_ref().map_or(Ok(()), |scopes| check_allow(scopes))
            }
            Self::Freeze(request) => {
                check_count("scopes", request.scopes.len(), 0..=ringfence_protocol::api::MAX_FREEZES)
            }
            Self::ExtendRun { by_ms, .. } => check_range("by_ms", *by_ms, &limits::EXTENSION_MS),
            Self::Acquire { write_set, terms, attributes, break_glass, .. } => {
                check_terms(terms)?;
                if break_glass.is_some() && terms.wait_ms > 0 {
                    return Err(invalid(
                        "wait_ms",
                        "a break-glass request cannot wait; omit `wait_ms`".to_string(),
                    ));
                }
                if break_glass.is_some() && !attributes.pool.is_empty() {
                    return Err(invalid(
                        "pool",
                        "a break-glass request cannot choose; put one member in `write_set`",
                    ));
                }
                check_entries(write_set, &attributes.pool, attributes.pool.explicit_count())
            }
            Self::RenewMany { leases } => check_renewals(leases),
            Self::CreateToken { role: ringfence_protocol::api::TokenRole::Operator, .. } => Err(invalid(
                "role",
                "the operator token is a file on the nodes and cannot be created through the API; \
                 choose a tenant role"
                    .to_string(),
            )),
            Self::Operation(request) => request.check(),
            Self::Gateway(request) => request.check(),
            Self::Session(request) => request.check(),
            Self::Job(request) => request.check(),
            Self::Heartbeat { progress, .. } => {
                check_count("progress", progress.len(), 0..=limits::MAX_BATCH_RENEWALS)
            }
            Self::Receipt(receipt) => {
                check_count("changes", receipt.changes.len(), 0..=MAX_LISTED_CHANGES)?;
                check_count("conflicts", receipt.conflicts.len(), 0..=MAX_LISTED_CHANGES)?;
                check_count("change_scopes", receipt.change_scopes.len(), 0..=MAX_LISTED_CHANGES)?;
                check_count("changed_fields", receipt.changed_fields.len(), 0..=MAX_CHANGED_FIELDS)
            }
            Self::EndRun { .. }
            | Self::Unfreeze(_)
            | Self::Renew { .. }
            | Self::Cancel { .. }
            | Self::RevokeLease { .. }
            | Self::Release { .. }
            | Self::CreateToken { .. }
            | Self::RevokeToken { .. } => Ok(()),
        }
    }
}

fn check_renewals(leases: &[(LeaseId, Option<u64>)]) -> Result<(), Refusal> {
    check_count("leases", leases.len(), 1..=limits::MAX_BATCH_RENEWALS)?;
    let mut seen = BTreeSet::new();
    match leases.iter().position(|(lease, _)| !seen.insert(*lease)) {
        Some(at) => Err(invalid(
            &format!("leases[{at}].lease"),
            "the lease is listed twice; remove the duplicate".to_string(),
        )),
        None => Ok(()),
    }
}
