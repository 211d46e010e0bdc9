//! Recovery from a restored store or a recreated cluster.
use crate::{FenceState, ModeFences, Realm};
use ringfence_protocol::{Fence, Mode, Tenant, claims::GrantClaims, id::ClusterId};
use serde::{Deserialize, Serialize};

/// The scope that stands for a whole store.
pub(crate) const EVERYTHING: &str = "**";

/// The report of a reseed.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Reseeded {
    /// Grants with a lower fence are now rejected.
    pub fence: Fence,
    /// The highest fence that the store had recorded for the tenant's writes.
    pub previous_fence: Option<Fence>,
    /// The protected scopes, or `**` for all.
    pub scopes: Vec<String>,
    /// The number of the tenant's resources that have recorded writes.
    pub resources: u64,
    /// The number of those resources that are outside `scopes`.
    pub uncovered: u64,
    /// New versions must exceed this number, because lower ones may have been lost.
    pub version_floor: u64,
}

/// Another cluster whose records are in the store, and have been neither adopted nor discarded.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct UndecidedCluster {
    /// The cluster's ID.
    pub cluster: ClusterId,
    /// The number of its records in this tenant.
    pub records: u64,
    /// The number of its external effects that are running or unknown.
    pub unresolved: u64,
}

/// A guard's treatment of another cluster's records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClusterDecision {
    /// See [`Guard::adopt`](crate::Guard::adopt).
    Adopt,
    /// See [`Guard::discard`](crate::Guard::discard).
    Discard,
}

/// The facts about a store's past that every write needs. Stored as JSON.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct History {
    pub(crate) version_floor: u64,
    /// The fence of each reseed that covered a whole tenant.
    pub(crate) reseeds: Vec<(ClusterId, Tenant, Fence)>,
    pub(crate) decisions: Vec<(ClusterId, Tenant, ClusterId, ClusterDecision)>,
    /// The clusters whose grants have been seen, which the store takes from its incarnations.
    #[serde(skip)]
    pub(crate) clusters: Vec<ClusterId>,
}

impl History {
    /// Adds the high-water mark that a reseed has put on every scope.
    pub(crate) fn raise(&self, grant: &GrantClaims, seen: &mut FenceState) {
        for (_, _, fence) in self
            .reseeds
            .iter()
            .filter(|(cluster, tenant, _)| (*cluster, tenant) == (grant.iss, &grant.tenant))
        {
            seen.entries
                .iter_mut()
                .for_each(|entry| entry.fences.raise(&ModeFences::of(Mode::Exclusive, *fence)));
        }
    }

    /// Returns the same tenant in each other cluster that has not been discarded, and whether it has been adopted.
    pub(crate) fn others(&self, own: &Realm) -> impl Iterator<Item = (Realm, bool)> {
        self.clusters.iter().filter(move |other| **other != own.cluster).filter_map(move |&cluster| {
            let decided = self
                .decisions
                .iter()
                .find(|(by, tenant, other, _)| (*by, tenant, *other) == (own.cluster, &own.tenant, cluster));
            let decision = decided.map(|(.., decision)| *decision);
            (decision != Some(ClusterDecision::Discard))
                .then(|| (Realm { cluster, tenant: own.tenant.clone() }, decision.is_some()))
        })
    }
}
