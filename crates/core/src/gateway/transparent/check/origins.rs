//! The objects that a run may delete without losing the work of others: those that it has created, or has copied.
use super::{
    Step,
    lookup::{Owner, objects_of},
};
use crate::{
    gateway::state::{bases::Basis, object_state::StoredState},
    operation::state::Operations,
    state::State,
    upgrade::features::Features,
};
use ringfence_protocol::{
    OperationState, ResourceId, Tenant,
    api::Operation,
    gateway::{CheckRules, Extent, InspectedObject, ObjectState, ReadKind, WriteKind, WrittenObjects},
};

impl State {
    /// Notes that a write which starts now will create its object if it succeeds.
    pub(in crate::gateway::transparent) fn expect_creation(
        &mut self,
        step: &Step<'_>,
        operation: &Operation,
    ) {
        let Some(rules) = step.write.check.as_ref().filter(|it| it.kind != WriteKind::Delete) else { return };
        let [object] = objects_of(rules, operation.resources())[..] else { return };

        let found = step.write.inspection.as_ref().and_then(|inspection| inspection.objects.first());
        let creates =
            rules.kind == WriteKind::Create || found.is_some_and(|it| it.state == ObjectState::Missing);
        if creates && self.operations.has_deletion_budget(&operation.tenant, object, self.features()) {
            self.gateway.update_origin(step.run, object, |origin| origin.creating = Some(operation.id));
        }
    }

    /// `adds_member` is whether the upstream has named the new object.
    pub(super) fn record_origins(
        &mut self,
        (tenant, run): Owner<'_>,
        operation: &Operation,
        rules: &CheckRules,
        written: &WrittenObjects,
        adds_member: bool,
    ) {
        let version = self.gateway.changes_mut().sample();
        for object in objects_of(rules, operation.resources()) {
            let Some(origin) = self.gateway.origin(run, object) else { continue };
            if rules.kind == WriteKind::Delete {
                self.gateway.remove_origin(run, object);
            } else if origin.creating == Some(operation.id) && operation.state == OperationState::Succeeded {
                self.gateway.update_origin(run, object, |origin| origin.created = Some(version));
            }
        }

        for probe in &written.probes {
            if adds_member && self.operations.has_deletion_budget(tenant, &probe.resource, self.features()) {
                self.gateway.update_origin(run, &probe.resource, |origin| origin.created = Some(version));
            } else if let (ReadKind::Unchecked, ObjectState::Version(content)) = (&probe.kind, &probe.state) {
                let copy = Some((version, *content, operation.resource.clone()));
                self.gateway.update_origin(run, &probe.resource, |origin| origin.copy = copy);
                self.gateway.update_origin(run, &operation.resource, |origin| origin.is_copy = true);
            }
        }
    }

    fn is_untouched_by_others(&self, owner: Owner<'_>, object: &ResourceId, version: u64) -> bool {
        !self.gateway.change_log(owner.0).is_some_and(|log| log.has_gap(owner.1, version))
            && self
                .changes_since(owner, object, Extent::Nested, version)
                .iter()
                .all(|it| it.change.run == owner.1)
    }

    /// Whether the run has created an object, and no other has written it or anything in it since.
    pub(crate) fn is_own_creation(&self, owner: Owner<'_>, object: &ResourceId) -> bool {
        let created = self.gateway.origin(owner.1, object).and_then(|origin| origin.created);
        created.is_some_and(|version| self.is_untouched_by_others(owner, object, version))
    }

    /// Returns the run's copy of an object that a write deletes, unless that has been written since or is deleted too.
    pub(super) fn target_of_move(
        &self,
        owner: Owner<'_>,
        rules: &CheckRules,
        objects: &[&ResourceId],
        found: &InspectedObject,
    ) -> Option<&ResourceId> {
        let object = objects.get(usize::from(found.position)).filter(|_| rules.kind == WriteKind::Delete)?;
        let (version, content, copy) = self.gateway.origin(owner.1, object)?.copy.as_ref()?;
        let is_intact = found.state == ObjectState::Version(*content)
            && self.gateway.origin(owner.1, copy)?.is_copy
            && !objects.contains(&copy)
            && self.recorded_state(owner, copy) == Some(StoredState::Version(*content))
            && self.is_untouched_by_others(owner, object, *version);
        is_intact.then_some(copy)
    }

    /// Follows a write that starts now. If it completes the move of an unseen change, the copy must be read before it is replaced.
    pub(in crate::gateway::transparent) fn track_copies(&mut self, step: &Step<'_>, operation: &Operation) {
        let Some(rules) = step.write.check.as_ref().filter(|_| self.gateway.has_origins(step.run)) else {
            return;
        };
        let (owner, objects) = ((&operation.tenant, step.run), objects_of(rules, operation.resources()));

        for found in step.write.inspection.iter().flat_map(|it| &it.objects) {
            if let (Some(object), &ObjectState::Version(content)) =
                (objects.get(usize::from(found.position)), &found.state)
                && let Some(copy) = self.target_of_move(owner, rules, &objects, found).cloned()
                && self
                    .bases_of(step.run, object, rules)
                    .iter()
                    .any(|basis| self.find_conflict(owner, object, basis, rules, Some(found)).is_some())
            {
                // Any other state than the real one makes the check fail. A read of the copy has cleared `is_written`.
                for basis in
                    self.bases_of(step.run, &copy, rules).into_iter().filter(|basis| basis.is_written)
                {
                    self.gateway.bases_mut().put_object(
                        owner,
                        &copy,
                        Basis { state: StoredState::Version(!content), ..basis },
                    );
                }
            }
        }

        for object in objects {
            if self.gateway.origin(step.run, object).is_some_and(|origin| origin.is_copy) {
                self.gateway.update_origin(step.run, object, |origin| origin.is_copy = false);
            }
        }
    }
}

impl Operations {
    /// Whether a budget could count the deletion of an object.
    fn has_deletion_budget(&self, tenant: &Tenant, object: &ResourceId, features: Features) -> bool {
        let rules = self.policies_of(tenant).into_iter().flat_map(|policies| &policies.rules);
        let mut budgets =
            rules.filter(|rule| rule.approval_after.is_some() && rule.scope.includes(&object.scope()));
        features.tracks_origins()
            && budgets.any(|rule| {
                rule.actions.list().is_none_or(|all| all.iter().any(|it| it.as_str() == "delete"))
            })
    }

    /// Whether a write is inspected even without a basis, to find out whether it creates its object.
    pub(super) fn needs_origin(
        &self,
        tenant: &Tenant,
        object: &ResourceId,
        rules: &CheckRules,
        features: Features,
    ) -> bool {
        rules.kind == WriteKind::Overwrite
            && rules.repository.is_none()
            && self.has_deletion_budget(tenant, object, features)
    }
}
