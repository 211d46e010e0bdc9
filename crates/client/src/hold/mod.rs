//! Leases with automatic renewal, and their keep-alive settings.
mod claims;
mod deadline;
mod freeze;
mod held;
mod job;
mod keeper;
mod late_messages;
mod outdated;
mod renewal;
mod renewer;
mod revocations;
mod task;
mod timing;
mod view;

pub(crate) use freeze::FREEZE_POLL;
pub use held::{Ending, HeldLease};
pub(crate) use job::JobSource;
pub use job::TakenJob;
pub(crate) use keeper::Keeper;
pub(crate) use outdated::GrantRenewals;
#[cfg(feature = "reqwest")]
pub(crate) use outdated::wants_newer_grant;
pub use timing::{DEFAULT_TTL, Hold, KeepAlive, TimingError};
pub use view::{Authority, LeaseView, Status};
