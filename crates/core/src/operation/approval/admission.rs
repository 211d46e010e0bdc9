//! Admission: policy can hold a new run until an approver admits it.
//!
//! The decision is an ordinary approval of the action `admit` on `ringfence/runs/CREATOR`. The operation and its
//! approval reuse the bits of the run's ID.
use crate::{
    limits,
    operation::{
        policy::{ADMIT, requirements::Requirements},
        state::{Operations, tables::key_of},
    },
    outcome::{Refusal, operation::OperationRefusal},
    state::{ApplyContext, State},
    stored::{digest::Sha256, text},
    upgrade::features::Features,
};
use alloc::{format, vec::Vec};
use ringfence_protocol::{
    ApprovalId, OperationId, OperationState, Principal, ResourceId, RunId, Tenant,
    api::{ApprovalRule, ApprovalState, CancelReason, CreateOperation, Json, Operation, RunState},
    gateway::ADMISSION_PREFIX,
    upgrade::cancel_text::stored_detail,
};

fn resource(creator: &Principal) -> ResourceId {
    ResourceId::from_name(&format!("{ADMISSION_PREFIX}{}", super::name_of(creator)))
        .expect("three segments fit an ID")
}

impl State {
    pub(crate) fn hold_for_admission(&mut self, id: RunId, approve_within_ms: u64, apply: &mut ApplyContext) {
        let Some(run) = self.lessor.run_view(id, self.log_ms) else { return };
        let command = Json::from(
            &serde_json::json!({"run": id, "created_by": run.created_by, "name": run.name, "allow": run.allow, "authority": run.authority}),
        );
        let digest = hex::encode(Sha256::digest(command.as_str()));
        let effect = text::admission_effect(&run.name, &run.created_by);
        let request =
            CreateOperation::new(resource(&run.created_by), ADMIT.parse().expect("an action"), Some(command));
        let key = (format!("{ADMIT}:{id}"), format!("sha256:{digest}").parse().expect("a SHA-256 digest"));
        let mut operation = Operation::new(
            OperationId::from_bits(id.bits()),
            (run.tenant, run.created_by),
            key,
            request,
            apply.wall,
        );
        operation.state = OperationState::AwaitingApproval;
        operation.run = Some(id);
        let requirements = Requirements {
            approval: ApprovalRule::PerOperation,
            approve_within_ms,
            alone: Vec::new(),
            reversible: None,
            effect,
            rules: Vec::new(),
            holds: Vec::new(),
            by_default: ApprovalRule::None,
        };
        self.operations.bind_key(key_of(&operation), operation.id);
        self.request_approval(operation, ApprovalId::from_bits(id.bits()), &requirements, apply);
    }

    pub(crate) fn check_admitted(&self, run: Option<RunId>) -> Result<(), Refusal> {
        let held = run.filter(|run| self.lessor.awaits_admission(*run));
        held.map_or(
            Ok(()),
            |run| Err(OperationRefusal::NotAdmitted(ApprovalId::from_bits(run.bits())).into()),
        )
    }

    /// Admits or revokes a held run once its operation has been approved or canceled.
    pub(crate) fn settle_admission(
        &mut self,
        id: OperationId,
        state: OperationState,
        apply: &mut ApplyContext,
    ) {
        let run = RunId::from_bits(id.bits());
        if state == OperationState::AwaitingApproval {
            return;
        }
        let Some(operation) = self.take_admission(run) else { return };
        if state == OperationState::Queued {
            self.operations.end_approval_of(
                &operation,
                ApprovalState::Consumed,
                None,
                apply,
                self.features(),
                self.log_ms,
            );
            self.end_operation(operation, OperationState::Succeeded, None, apply);
        } else if self.lessor.run(run).is_some_and(|run| run.state == RunState::Active) {
            // The run stores the text, so it must not differ from what older members store.
            let reason = if self.features().describes_denied_admissions() {
                operation.detail
            } else {
                stored_detail(&operation).and_then(super::reason)
            };
            self.terminate_run(run, RunState::Revoked, reason.as_ref(), apply);
        }
    }

    pub(crate) fn cancel_admission(&mut self, run: RunId, apply: &mut ApplyContext) {
        if let Some(operation) = self.take_admission(run) {
            self.operations.supersede_approval_of(&operation, None, apply, self.features(), self.log_ms);
            self.set_canceled(operation, CancelReason::RunEnded, None, apply);
        }
    }

    fn take_admission(&mut self, run: RunId) -> Option<Operation> {
        self.lessor.awaits_admission(run).then_some(())?;
        self.lessor.admit_run(run);
        self.operations.get(OperationId::from_bits(run.bits())).map(|operation| operation.as_ref().clone())
    }
}

impl Operations {
    /// Returns how long an approver has to decide, or `None` if the run needs no admission.
    pub(crate) fn admission_timeout_ms(
        &self,
        tenant: &Tenant,
        creator: &Principal,
        run: RunId,
        features: Features,
    ) -> Result<Option<u64>, Refusal> {
        // A rule must name the action, so that a rule for all writes does not also hold every run.
        let mut rules = self
            .policies_of(tenant)
            .filter(|_| features.admits_runs())
            .into_iter()
            .flat_map(|policies| policies.rules.iter().enumerate());
        let rule = rules.find(|(_, rule)| {
            rule.actions
                .list()
                .into_iter()
                .flatten()
                .any(|action| action.as_str().eq_ignore_ascii_case(ADMIT))
                && rule.scope.includes(&resource(creator).scope())
                && rule.when.is_none()
        });
        let Some((index, rule)) = rule.filter(|(_, rule)| rule.holds_writes()) else { return Ok(None) };
        if rule.deny {
            return Err(Refusal::Forbidden(
                alloc::format!(
                    "rules[{index}] denies new runs of this token; ask an admin to change the policy"
                )
                .into(),
            ));
        }
        self.check_new_approval(tenant, ApprovalId::from_bits(run.bits()))?;
        Ok(Some(rule.approve_within_ms.unwrap_or(limits::PENDING_APPROVAL_MS)))
    }
}
