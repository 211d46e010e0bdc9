//! Finds the basis of a run for an object: its own record, or else one that covers it.
use crate::{
    gateway::state::{
        bases::{Basis, RunBases},
        change_log::ChangeRecord,
        object_state::StoredState,
        versions::ancestors,
    },
    state::State,
};
use alloc::vec::Vec;
use ringfence_protocol::{
    ResourceId, RunId, Tenant,
    gateway::{CheckRules, Extent},
};

/// Returns the latest read of an object of which this one may be a part. It could also be a listing, so it is a probe.
fn basis_of_parent(bases: &RunBases, resource: &ResourceId) -> Option<Basis> {
    let reads = ancestors(resource).flat_map(|path| bases.of_object(path)).filter(|basis| basis.covers_parts);
    let read = reads.max_by_key(|basis| basis.serial)?;
    Some(Basis { is_informed: true, ..Basis::at(read.version, StoredState::Unknown, read.serial) })
}

/// Returns the first listing that covers an object, unless `run accept` has covered it since.
pub(super) fn first_listing<'a>(bases: &'a RunBases, resource: &ResourceId) -> Option<&'a Basis> {
    let accepted = bases.acceptance(resource).map_or(0, |basis| basis.serial);
    bases.listings(resource).into_iter().filter(|it| it.serial > accepted).min_by_key(|it| it.serial)
}

impl State {
    /// Returns the bases against which a write is checked. Only MCP tools can have more than one.
    pub(super) fn bases_of(&self, run: RunId, resource: &ResourceId, rules: &CheckRules) -> Vec<Basis> {
        let Some(bases) = self.gateway.bases().of(run) else {
            return self.gateway.run_histories().basis(run, resource).to_basis().into_iter().collect();
        };

        // The rules can name the MCP tools whose reads count.
        let counts = |basis: &&Basis| {
            let (Some(tool), Some(counted)) = (basis.tool.as_deref(), &rules.tools) else { return true };
            counted.iter().any(|name| name == tool)
        };
        let mut own: Vec<_> = bases.of_object(resource.as_str()).filter(counts).cloned().collect();

        let may_be_part = rules.extent == Extent::Nested && rules.tools.is_none();
        let parent = || if may_be_part { basis_of_parent(bases, resource) } else { None };
        let Some(newest) = own.iter().map(|basis| basis.serial).max() else {
            return self.covering_basis(run, bases, resource).or_else(parent).into_iter().collect();
        };

        // Each tool keeps its basis, but all except the newest count as probes.
        own.retain(|basis| basis.tool.is_some() || basis.serial == newest);
        for basis in &mut own {
            if basis.serial != newest {
                basis.read_version = None;
            }
            basis.is_informed =
                basis.is_informed || !bases.listings(resource).is_empty() || parent().is_some();

            // A part may have no route that reads it alone.
            if basis.is_rejected && basis.tool.is_none() && basis.read_version.is_none() {
                basis.version = basis.version.max(parent().map_or(0, |parent| parent.version));
            }
        }
        own
    }

    /// Returns the basis for an object of which the run has no record of its own.
    pub(super) fn covering_basis(
        &self,
        run: RunId,
        bases: &RunBases,
        resource: &ResourceId,
    ) -> Option<Basis> {
        let listing = first_listing(bases, resource).cloned();

        // The object's own record may have been evicted, so the strictest evicted one stands in for it.
        let mut guess = bases.evicted.clone();
        if let Some(guess) = &mut guess
            && guess.is_informed
            && let Some(record) = self.lessor.run(run)
        {
            // Whatever the run has read, it did so after it began.
            guess.state = StoredState::AsOf(record.created_at.unix_ms() / 1000);
        }

        // `run accept` replaces everything before it, so only a later listing or evicted read counts.
        if let Some(accepted) = bases.acceptance(resource) {
            let basis = listing.unwrap_or_else(|| accepted.clone());
            let read_version = guess.filter(|it| it.serial > accepted.serial).and_then(|it| it.read_version);
            return Some(Basis {
                follows_conflict: true,
                is_guess: read_version.is_some(),
                read_version,
                ..basis
            });
        }

        if let Some(legacy) = self.gateway.run_histories().basis(run, resource).to_basis() {
            return Some(legacy);
        }

        // An evicted read is stricter than a listing. It may have been of another object, so the earlier version counts.
        if let Some(mut read) = guess.take_if(|guess| guess.read_version.is_some()) {
            if let Some(listing) = &listing {
                read.version = read.version.min(listing.version);
            }
            return Some(read);
        }

        listing.or(guess)
    }

    /// Returns the recorded changes of an object after a version, newest first.
    pub(in crate::gateway::transparent) fn changes_since(
        &self,
        owner: Owner<'_>,
        resource: &ResourceId,
        extent: Extent,
        version: u64,
    ) -> Vec<ChangeRecord> {
        let mut changes = self
            .gateway
            .change_log(owner.0)
            .map_or_else(Vec::new, |log| log.since(resource, extent, version));
        self.attribute_job_changes(owner.1, &mut changes);
        changes
    }
}

/// A run and its tenant.
pub(super) type Owner<'a> = (&'a Tenant, RunId);

pub(super) fn objects_of<'a>(
    rules: &'a CheckRules,
    resources: impl Iterator<Item = &'a ResourceId>,
) -> Vec<&'a ResourceId> {
    rules.objects.as_ref().map_or_else(|| resources.collect(), |objects| objects.iter().collect())
}
