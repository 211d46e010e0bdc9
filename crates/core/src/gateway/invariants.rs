//! Full-scan invariant checks of the gateway's writes, for tests.
use crate::{state::State, time::Timer};
use alloc::{format, string::String};

impl State {
    /// Checks that no automatic lease, ticket or hold is left without an owner or a deadline.
    pub(crate) fn check_transparent_writes(&self) -> Result<(), String> {
        let progress = |id| self.write_record(id).map(|record| record.progress).unwrap_or_default();
        for (lease, operation) in self.lessor.automatic_leases() {
            if progress(*operation).lease != Some(*lease) {
                return Err(format!("the automatic lease {lease} has outlived {operation}"));
            }
        }
        for (name, ticket) in &self.gateway.writes.tickets {
            if progress(ticket.operation).ticket != Some(*name)
                || !self.deadlines.contains(&(ticket.until_ms, Timer::EndTicket(*name)))
            {
                return Err(format!("the ticket of {} is missing from an index", ticket.operation));
            }
        }
        for (id, hold) in &self.gateway.writes.holds {
            let is_open =
                self.operations.tables.operation(*id).is_none_or(|it| !it.has_not_begun() && !it.is_settled);
            if !is_open
                || hold.until.is_some_and(|(at, _)| !self.deadlines.contains(&(at, Timer::Settle(*id))))
            {
                return Err(format!("the hold of {id} has no deadline, or no copy that could land"));
            }
        }
        let held = self.gateway.writes.holds.values().map(|hold| hold.resources.len()).sum::<usize>();
        if held == self.gateway.writes.held.len() {
            Ok(())
        } else {
            Err("the index of holds is wrong".into())
        }
    }
}
