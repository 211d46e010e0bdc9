//! Request authentication, run ownership checks and idempotent replay.
pub(crate) mod allow_list;
pub(crate) mod audit_access;
pub(crate) mod command;
mod command_runs;
mod extension;
pub(crate) mod identity;
mod joined_runs;
pub(crate) mod runs;
pub(crate) mod sessions;
pub(crate) mod state;
pub(crate) mod tokens;

use crate::{
    command::{Actor, RequestKey, RequestKind},
    lease::lessor::records::RunRecord,
    limits,
    outcome::{ObjectKind, Refusal, Reply, Success},
    permission::{Caller, Permission},
    state::{
        State,
        digest::{Digest, KeyId},
    },
    time::Timer,
};
use alloc::{format, string::ToString};
use core::cell::OnceCell;
use ringfence_protocol::{Principal, RunId, Tenant, Timestamp, api::RunState};
use state::records::{Owner, RecordedResult, RequestRecord};

/// The authenticated caller of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subject {
    /// The kind of caller, which determines its permissions.
    pub caller: Caller,
    /// The tenant; `None` for the operator.
    pub tenant: Option<Tenant>,
    /// The principal. For a run, this is its creator; `None` for the operator.
    pub principal: Option<Principal>,
    /// The run ID, if the caller is a run.
    pub run: Option<RunId>,
}

impl Subject {
    /// Checks that the caller has a permission.
    ///
    /// # Errors
    /// [`Refusal::Forbidden`].
    pub fn require_permission(&self, permission: Permission) -> Result<(), Refusal> {
        if permission.is_granted_to(self.caller) {
            return Ok(());
        }
        Err(Refusal::Forbidden(permission.denial(self.caller)))
    }

    /// Returns whether the caller has a token of the `worker` role.
    pub(crate) fn is_worker(&self) -> bool {
        self.caller == Caller::Role(ringfence_protocol::Role::Worker)
    }

    /// Returns the caller's tenant. Fails for the operator, which has none.
    pub(crate) fn tenant(&self) -> Result<&Tenant, Refusal> {
        self.tenant.as_ref().ok_or_else(|| {
            Refusal::Forbidden("the operator token has no tenant; use a tenant's token".into())
        })
    }
}

/// The caller, wall time and idempotency key of the request being applied.
pub(crate) struct RequestContext {
    pub(crate) subject: Subject,
    pub(crate) wall: Timestamp,
    pub(crate) key: Option<RequestKey>,
    /// Cached hash of the key. Hashing is a large part of the cost of a request.
    key_id: OnceCell<KeyId>,
}

impl RequestContext {
    pub(crate) const fn new(subject: Subject, wall: Timestamp, key: Option<RequestKey>) -> Self {
        Self { subject, wall, key, key_id: OnceCell::new() }
    }

    /// Returns the idempotency key and its hash. Every call must pass the same `owner`.
    fn key_of(&self, owner: &Owner) -> Option<(KeyId, &RequestKey)> {
        let key = self.key.as_ref()?;
        let id = *self.key_id.get_or_init(|| KeyId::new(owner, &key.key));
        debug_assert_eq!(id, KeyId::new(owner, &key.key), "a request has one owner");
        Some((id, key))
    }
}

impl RequestKind {
    /// Returns the permission that this request requires.
    #[must_use]
    pub const fn required_permission(&self) -> Permission {
        match self {
            Self::CreateRun { .. } => Permission::CreateRun,
            Self::EndRun { revoke: false, .. } => Permission::EndRun,
            Self::EndRun { revoke: true, .. } => Permission::RevokeRun,
            Self::Freeze(_) | Self::Unfreeze(_) => Permission::Freeze,
            Self::ExtendRun { .. } => Permission::ExtendRun,
            Self::Acquire { break_glass: Some(_), .. } => Permission::BreakGlass,
            Self::Acquire { break_glass: None, .. }
            | Self::Renew { .. }
            | Self::RenewMany { .. }
            | Self::Heartbeat { .. }
            | Self::Release { .. }
            | Self::Cancel { .. } => Permission::HoldLease,
            Self::RevokeLease { .. } => Permission::RevokeLease,
            Self::CreateToken { .. } | Self::RevokeToken { .. } => Permission::ManageTokens,
            Self::Operation(request) => request.required_permission(),
            Self::Gateway(request) => request.required_permission(),
            Self::Receipt(_) => Permission::AddReceipt,
            Self::Session(_) => Permission::SignIn,
            Self::Job(request) => request.required_permission(),
        }
    }
}

