//! The search for deadlocks below feature level 17, which follows each handoff and rejects one waiter at a time.
use crate::{
    outcome::WaitEnd,
    state::{ApplyContext, State},
};

impl State {
    /// Rejects one waiter of a cycle through the latest suspect, if there is one, and schedules the search for the next.
    /// Returns whether there was a suspect.
    pub(crate) fn break_next_cycle(&mut self, apply: &mut ApplyContext) -> bool {
        let Some(run) = apply.rechecks.next_suspect() else { return false };
        if let Some(lease) = self.lessor.deadlocked_waiter(run) {
            self.leave_queue(lease, WaitEnd::Deadlock, apply);
            apply.rechecks.suspect(run);
        }
        true
    }
}
