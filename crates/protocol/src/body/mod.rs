//! Request and response bodies under the names of releases 0.1.0 and 0.1.1. New code should use [`api`](crate::api).
//!
//! Most names are the same types as in `api`. The others are structs that 0.1.0 let callers build with a literal,
//! which therefore cannot gain fields, and the names that 0.1.1 gave to their successors.
mod v0_1_0;
mod v0_1_1;

pub use crate::api::*;
pub use v0_1_0::{AcquireLease, CreateToken, Lease, QueuedLease, RenewLease, Run, Token, Verdict, Verify};
#[cfg(feature = "json")]
pub use v0_1_0::{CreateOperation, Operation, Policies, PolicyRule};
pub use v0_1_1::*;