impl State {
    /// Authenticates a credential. This precedes any check of the run or lease that the request names.
    ///
    /// # Errors
    /// [`Refusal::Unauthenticated`], [`Refusal::CredentialRevoked`], [`Refusal::CredentialExpired`], or
    /// [`Refusal::RunEnded`].
    pub fn subject(&self, actor: &Actor) -> Result<Subject, Refusal> {
        match actor {
            Actor::Operator => {
                let caller = Caller::Role(ringfence_protocol::Role::Operator);
                Ok(Subject { caller, tenant: None, principal: None, run: None })
            }
            Actor::Token(id) => {
                let token = self.access.token(*id).ok_or(Refusal::Unauthenticated)?;
                if token.revoked {
                    return Err(Refusal::CredentialRevoked);
                }
                Ok(Subject {
                    caller: if token.role == ringfence_protocol::api::TokenRole::Gateway {
                        Caller::Gateway
                    } else {
                        Caller::Role(token.role.principal_role())
                    },
                    tenant: Some(token.tenant.clone()),
                    principal: Some(token.principal()),
                    run: None,
                })
            }
            Actor::Run(id) => {
                let run = self.lessor.run(*id).ok_or(Refusal::Unauthenticated)?;
                match run.state {
                    RunState::Active => Ok(Subject {
                        caller: Caller::Run,
                        tenant: Some(run.tenant.clone()),
                        principal: Some(run.created_by.clone()),
                        run: Some(*id),
                    }),
                    RunState::Ended => Err(Refusal::RunEnded(*id)),
                    RunState::Revoked => Err(Refusal::CredentialRevoked),
                    RunState::Expired => Err(Refusal::CredentialExpired),
                }
            }
        }
    }

    /// Returns a run that the subject may act for: itself, a run its principal created or, for an admin, any
    /// run of the tenant. Runs of other tenants are reported as not found.
    pub(crate) fn accessible_run(&self, subject: &Subject, run: RunId) -> Result<&RunRecord, Refusal> {
        let tenant = subject.tenant()?;
        let record = self.lessor.run(run).filter(|record| record.tenant == *tenant);
        let record = record.ok_or(Refusal::NotFound(ObjectKind::Run))?;
        let may = match subject.caller {
            Caller::Run => subject.run == Some(run),
            Caller::Role(ringfence_protocol::Role::Admin) => true,
            Caller::Role(_) | Caller::Gateway => subject.principal.as_ref() == Some(&record.created_by),
        };
        if may {
            Ok(record)
        } else {
            Err(Refusal::Forbidden(format!("cannot access {run}: {}", ownership_hint(subject)).into()))
        }
    }

    /// Returns a run that the subject may hold leases for: itself or a run its principal created.
    ///
    /// Admins are not exempt. They break glass with a run of their own, and can revoke but not release other
    /// runs' leases.
    pub(crate) fn owned_run(&self, subject: &Subject, run: RunId) -> Result<&RunRecord, Refusal> {
        let record = self.accessible_run(subject, run)?;
        if subject.run.is_some() || subject.principal.as_ref() == Some(&record.created_by) {
            return Ok(record);
        }
        Err(Refusal::Forbidden(
            format!("cannot manage the leases of {run}; use the run's credential or its creator's token")
                .into(),
        ))
    }

