//! The check for lost updates below [`CAUSES`](super::level::CAUSES), which knows only a run's last read.
//!
//! Today's check is in `gateway/transparent/check/`. It still respects the reads and changes that this one has left.
use crate::{
    gateway::{
        is_related,
        state::{Gateway, upgrade::LegacyBasis},
    },
    outcome::Refusal,
    state::{ApplyContext, State},
};
use alloc::vec::Vec;
use core::iter::once;
use ringfence_protocol::{
    ResourceId, RunId, Tenant,
    api::Operation,
    gateway::{
        GatewayClaim, GatewayObservations, GatewayWrite, ObjectState, Observation, ReadCheck, ReadDelivery,
        ReadKind,
    },
    planted::{self, WriteBug},
    refusal::{Change, WriteCause, WriteRefusal},
};

impl State {
    /// Returns the version that the gateway must confirm once a read has succeeded, or `None` if the run's last read
    /// is still current. The read does not count before then, because a failed one must not clear a stale one.
    pub(crate) fn sample_read(&mut self, tenant: &Tenant, run: RunId, resource: &ResourceId) -> Option<u64> {
        let version = self.gateway.changes_mut().sample();
        let basis = self.gateway.run_histories().basis(run, resource);
        let is_current = matches!(basis, LegacyBasis::Read(last) if self.gateway.changes().check(tenant, resource, run, last).is_ok());
        (!is_current || self.may_end_replay(tenant, run, resource)).then_some(version)
    }

    pub(crate) fn record_reads(&mut self, tenant: &Tenant, reads: Vec<ReadDelivery>) {
        for ReadDelivery { run, resource, version, is_partial } in reads {
            if self.features().checks_objects() {
                let kind = if is_partial { ReadKind::Range } else { ReadKind::Read };
                let items = Vec::from([Observation::new(resource, kind, ObjectState::Unknown)]);
                self.record_observations(tenant, &GatewayObservations { run, version, items });
            } else if self.lessor.is_active_in(tenant, run)
                && (!is_partial || self.gateway.run_histories().basis(run, &resource) == LegacyBasis::Unread)
            {
                self.gateway.run_histories_mut().record_read(run, &resource, version);
                self.end_observed_replays(
                    tenant,
                    run,
                    version,
                    &Observation::new(resource, ReadKind::Read, ObjectState::Unknown),
                );
            }
        }
    }

    fn check_basis(
        &self,
        (tenant, run): (&Tenant, RunId),
        resource: &ResourceId,
        basis: LegacyBasis,
        rule: ReadCheck,
    ) -> Result<(), WriteCause> {
        match (basis, rule) {
            (_, ReadCheck::Off) | (LegacyBasis::Unread, ReadCheck::IfRead) => Ok(()),
            (LegacyBasis::Unread | LegacyBasis::Evicted(_), ReadCheck::Required) => Err(WriteCause::Unread),
            (LegacyBasis::Read(version), _) => {
                self.gateway.changes().check(tenant, resource, run, version).map_err(|change| {
                    let operation = change.and_then(|change| self.operations.get(change.operation));
                    let written =
                        operation.and_then(|it| it.resources().find(|own| is_related(own, resource)));
                    WriteCause::StaleRead(change, written.cloned())
                })
            }
            (LegacyBasis::Evicted(version), ReadCheck::IfRead) => self
                .gateway
                .changes()
                .check(tenant, resource, run, version)
                .map_err(|_| WriteCause::StaleRead(None, None)),
        }
    }

    /// Checks the reads that the run had made when the request arrived.
    pub(crate) fn check_reads(&self, run: RunId, operation: &Operation) -> Result<(), Refusal> {
        let Some(record) = self.gateway.write_record(operation.id) else { return Ok(()) };
        if planted::has_write_bug(WriteBug::StaleCheckOnArrivalOnly) && record.next_step > 0 {
            return Ok(());
        }
        for (resource, basis) in operation.resources().zip(&record.basis) {
            self.check_basis((&operation.tenant, run), resource, *basis, record.rules.read_check).map_err(
                |cause| WriteRefusal { operation: Some(operation.id), resource: resource.clone(), cause },
            )?;
        }
        Ok(())
    }

    /// Rejects a new write that would ask an approver about a stale change.
    pub(crate) fn check_new_reads(
        &self,
        (tenant, run): (&Tenant, RunId),
        write: &GatewayWrite,
        claim: &GatewayClaim,
    ) -> Result<(), Refusal> {
        for resource in once(&claim.resource).chain(&claim.other_resources) {
            let basis = self.gateway.run_histories().basis(run, resource);
            if let Err(cause) = self.check_basis((tenant, run), resource, basis, write.rules.read_check)
                && self.needs_approval((tenant, run), claim)
            {
                return Err(WriteRefusal { operation: None, resource: resource.clone(), cause }.into());
            }
        }
        Ok(())
    }
}

impl Gateway {
    /// Records that an operation has taken effect, or may have.
    pub(crate) fn record_legacy_change(
        &mut self,
        operation: &Operation,
        creates: bool,
        apply: &ApplyContext,
    ) {
        let Some(executor) = operation.executor.filter(|_| self.changes().is_active()) else {
            return;
        };
        let change = Change { operation: operation.id, run: executor.run, at: apply.wall };
        for resource in operation.resources() {
            self.changes_mut().record(&operation.tenant, resource, creates, change);
        }
    }
}
