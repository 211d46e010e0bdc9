//! The holders of a scope. A single holder is stored inline, because a set per scope would use more memory
//! than the lease.
use crate::collections::OrdSet;
use ringfence_protocol::{LeaseId, Mode, RunId};
use serde::{Deserialize, Serialize};

/// A holder of a scope. Ordered by run first, so that a run's lease is found without a scan.
pub(crate) type Holder = (RunId, LeaseId);

/// The holders of one scope.
///
/// All use the same mode, because different modes are incompatible, even within a run.
/// Compatible holders are therefore skipped in constant time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Holders {
    #[default]
    Empty,
    One(Mode, Holder),
    /// At least two holders. The representation is canonical, so that equal states encode identically.
    Many(Mode, OrdSet<Holder>),
}

impl Holders {
    pub(crate) const fn is_empty(&self) -> bool {
        matches!(self, Self::Empty)
    }

    /// Returns the mode common to all holders.
    pub(crate) const fn mode(&self) -> Option<Mode> {
        match self {
            Self::Empty => None,
            Self::One(mode, _) | Self::Many(mode, _) => Some(*mode),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Holder> + '_ {
        let (one, many) = match self {
            Self::Empty => (None, None),
            Self::One(_, holder) => (Some(*holder), None),
            Self::Many(_, holders) => (None, Some(holders.iter().copied())),
        };
        one.into_iter().chain(many.into_iter().flatten())
    }

    /// Returns whether the holders conflict with a request in `mode`.
    pub(crate) fn conflicts_with(&self, mode: Mode) -> bool {
        self.mode().is_some_and(|held| !held.is_compatible(mode))
    }

    /// Returns the holders that conflict with `mode`.
    pub(crate) fn incompatible(&self, mode: Mode) -> impl Iterator<Item = (Mode, Holder)> + '_ {
        let held = self.mode().filter(|_| self.conflicts_with(mode));
        held.into_iter().flat_map(|held| self.iter().map(move |holder| (held, holder)))
    }

    /// Returns the leases with which `run` holds the scope. All but one of them are automatic.
    pub(crate) fn of(&self, run: RunId) -> impl Iterator<Item = LeaseId> + '_ {
        let own = (run, LeaseId::from_bits(0))..=(run, LeaseId::from_bits(u128::MAX));
        let (one, many) = match self {
            Self::Empty => (None, None),
            Self::One(_, (holder, lease)) => ((*holder == run).then_some(*lease), None),
            Self::Many(_, holders) => (None, Some(holders.range(own).map(|(_, lease)| *lease))),
        };
        one.into_iter().chain(many.into_iter().flatten())
    }

    pub(crate) fn insert(&mut self, mode: Mode, holder: Holder) {
        match self {
            Self::Empty => *self = Self::One(mode, holder),
            Self::One(_, first) => *self = Self::Many(mode, OrdSet::from_iter([*first, holder])),
            Self::Many(_, holders) => {
                holders.insert(holder);
            }
        }
    }

    pub(crate) fn remove(&mut self, holder: Holder) {
        match self {
            Self::Empty => {}
            Self::One(_, held) => {
                if *held == holder {
                    *self = Self::Empty;
                }
            }
            Self::Many(mode, holders) => {
                holders.remove(&holder);
                if holders.len() == 1
                    && let Some(last) = holders.first()
                {
                    *self = Self::One(*mode, *last);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::{collections::BTreeSet, vec::Vec};
    use proptest::prelude::*;

    const fn holder(run: u8, lease: u8) -> Holder {
        (RunId::from_bits(run as u128), LeaseId::from_bits(lease as u128))
    }

    proptest! {
        #[test]
        fn holders_behave_as_a_set_with_a_canonical_representation(steps in prop::collection::vec((any::<bool>(), 0..3_u8, 0..3_u8), 0..30)) {
            let mut holders = Holders::Empty;
            let mut set = BTreeSet::new();
            for (add, run, lease) in steps {
                let holder = holder(run, lease);
                if add && set.insert(holder) {
                    holders.insert(Mode::Shared, holder);
                } else if !add {
                    set.remove(&holder);
                    holders.remove(holder);
                }
                prop_assert_eq!(holders.iter().collect::<Vec<_>>(), set.iter().copied().collect::<Vec<_>>());
                prop_assert_eq!(matches!(holders, Holders::Many(..)), set.len() > 1);
                prop_assert_eq!(holders.is_empty(), set.is_empty());
                for run in 0..3 {
                    let first = set.iter().find(|held| held.0 == RunId::from_bits(run));
                    prop_assert_eq!(holders.of(RunId::from_bits(run)).next(), first.map(|held| held.1));
                }
            }
        }
    }
}
