//! Who may read the journal.
use crate::{
    ask::Subject,
    outcome::Refusal,
    permission::{Caller, Right},
    state::State,
};
use ringfence_protocol::{Role, RunId, Tenant};

impl State {
    /// Whose records the subject may read, all of them.
    ///
    /// # Errors
    /// [`Refusal::Forbidden`]
    pub fn read_audit(&self, subject: &Subject) -> Result<Tenant, Refusal> {
        subject.need(Right::ReadAudit)?;
        subject.tenant().cloned()
    }

    /// Whether the subject may have the journal of the whole cluster. Where its records are open to everybody who has them, only
    /// if none is another tenant's.
    ///
    /// # Errors
    /// [`Refusal::Forbidden`]
    pub fn export_audit(&self, subject: &Subject, is_open: bool) -> Result<Option<Tenant>, Refusal> {
        let own = self.read_audit(subject)?;
        let is_shared = self.tenants.iter().any(|(tenant, _)| *tenant != own);
        if is_open && is_shared {
            let detail = "the journal has records of other tenants, and is not sealed: audit.key_file has to be set from the \
                          beginning of the cluster for an export";
            return Err(Refusal::Forbidden(detail.into()));
        }
        // The tenant to restrict the export to, if there are others.
        Ok(is_shared.then_some(own))
    }

    /// Whose records of a run the subject may read: a run its own, an orchestrator those of runs that it created, an auditor
    /// those of any, also of one that is forgotten here.
    ///
    /// # Errors
    /// [`Refusal::Forbidden`], [`Refusal::NotFound`]
    pub fn read_run_journal(&self, subject: &Subject, run: RunId) -> Result<Tenant, Refusal> {
        subject.need(Right::ReadRunJournal)?;
        if subject.caller != Caller::Role(Role::Auditor) {
            self.run_of(subject, run)?;
        }
        subject.tenant().cloned()
    }
}
