//! The reads that a command inherits from the other runs of its agent.
//!
//! An agent reads in one command and saves in another. If a third is running, such as a watcher, the two can get
//! different runs. So before a command first uses an object, it takes the agent's latest basis for that object. From
//! then on its basis is its own, which protects overlapping commands from each other.
use super::lookup::{Owner, objects_of};
use crate::{
    gateway::state::{
        bases::{Basis, BasisKey},
        change_log::Reach,
        commands::Command,
        object_state::StoredState,
    },
    state::State,
};
use alloc::{collections::BTreeMap, sync::Arc, vec::Vec};
use ringfence_protocol::{
    ResourceId, RunId,
    gateway::{CheckRules, Extent},
};

/// Orders the bases of one object by how far the agent has come with it.
const fn progress(basis: &Basis) -> (u64, bool, u64) {
    (basis.version, basis.is_rejected, basis.held_reads.last_read)
}

impl State {
    /// Lets a write inherit the bases of its objects.
    pub(super) fn inherit_for_write<'a>(
        &mut self,
        owner: Owner<'_>,
        rules: &'a CheckRules,
        resources: impl Iterator<Item = &'a ResourceId>,
    ) {
        match &rules.repository {
            Some(repository) => self.inherit_bases(owner, repository),
            None => objects_of(rules, resources).into_iter().for_each(|it| self.inherit_bases(owner, it)),
        }
    }

    /// Lets a command that has not used an object yet take the agent's latest basis for it.
    pub(super) fn inherit_bases(&mut self, owner: Owner<'_>, resource: &ResourceId) {
        let (tenant, run) = owner;
        let siblings: Vec<_> = self.gateway.commands().siblings(run).collect();
        let start_version = self.gateway.commands().start_version(run);
        if siblings.is_empty() || self.has_used(owner, resource, start_version) {
            return;
        }

        // Each MCP tool has its own basis.
        let own = self.records_of(run, resource);
        let mut latest = BTreeMap::<Option<Arc<str>>, Basis>::new();
        for (sibling, command) in &siblings {
            for basis in self.records_of(*sibling, resource) {
                let own = own.iter().find(|it| it.tool == basis.tool || it.tool.is_none());
                let Some(basis) =
                    self.as_inherited((tenant, *sibling), *command, resource, basis, (start_version, own))
                else {
                    continue;
                };
                if latest.get(&basis.tool).is_none_or(|it| progress(it) < progress(&basis)) {
                    latest.insert(basis.tool.clone(), basis);
                }
            }
        }

        // If no run has a record of the object, the agent's first listing covers it.
        if own.is_empty() && latest.is_empty() {
            let covering = |run| self.bases_of(run, resource, &CheckRules::default()).pop();
            let first = siblings.iter().filter_map(|(run, _)| covering(*run)).min_by_key(|it| it.version);
            let is_first = |basis: &Basis| covering(run).is_none_or(|own| basis.version < own.version);
            latest.extend(first.filter(is_first).map(|basis| (None, basis)));
        }

        let mut inherited: Vec<_> = latest.into_values().collect();
        inherited.sort_by_key(|basis| (basis.version, basis.serial));
        for mut basis in inherited {
            // Fetched commits accumulate.
            if let Some(fetched) = own.iter().find(|it| matches!(it.state, StoredState::Commits(_))) {
                basis.state = fetched.state.with_commits(basis.state.commits());
            }
            basis.serial = self.gateway.bases_mut().next_serial(run);
            self.gateway.bases_mut().put_object(owner, resource, basis);
        }
    }

    /// Lets a command's listing stand back for an earlier one of its agent, as it does for one of its own run.
    pub(super) fn inherit_listing(&mut self, owner: Owner<'_>, key: &BasisKey) {
        let listing = |run| self.gateway.bases().of(run)?.get(key);
        let siblings = self.gateway.commands().siblings(owner.1);
        let first = siblings.filter_map(|(run, _)| listing(run)).min_by_key(|basis| basis.version);

        if let Some(basis) = first.filter(|_| listing(owner.1).is_none()).cloned() {
            let serial = self.gateway.bases_mut().next_serial(owner.1);
            self.gateway.bases_mut().put(owner, key.clone(), Basis { serial, ..basis });
        }
    }

    /// Gives a command that starts now the read positions of its agent's other runs.
    pub(crate) fn inherit_positions(&mut self, run: RunId) {
        let database_of = self.database_of();
        for (sibling, command) in self.gateway.commands().siblings(run).collect::<Vec<_>>() {
            // A watcher's direct read would excuse a save from the agent's older read result.
            if let Some(log) = self.gateway.read_positions(sibling).cloned() {
                self.gateway.read_positions_mut(run).merge(&log, command.has_ended, database_of);
            }
        }
    }

    /// Whether the run's present command has read or written an object.
    fn has_used(&self, owner: Owner<'_>, resource: &ResourceId, start_version: u64) -> bool {
        let bases = self.gateway.bases().of(owner.1);
        let mut own = bases.into_iter().flat_map(|bases| bases.of_object(resource.as_str()));
        let changes = self.changes_since(owner, resource, Extent::Object, start_version);
        own.any(|basis| basis.held_reads.last_read >= start_version)
            || changes.iter().any(|record| record.change.run == owner.1)
    }

    /// Returns a run's records of an object, or else the basis that `run accept` has given it.
    fn records_of(&self, run: RunId, resource: &ResourceId) -> Vec<Basis> {
        let Some(bases) = self.gateway.bases().of(run) else { return Vec::new() };
        let mut records: Vec<_> = bases.of_object(resource.as_str()).cloned().collect();
        if records.is_empty() && bases.acceptance(resource).is_some() {
            records.extend(self.covering_basis(run, bases, resource));
        }
        records
    }

    /// Returns the basis of another run as it counts for the heir, unless the heir's own is at least as good.
    fn as_inherited(
        &self,
        source: Owner<'_>,
        command: Command,
        resource: &ResourceId,
        mut basis: Basis,
        (heir_start_version, own): (u64, Option<&Basis>),
    ) -> Option<Basis> {
        // The heir cannot build on a write from after its start, or on one of a command that is still running.
        let horizon = if command.has_ended {
            heir_start_version
        } else {
            heir_start_version.min(command.start_version)
        };
        let recent = self.changes_since(source, resource, Extent::Nested, horizon);
        if recent.iter().any(|record| record.change.run == source.1) {
            if own.is_some() {
                return None;
            }
            basis.version = basis.version.min(horizon);
            basis.read_version = basis.read_version.map(|version| version.min(horizon));
            return Some(basis);
        }

        // A write of some fields leaves the version behind. For the heir, it would be an unseen change of another run.
        let changes = self.changes_since(source, resource, Extent::Nested, basis.version);
        if changes.iter().all(|record| record.change.run == source.1 && record.reach != Reach::Below) {
            basis.version = changes.first().map_or(basis.version, |record| record.version);
        }
        own.is_none_or(|own| progress(own) < progress(&basis)).then_some(basis)
    }
}
