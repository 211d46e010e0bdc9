//! Lifecycle states of an operation.
use core::fmt;
use serde::{Deserialize, Serialize};

/// The state of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum OperationState {
    /// The operation needs approval before it can start.
    AwaitingApproval,
    /// The operation is ready to start.
    Queued,
    /// The operation is being executed.
    Running,
    /// The operation took effect.
    Succeeded,
    /// The operation failed permanently and had no effect.
    Failed,
    /// The operation was canceled before it started.
    Canceled,
    /// The operation may or may not have taken effect.
    Unknown,
}

impl OperationState {
    /// All states.
    pub const ALL: [Self; 7] = [
        Self::AwaitingApproval,
        Self::Queued,
        Self::Running,
        Self::Succeeded,
        Self::Failed,
        Self::Canceled,
        Self::Unknown,
    ];

    /// Returns the wire representation.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::AwaitingApproval => "awaiting_approval",
            Self::Queued => "queued",
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Canceled => "canceled",
            Self::Unknown => "unknown",
        }
    }

    /// Returns whether the state is final. `unknown` is not final and must be resolved.
    #[must_use]
    pub const fn is_terminal(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed | Self::Canceled)
    }
}

impl core::str::FromStr for OperationState {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        Self::ALL.into_iter().find(|state| state.as_str() == text).ok_or(())
    }
}

impl fmt::Display for OperationState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_name_is_the_same_in_text_and_json() {
        for state in OperationState::ALL {
            assert_eq!(serde_json::to_string(&state).unwrap(), alloc::format!("\"{state}\""));
            assert_eq!(state.as_str().parse(), Ok(state));
        }
    }
}
