//! Access control for the audit journal.
use super::Subject;
use crate::{
    outcome::Refusal,
    permission::{Caller, Permission},
    state::State,
};
use ringfence_protocol::{Role, RunId, Tenant};

impl State {
    /// Returns the tenant whose audit records the subject may read.
    ///
    /// # Errors
    /// [`Refusal::Forbidden`]
    pub fn read_audit(&self, subject: &Subject) -> Result<Tenant, Refusal> {
        subject.require_permission(Permission::ReadAudit)?;
        subject.tenant().cloned()
    }

    /// Authorizes a list of a resource's latest writes, and returns its tenant. Returns `None` for a run or a worker,
    /// which do not read the histories of other jobs either.
    ///
    /// # Errors
    /// [`Refusal::Forbidden`]
    pub fn read_latest_writes(&self, subject: &Subject) -> Result<Option<Tenant>, Refusal> {
        subject.require_permission(Permission::ReadTenant)?;
        let is_confined = subject.run.is_some() || subject.is_worker();
        let tenant = subject.tenant()?;
        Ok((!is_confined).then(|| tenant.clone()))
    }

    /// Authorizes a list of gateway replicas. Returns their tenant, and whether their rejections may be shown.
    ///
    /// # Errors
    /// [`Refusal::Forbidden`] unless the subject is an admin or an auditor.
    pub fn list_gateways(&self, subject: &Subject) -> Result<(Tenant, bool), Refusal> {
        subject.require_permission(Permission::ListGateways)?;
        Ok((subject.tenant()?.clone(), self.read_audit(subject).is_ok()))
    }

    /// Authorizes an export of the cluster's audit journal. An unencrypted journal (`is_open`) can be
    /// exported only if there is no other tenant.
    ///
    /// # Errors
    /// [`Refusal::Forbidden`]
    pub fn export_audit(&self, subject: &Subject, is_open: bool) -> Result<Option<Tenant>, Refusal> {
        let own = self.read_audit(subject)?;
        let is_shared = self.lessor.tenants().iter().any(|(tenant, _)| *tenant != own);
        if is_open && is_shared {
            let detail = "cannot export an unencrypted journal that contains other tenants' records; \
                 audit.key_file must be set when the cluster is created";
            return Err(Refusal::Forbidden(detail.into()));
        }
        // The tenant to restrict the export to, if there are others.
        Ok(is_shared.then_some(own))
    }

    /// Authorizes reading a run's audit records, and returns the tenant.
    ///
    /// A run may read its own, an orchestrator those of runs it created, and an auditor those of any run,
    /// even an evicted one.
    ///
    /// # Errors
    /// [`Refusal::Forbidden`], [`Refusal::NotFound`]
    pub fn read_run_journal(&self, subject: &Subject, run: RunId) -> Result<Tenant, Refusal> {
        subject.require_permission(Permission::ReadRunJournal)?;
        if subject.caller != Caller::Role(Role::Auditor) {
            self.accessible_run(subject, run)?;
        }
        subject.tenant().cloned()
    }
}
