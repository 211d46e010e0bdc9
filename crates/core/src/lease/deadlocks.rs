//! Rejecting the waiters of deadlocks that no new request has closed, or that were too large to find at once.
use super::{
    command::DeadlockReport,
    lessor::{rechecks::Suspects, records::WaiterRecord},
};
use crate::{
    outcome::{Success, WaitEnd},
    state::{ApplyContext, State, empty_reply},
};
use alloc::vec::Vec;
use core::mem::take;

/// Number of scopes and members of the waiters that one log entry rejects.
const MAX_ENTRIES_PER_REPORT: usize = 2000;

impl State {
    /// Searches once for each suspected run, and rejects the waiters that close a cycle through it.
    pub(super) fn break_deadlocks(&mut self, mut suspects: Suspects, apply: &mut ApplyContext) {
        suspects.collect(&mut apply.rechecks);

        // An expiry that is already due may end a cycle.
        let budget = self.lessor.loop_budget();
        while !self.lessor.has_spent(budget)
            && !self.has_due_deadline()
            && let Some(run) = suspects.pop()
        {
            let search = self.lessor.search_budget();
            let victims = self.lessor.deadlocked_waiters(run, search);
            if victims.is_empty() {
                self.lessor.note_end_of_search(search);
                continue;
            }

            victims.into_iter().for_each(|lease| self.leave_queue(lease, WaitEnd::Deadlock, apply));
            self.grant_waiters(apply);
            apply.rechecks.suspect(run);
            suspects.collect(&mut apply.rechecks);
        }
        self.lessor.postpone_searches(suspects);
    }

    /// Returns whether the leader must call [`Self::search_for_deadlocks`].
    #[must_use]
    pub fn needs_deadlock_search(&self) -> bool {
        self.lessor.incomplete_searches().is_some()
    }

    /// Searches all waiters. That takes long, so call it on a clone of the state, and propose each report in an entry of
    /// its own. There is always one.
    #[must_use]
    pub fn search_for_deadlocks(&self) -> Vec<DeadlockReport> {
        let searches = self.lessor.incomplete_searches().unwrap_or(0);
        let (mut reports, mut victims, mut entries) = (Vec::new(), Vec::new(), 0);
        for victim in self.lessor.find_all_deadlocks() {
            if entries >= MAX_ENTRIES_PER_REPORT {
                reports.push(DeadlockReport { searches, victims: take(&mut victims) });
                entries = 0;
            }
            entries += self.lessor.waiter(victim).map_or(0, WaiterRecord::entry_count);
            victims.push(victim);
        }
        reports.push(DeadlockReport { searches, victims });
        reports
    }

    /// Rejects the reported waiters. Other deadlocks can remain, so only a report without any ends the searches.
    pub(crate) fn apply_deadlock_report(
        &mut self,
        report: DeadlockReport,
        apply: &mut ApplyContext,
    ) -> Success {
        if report.victims.is_empty() {
            self.lessor.note_repeated_searches(report.searches);
        }
        report.victims.into_iter().for_each(|lease| self.leave_queue(lease, WaitEnd::Deadlock, apply));
        empty_reply()
    }
}
