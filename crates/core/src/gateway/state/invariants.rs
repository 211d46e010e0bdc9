//! Full-scan checks that the tables of [`Gateway`] match each other, the leases and the operations, for tests.
use super::{Gateway, invocation_records::Invocations};
use crate::{
    lease::lessor::Lessor,
    operation::state::Operations,
    time::{Deadlines, Timer},
};
use alloc::{collections::BTreeSet, format, string::String};
use ringfence_protocol::api::RunState;

impl Gateway {
    pub(crate) fn check_invariants(
        &self,
        lessor: &Lessor,
        operations: &Operations,
        deadlines: &Deadlines,
    ) -> Result<(), String> {
        if !self.calls.is_consistent() {
            return Err("the gateway's calls do not match their deadlines".into());
        }
        self.check_queue(lessor, deadlines)?;
        self.check_holds(operations, deadlines)?;
        self.check_runs(lessor)
    }

    /// Checks that no automatic lease or ticket is left without an owner or a deadline.
    fn check_queue(&self, lessor: &Lessor, deadlines: &Deadlines) -> Result<(), String> {
        let progress =
            |id| self.call(id).and_then(|call| Some(call.write.as_ref()?.progress)).unwrap_or_default();
        for (lease, operation) in lessor.automatic_leases() {
            if progress(*operation).lease != Some(*lease) {
                return Err(format!("the automatic lease {lease} has outlived {operation}"));
            }
        }
        for (name, ticket) in self.writes.tickets() {
            if progress(ticket.operation).ticket != Some(*name)
                || !deadlines.contains(&(ticket.until_ms, Timer::EndTicket(*name)))
            {
                return Err(format!("the ticket of {} is missing from an index", ticket.operation));
            }
        }
        Ok(())
    }

    fn check_holds(&self, operations: &Operations, deadlines: &Deadlines) -> Result<(), String> {
        for (id, hold) in self.writes.holds() {
            let is_open = operations.get(*id).is_none_or(|it| !it.has_not_begun() && !it.is_settled);
            if !is_open || hold.until.is_some_and(|(at, _)| !deadlines.contains(&(at, Timer::Settle(*id)))) {
                return Err(format!("the hold of {id} has no deadline, or no send that could land"));
            }
        }
        let held = self.writes.holds().values().map(|hold| hold.resources.len()).sum::<usize>();
        if held != self.writes.held().len() {
            return Err("the index of holds is wrong".into());
        }
        Ok(())
    }

    /// Only the end of a run evicts its entries, so one that is added later would stay for ever.
    fn check_runs(&self, lessor: &Lessor) -> Result<(), String> {
        let readers: BTreeSet<_> = self.invocations.values().flat_map(Invocations::readers).collect();
        let mut runs = (self.run_histories.runs().map(|run| ("history", run)))
            .chain(self.bases.runs().filter(|run| !readers.contains(run)).map(|run| ("bases", run)))
            .chain(self.invocations.iter().map(|(run, _)| ("invocations", *run)))
            .chain(self.rejected_bodies.iter().map(|(run, _)| ("rejected bodies", *run)))
            .chain(self.commands.runs().map(|run| ("command", run)))
            .chain(self.origins.iter().map(|(run, _)| ("origins", *run)))
            .chain(self.read_positions.iter().map(|(run, _)| ("read positions", *run)))
            .chain(self.runs_without_positions.iter().map(|run| ("lack of positions", *run)))
            .chain(self.upstream_sessions.iter().map(|(run, _)| ("sessions", *run)))
            .chain(self.approved_undos.iter().map(|(run, _)| ("approved undo", *run)))
            .chain(self.locks.values().flat_map(|locks| locks.values()).map(|lock| ("lock", lock.run)));
        match runs.find(|(_, run)| lessor.run(*run).is_none_or(|run| run.state != RunState::Active)) {
            Some((table, run)) => Err(format!("the gateway has kept the {table} of {run}, which has ended")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stored::digest::Digest;
    use ringfence_protocol::RunId;

    #[test]
    fn an_entry_of_a_run_that_is_not_active_is_found_until_the_run_is_evicted() {
        let (tenant, run) = ("t".parse().unwrap(), RunId::from_bits(1));
        let additions: [fn(&mut Gateway, RunId); 7] = [
            |gateway, run| _ = gateway.run_histories_mut().of(run),
            |gateway, run| _ = gateway.bases_mut().next_serial(run),
            |gateway, run| gateway.update_origin(run, &"a/b".parse().unwrap(), |_| {}),
            |gateway, run| _ = gateway.read_positions_mut(run),
            |gateway, run| gateway.commands_mut().start(run, Digest::of(&"agent"), 1),
            |gateway, run| gateway.exclude_from_positions([run]),
            |gateway, run| gateway.set_upstream_session(run, &"notes".parse().unwrap(), Some("1".into())),
        ];
        for add in additions {
            let mut gateway = Gateway::default();
            add(&mut gateway, run);
            let error = gateway
                .check_invariants(&Lessor::default(), &Operations::default(), &Deadlines::default())
                .unwrap_err();
            assert!(error.contains("which has ended"), "{error}");

            gateway.end_run(&tenant, run);
            assert_eq!(gateway, Gateway::default());
        }
    }
}
