//! Feature levels, and the code that only the logs and snapshots of earlier releases need.
//!
//! The rest of the crate never compares a level. It asks [`State::features`] for a behaviour by its name. Old code
//! that needs the private fields of one part of the state is in that part's own `upgrade.rs`.
//!
//! | File | Subject |
//! | --- | --- |
//! | `level.rs`, `features.rs` | The levels, and the behaviours that each one turns on |
//! | `requests.rs` | The level that each request needs |
//! | `raise.rs` | Raising the level, and the conversions of the state |
//! | `reads.rs` | The first check for lost updates |
//! | `jobs.rs` | Jobs without a history, and the labels that announce features to workers |
//! | `retention.rs` | Finished operations and jobs that stay in memory |
//! | `deadlocks.rs` | The search for deadlocks after each change |
//! | `discards.rs` | Discards of commits without a default approval |
//! | `open_work.rs` | Sagas and jobs without a history that are still open |
mod deadlocks;
mod discards;
pub(crate) mod features;
mod jobs;
pub mod level;
mod open_work;
mod raise;
mod reads;
mod requests;
mod retention;

pub use features::Features;

use crate::state::State;

impl State {
    /// Returns the active feature level. This build must stop if it exceeds [`supported`](level::supported).
    #[must_use]
    pub const fn level(&self) -> u32 {
        self.level
    }

    /// Returns the behaviours at the active feature level.
    #[must_use]
    pub const fn features(&self) -> Features {
        Features::at(self.level)
    }
}
