//! The checks of a policy that depend on the feature level.
use crate::upgrade::features::Features;

/// Each field follows the predicate of `Features` that [`State::policy_checks`] assigns to it.
#[derive(Debug, Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct Checks {
    pub(super) is_full: bool,
    pub(super) covers_subgroups: bool,
    pub(super) holds_discards: bool,
    pub(super) denies_covering_commands: bool,
}

impl Checks {
    pub(super) const ALL: Self =
        Self { is_full: true, covers_subgroups: true, holds_discards: true, denies_covering_commands: true };
}

pub(super) fn policy_checks(features: Features) -> Checks {
    Checks {
        is_full: features.checks_policies_fully(),
        covers_subgroups: features.covers_subgroups(),
        holds_discards: features.holds_discards(),
        denies_covering_commands: features.denies_covering_commands(),
    }
}
