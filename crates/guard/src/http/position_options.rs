//! A route's options for read positions.
use serde_json::Value;

/// Returns whether a command neither sets nor depends on the columns that change independently.
pub type DisregardsIndependent = fn(&Value) -> bool;

#[derive(Debug, Clone, Copy)]
pub(super) struct PositionOptions {
    pub(super) is_checked: bool,
    /// Whether the route has declined the check, which `ProtectLayer` otherwise adds.
    pub(super) is_declined: bool,
    /// On a read, that it is a direct one. On a write, that it needs one of its own resource.
    pub(super) is_direct: bool,
    pub(super) disregards_independent: Option<DisregardsIndependent>,
}

impl PositionOptions {
    pub(super) const NONE: Self =
        Self { is_checked: false, is_declined: false, is_direct: false, disregards_independent: None };

    pub(super) const fn is_used(&self) -> bool {
        self.is_checked || self.is_direct
    }
}

// Functions have no reliable equality.
impl PartialEq for PositionOptions {
    fn eq(&self, other: &Self) -> bool {
        (self.is_checked, self.is_declined, self.is_direct)
            == (other.is_checked, other.is_declined, other.is_direct)
    }
}

impl Eq for PositionOptions {}
