//! Full-scan invariant checks, for tests. `apply` never runs them.
use crate::{state::State, time::Timer};
use alloc::{collections::BTreeMap, format, string::String};
use ringfence_protocol::Tenant;

impl State {
    /// Checks that the indexes match the records, that no incompatible leases overlap, and that every
    /// deadline is scheduled.
    ///
    /// # Errors
    /// A description of the violated invariant.
    pub fn check_invariants(&self) -> Result<(), String> {
        self.lessor.check_invariants(self.log_ms, &self.deadlines)?;
        self.check_token_indexes()?;
        self.check_key_usage()?;
        self.check_transparent_writes()?;
        self.check_operation_tables()
    }

    fn check_token_indexes(&self) -> Result<(), String> {
        let of_tenants: usize = self.lessor.tenants().values().map(|tenant| tenant.tokens.len()).sum();
        let (tokens, secrets) = (self.tokens.len(), self.secrets.len());
        if (of_tenants, secrets) == (tokens, tokens) {
            return Ok(());
        }
        Err(format!(
            "there are {tokens} tokens, but the tenants list {of_tenants}, and {secrets} have a secret"
        ))
    }

    fn check_key_usage(&self) -> Result<(), String> {
        let mut uses: BTreeMap<&Tenant, u64> = BTreeMap::new();
        for tenant in self.keys.values().filter_map(|record| record.tenant.as_ref()) {
            *uses.entry(tenant).or_default() += 1;
        }
        for (tenant, keys) in self.finished_keys.usage() {
            *uses.entry(tenant).or_default() += keys;
        }

        for (tenant, record) in self.lessor.tenants() {
            if record.uses.keys != uses.get(tenant).copied().unwrap_or(0) {
                return Err(format!(
                    "{tenant} has an incorrect count of {} idempotency keys",
                    record.uses.keys
                ));
            }
        }
        Ok(())
    }

    /// Checks that no automatic lease, ticket or hold is left without an owner or a deadline.
    fn check_transparent_writes(&self) -> Result<(), String> {
        let progress = |id| self.write_record(id).map(|record| record.progress).unwrap_or_default();
        for (lease, operation) in self.lessor.automatic_leases() {
            if progress(*operation).lease != Some(*lease) {
                return Err(format!("the automatic lease {lease} has outlived {operation}"));
            }
        }
        for (name, ticket) in &self.writes.tickets {
            if progress(ticket.operation).ticket != Some(*name)
                || !self.deadlines.contains(&(ticket.until_ms, Timer::EndTicket(*name)))
            {
                return Err(format!("the ticket of {} is missing from an index", ticket.operation));
            }
        }
        for (id, hold) in &self.writes.holds {
            let is_open = self.tables.operation(*id).is_none_or(|it| !it.has_not_begun() && !it.is_settled);
            if !is_open
                || hold.until.is_some_and(|(at, _)| !self.deadlines.contains(&(at, Timer::Settle(*id))))
            {
                return Err(format!("the hold of {id} has no deadline, or no copy that could land"));
            }
        }
        let held = self.writes.holds.values().map(|hold| hold.resources.len()).sum::<usize>();
        if held == self.writes.held.len() { Ok(()) } else { Err("the index of holds is wrong".into()) }
    }
}
