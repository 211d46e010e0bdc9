//! The start of a command during a freeze. No guard sees what the command does, so it must not start.
use super::{
    approvals::Approvals,
    session::{Ready, Session, release_lease},
};
use crate::shared::{failure::Failure, output};
use ringfence_client::{Error, LeaseView, Lost};
use ringfence_protocol::OperationState;
use std::{ops::ControlFlow, process::ExitCode};

impl Session<'_> {
    /// Like [`Self::prepare`], and then waits for the end of any freeze. It holds the lease meanwhile, so that commands
    /// keep their order. Cancel safe.
    pub(super) async fn prepare_unfrozen(
        &self,
        approvals: &mut Approvals,
    ) -> Result<ControlFlow<ExitCode, Ready>, Failure> {
        loop {
            let ready = match self.prepare(approvals).await? {
                ControlFlow::Continue(ready) => ready,
                ControlFlow::Break(code) => return Ok(ControlFlow::Break(code)),
            };
            if let Some(lease) = ready.lease.as_deref().or(self.taken.map(|taken| &**taken)) {
                wait_while_frozen(lease).await?;
            }

            // A freeze voids the approvals from before it, so the command asks again.
            let mut is_voided = approvals.discard_voided(self.holder).await?;
            if let Some((once, _)) = &ready.operation {
                let state = self.caller.api().operation(once.id).await?.body.state;
                is_voided |= state == OperationState::AwaitingApproval;
            }
            if !is_voided {
                return Ok(ControlFlow::Continue(ready));
            }
            if let Some(lease) = ready.lease {
                release_lease(lease).await;
            }
        }
    }
}

async fn wait_while_frozen(lease: &LeaseView) -> Result<(), Failure> {
    if let Err(Lost::Frozen(reason)) = lease.check() {
        output::note(&format!(
            "note: the command waits, because agents are frozen ({reason}); an admin or approver can run `ringfence unfreeze`"
        ));
    }
    lease.wait_while_frozen().await.map_err(|lost| {
        output::note("ringfence: the command was not run");
        Error::Lost(lost).into()
    })
}
