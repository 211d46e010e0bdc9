//! Tests that past leases are found from the journal alone, also beyond one page of records.
use super::{AppliedEntry, applied, entry, open, view, wait};
use crate::audit::{FindError, Journal, Search};
use ringfence_core::{Event, Request, level};
use ringfence_protocol::{
    Fence, LeaseId, Mode, RunId, Tenant, Timestamp,
    api::{Actions, WriteSetEntry},
    problem::EndReason,
};
use std::{collections::BTreeSet, sync::Arc};

const RUN: RunId = RunId::from_bits(7);
const LAST: u64 = 2401;

fn tenant() -> Tenant {
    "default".parse().unwrap()
}

/// Returns the lease that is granted in an even entry, whose time is its index in seconds.
fn lease(log_index: u64) -> LeaseId {
    LeaseId::from_bits(u128::from(log_index * 1000) << 80)
}

/// Returns an entry that grants a lease on `invoice/7` if its index is even, and otherwise ends that lease.
fn change(log_index: u64, level: u32) -> AppliedEntry {
    let entry =
        WriteSetEntry { scope: "invoice/7".parse().unwrap(), mode: Mode::Exclusive, actions: Actions::ANY };
    let granted = log_index - log_index % 2;
    let (tenant, run, lease, write_set) = (tenant(), RUN, lease(granted), Arc::from([entry]));
    let fence = Fence::new(granted).unwrap();
    let event = if log_index == granted {
        Event::Granted { tenant, lease, run, run_name: "export".parse().unwrap(), fence, write_set }
    } else {
        let reason = EndReason::Expired;
        Event::Ended { tenant, lease, run, fence, reason, end_fence: None, write_set, note: None }
    };
    AppliedEntry { level, events: Arc::from([event]), ..applied(log_index, Request::Tick) }
}

fn search<T: Send + 'static>(
    journal: &Journal,
    look: impl FnOnce(&Search) -> Result<T, FindError> + Send + 'static,
) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(view(journal).search(look)).unwrap()
}

#[test]
fn leases_are_found_by_time_id_and_run_in_the_records_of_this_release_and_the_last() {
    for level in [level::QUEUE, level::HANDOFF] {
        let directory = tempfile::tempdir().unwrap();
        let journal = open(directory.path(), None);
        journal.record(entry(1));
        (2..=LAST).for_each(|log_index| journal.record(change(log_index, level)));
        wait(&journal, |progress| progress.log_index >= LAST);

        let at = |ms| {
            let (resource, time) = ("invoice/7".parse().unwrap(), Timestamp::from_unix_ms(ms));
            search(&journal, move |search| search.holders_at(&tenant(), &resource, time))
        };
        let during = at(1_200_999);
        let [holder] = &during.leases[..] else { panic!("{during:?}") };
        assert_eq!((holder.lease, holder.ended_at), (lease(1200), Some(Timestamp::from_unix_ms(1_201_000))));
        assert_eq!((holder.run_name.is_some(), during.truncated), (level == level::HANDOFF, false));
        let after = at(1_201_000);
        assert_eq!((after.leases, after.previous.map(|span| span.lease)), (vec![], Some(lease(1200))));

        let run_of = |lease| search(&journal, move |search| search.run_of_lease(&tenant(), lease));
        assert_eq!((run_of(lease(2000)), run_of(lease(2001))), (Some(RUN), None));

        let all = search(&journal, |search| search.leases_of(&tenant(), &BTreeSet::from([RUN]), None));
        assert_eq!((all.leases.len(), all.leases[999].lease, all.truncated), (1000, lease(2400), true));
        journal.close();
    }
}
