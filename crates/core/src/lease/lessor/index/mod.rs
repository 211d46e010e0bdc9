//! The structures in which the lessor looks up leases: by scope, by eviction time and by reporting node.
pub(crate) mod ended_leases;
pub(crate) mod holders;
pub(crate) mod pool_waiters;
pub(crate) mod presence;
pub(crate) mod scopes;
pub(crate) mod wait_queue;