    /// Replays an earlier request with the same idempotency key, returning the current state of its result.
    ///
    /// Only successful requests record their key, so a rejected request is evaluated again. A waiter keeps
    /// its queue position.
    pub(crate) fn replay(
        &mut self,
        context: &RequestContext,
        owner: &Owner,
    ) -> Result<Option<Success>, Refusal> {
        let Some((id, key)) = context.key_of(owner) else { return Ok(None) };
        let Some((fingerprint, made)) = self.recorded_request(id) else {
            if let Some(finished) = self.access.finished_lease(id, self.log_ms) {
                return Err(if finished.has_fingerprint(&key.fingerprint) {
                    Refusal::LeaseEnded { lease: finished.lease(), reason: finished.reason }
                } else {
                    Refusal::FingerprintConflict
                });
            }
            if self.operations.is_operation_key(owner, id, self.log_ms) {
                return Err(Refusal::FingerprintConflict);
            }
            return self.check_key_capacity(context).map(|()| None);
        };
        // A key that was canceled before its request arrived has no fingerprint.
        if made != RecordedResult::Canceled && fingerprint != Digest::from_hash(&key.fingerprint) {
            return Err(Refusal::FingerprintConflict);
        }
        let reply = match made {
            RecordedResult::Run(run) => self.run_reply(run).ok_or(Refusal::NotFound(ObjectKind::Run))?,
            RecordedResult::Canceled => return Err(Refusal::Canceled),
            RecordedResult::Lease(lease) if self.lessor.is_waiting(lease) => {
                self.keep_waiter_alive(lease, self.log_ms);
                self.lessor
                    .waiting_reply(lease, context.wall, self.log_ms)
                    .ok_or(Refusal::NotFound(ObjectKind::Lease))?
            }
            RecordedResult::Lease(lease) => {
                let record = self.lessor.lease(lease).ok_or(Refusal::NotFound(ObjectKind::Lease))?;
                if let Some(end) = record.end() {
                    return Err(Refusal::LeaseEnded { lease, reason: end.reason });
                }
                // The response has a grant.
                self.lessor.collect(lease, self.log_ms, &mut self.deadlines);
                self.lease_reply(lease, context.wall).ok_or(Refusal::NotFound(ObjectKind::Lease))?
            }
            RecordedResult::LeaseOver(lease, reason) => return Err(Refusal::LeaseEnded { lease, reason }),
            RecordedResult::Token(token) => {
                self.access.token_reply(token).ok_or(Refusal::NotFound(ObjectKind::Token))?
            }
            RecordedResult::Operation(_) | RecordedResult::Approval(_) => {
                self.recorded_reply(context, made)?
            }
        };
        Ok(Some(Success { reply, replayed: true }))
    }

    /// Records the result for an idempotency key. A lease's key is evicted some time after the lease ends,
    /// and any other key after one day.
    pub(crate) fn record_key(
        &mut self,
        context: &RequestContext,
        owner: &Owner,
        made: RecordedResult,
    ) -> Option<KeyId> {
        let (id, key) = context.key_of(owner)?;
        let tenant = context.subject.tenant.clone();
        self.put_key(id, RequestRecord { tenant, meaning: Digest::from_hash(&key.fingerprint), made });
        if !matches!(made, RecordedResult::Lease(_)) {
            let at = self.log_ms.saturating_add(limits::RECORD_RETENTION_MS);
            self.deadlines.insert((at, Timer::ForgetKey(id)));
            if let RecordedResult::Operation(operation) = made {
                self.operations.track_keyed_request(operation, id, at, self.features());
            }
        }
        Some(id)
    }
}

fn ownership_hint(subject: &Subject) -> &'static str {
    match subject.caller {
        Caller::Run => "a run credential can only act for its own run",
        Caller::Role(ringfence_protocol::Role::Worker) => {
            "a worker can only act for jobs that are meant for it"
        }
        Caller::Role(_) | Caller::Gateway => "an orchestrator can only act for runs that it created",
    }
}

/// Returns the owner of the subject's idempotency keys, for requests whose keys do not belong to a run.
pub(crate) fn owner_of(subject: &Subject) -> Owner {
    match (&subject.tenant, &subject.principal) {
        (Some(tenant), Some(principal)) => Owner::Principal(tenant.clone(), principal.clone()),
        (Some(_) | None, _) => Owner::Operator,
    }
}

pub(crate) const fn done(reply: Reply) -> Success {
    Success { reply, replayed: false }
}

/// Returns the run named in the request, defaulting to the calling run.
pub(crate) fn effective_run(context: &RequestContext, named: Option<RunId>) -> Result<RunId, Refusal> {
    named.or(context.subject.run).ok_or_else(|| Refusal::InvalidField {
        field: "run".to_string(),
        detail: "`run` is required unless the request uses a run credential".into(),
    })
}
