//! Full-scan invariant checks, for tests. `apply` never runs them.
use crate::state::State;
use alloc::string::String;

impl State {
    /// Checks that the indexes match the records, that no incompatible leases overlap, and that every
    /// deadline is scheduled.
    ///
    /// # Errors
    /// A description of the violated invariant.
    pub fn check_invariants(&self) -> Result<(), String> {
        self.lessor.check_invariants(self.log_ms, &self.deadlines)?;
        self.access.check_invariants(&self.lessor)?;
        self.operations.check_invariants(&self.lessor)?;
        self.freezes.check_invariants(&self.lessor)?;
        self.jobs.check_invariants(&self.lessor)?;
        self.gateway.check_invariants(&self.lessor, &self.operations, &self.deadlines)
    }
}
