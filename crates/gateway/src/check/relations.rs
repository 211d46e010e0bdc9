//! The ways in which the objects of an undo depend on each other, in terms that need no knowledge of their protocol.
use std::collections::{BTreeMap, BTreeSet};

pub(crate) type Labels = BTreeMap<String, String>;

/// One condition of a selector.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Requirement {
    pub(crate) label: String,
    /// Empty if any value counts.
    pub(crate) values: Vec<String>,
    pub(crate) is_negated: bool,
}

impl Requirement {
    fn matches(&self, labels: &Labels) -> bool {
        let has_value =
            labels.get(&self.label).is_some_and(|it| self.values.is_empty() || self.values.contains(it));
        has_value != self.is_negated
    }
}

/// The references in one state of an object.
#[derive(Clone, Default)]
pub(crate) struct References {
    /// The texts that may be names of other objects.
    pub(crate) names: BTreeSet<String>,
    /// The names of the objects whose deletion takes this one along.
    pub(crate) owners: BTreeSet<String>,
    pub(crate) selectors: Vec<Vec<Requirement>>,
    pub(crate) labels: Vec<Labels>,
    /// The labels of the objects that this one makes, such as pods.
    pub(crate) member_labels: Vec<Labels>,
    /// The values that only one object can have, such as a port. One with a final slash excludes all that start with it.
    pub(crate) claims: Vec<String>,
}

impl References {
    /// A selector without a required label would match everything, so it counts only for members.
    fn selects(&self, other: &Self) -> bool {
        self.selectors.iter().any(|selector| {
            let own = other.labels.iter().filter(|_| selector.iter().any(|it| !it.is_negated));
            own.chain(&other.member_labels).any(|labels| selector.iter().all(|it| it.matches(labels)))
        })
    }

    /// Whether an object in `namespace` with these references names or selects another.
    pub(crate) fn refers_to(&self, namespace: Option<&String>, other: &Relations) -> bool {
        let is_in_reach = namespace
            .zip(other.namespace.as_ref())
            .is_none_or(|(own, theirs)| own == theirs || self.names.contains(theirs));
        is_in_reach
            && (self.names.contains(&other.name)
                || self.selects(&other.earlier)
                || self.selects(&other.present))
    }
}

/// An object before the run, and as it is now.
#[derive(Clone, Default)]
pub(crate) struct Relations {
    pub(crate) name: String,
    pub(crate) namespace: Option<String>,
    pub(crate) earlier: References,
    pub(crate) present: References,
    /// The references that other writers have added, and that its undo keeps.
    pub(crate) kept: References,
    /// The upstream's ID of the present object.
    pub(crate) uid: Option<String>,
    /// Whether the upstream may have deleted dependents along with it.
    pub(crate) may_have_lost_dependents: bool,
    /// The time of its creation, in a form that sorts.
    pub(crate) created_at: String,
    /// Whether a controller replaces the object by itself, so that others can go back without it.
    pub(crate) is_disposable: bool,
}

impl Relations {
    pub(crate) fn refers_to(&self, other: &Self) -> bool {
        [&self.earlier, &self.present].iter().any(|it| it.refers_to(self.namespace.as_ref(), other))
    }

    /// Whether this object's earlier state needs a value that the other has now.
    pub(crate) fn needs_claim_of(&self, other: &Self) -> bool {
        let excludes =
            |one: &String, two: &String| one == two || (one.ends_with('/') && two.starts_with(one));
        self.earlier.claims.iter().any(|own| {
            other.present.claims.iter().any(|theirs| excludes(own, theirs) || excludes(theirs, own))
        })
    }
}

/// The result of trying a write without its effect.
#[derive(Default)]
pub(crate) struct DryRun {
    /// The upstream's reason for rejecting the write.
    pub(crate) rejection: Option<String>,
    /// Whether it has rejected the write for lack of room, which any earlier step can make.
    pub(crate) needs_room: bool,
    /// Whether the only obstacle is a value that another object has, such as a port.
    pub(crate) needs_claim: bool,
    /// Whether the rejection is about the object's own content, which it may quote.
    pub(crate) is_invalid: bool,
    /// The objects that the restored one would refer to, and that do not exist now.
    pub(crate) missing: Vec<ringfence_protocol::ResourceId>,
}
