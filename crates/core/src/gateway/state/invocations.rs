//! The calls of `retry_on_conflict` that a run's requests have named, and that have not written yet.
//!
//! An invocation is checked like a run of its own. Its bases are therefore in [`Bases`](super::bases::Bases), under a
//! *reader* ID that no run has. No request says that a function has returned, so new invocations displace the oldest.
use super::{Gateway, bases::RunBases, invocation_records::InvocationRecord, read_positions::Positions};
use crate::stored::digest::Digest;
use alloc::collections::BTreeMap;
use ringfence_protocol::{RunId, Tenant};

/// Returns the ID under which an invocation reads.
pub(crate) fn reader_of(run: RunId, invocation: &str) -> RunId {
    RunId::from_bits(u128::from_be_bytes(Digest::of(&(run, invocation)).to_bytes()))
}

impl Gateway {
    pub(crate) fn invocation(&self, run: RunId, reader: RunId) -> Option<&InvocationRecord> {
        self.invocations.get(&run)?.open.iter().rev().find(|record| record.reader == reader)
    }

    pub(crate) fn is_evicted_invocation(&self, run: RunId, reader: RunId) -> bool {
        self.invocations.get(&run).is_some_and(|all| all.evicted.contains(&reader))
    }

    /// Accounts for a read that began at `version`, after it has entered the reader's bases.
    pub(crate) fn update_invocation(
        &mut self,
        (tenant, run): (&Tenant, RunId),
        (reader, version): (RunId, u64),
        change: impl FnOnce(&mut InvocationRecord),
    ) {
        let all = self.invocations.get_or_default(&run);
        let mut record = all.take(reader).unwrap_or_else(|| InvocationRecord {
            reader,
            first_version: version,
            positions: BTreeMap::new(),
            has_overflowed: false,
            bytes: 0,
        });
        change(&mut record);
        record.first_version = record.first_version.min(version);
        record.bytes = self.bases.of(reader).map_or(0, RunBases::bytes)
            + record.positions.values().map(Positions::bytes).sum::<usize>();

        all.open.push_back(record);
        while let Some(evicted) = all.evict() {
            self.bases.remove_run(tenant, evicted);
        }
    }

    /// Removes an invocation that has made its one write. After a rejection it may try another, but is evicted first.
    pub(crate) fn end_invocation(
        &mut self,
        (tenant, run): (&Tenant, RunId),
        reader: RunId,
        has_written: bool,
    ) {
        let Some(all) = self.invocations.get_mut(&run) else { return };
        let Some(record) = all.take(reader) else { return };
        if has_written {
            self.bases.remove_run(tenant, reader);
        } else {
            all.open.push_front(record);
        }
    }

    pub(super) fn remove_invocations(&mut self, tenant: &Tenant, run: RunId) {
        for reader in self.invocations.remove(&run).unwrap_or_default().readers() {
            self.bases.remove_run(tenant, reader);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{gateway::state::bases::Basis, limits};

    const RUN: RunId = RunId::from_bits(0);

    fn read(gateway: &mut Gateway, tenant: &Tenant, number: usize) -> RunId {
        let reader = RunId::from_bits(number as u128);
        gateway.bases_mut().put_object((tenant, reader), &"a/b".parse().unwrap(), Basis::default());
        gateway.update_invocation((tenant, RUN), (reader, 1), |_| {});
        reader
    }

    #[test]
    fn finished_and_rejected_invocations_do_not_displace_a_slow_one() {
        let (mut gateway, tenant) = (Gateway::default(), "t".parse().unwrap());
        let slow = read(&mut gateway, &tenant, 1);
        for number in 2..3 * limits::MAX_CALLS_PER_RUN {
            let reader = read(&mut gateway, &tenant, number);
            gateway.end_invocation((&tenant, RUN), reader, number % 2 == 0);
        }
        assert!(gateway.invocation(RUN, slow).is_some());
    }

    #[test]
    fn abandoned_invocations_are_bounded_and_end_with_their_run() {
        let (mut gateway, tenant) = (Gateway::default(), "t".parse().unwrap());
        for number in 1..=limits::MAX_CALLS_PER_RUN + limits::MAX_EVICTED_CALLS_PER_RUN + 1 {
            read(&mut gateway, &tenant, number);
        }
        assert_eq!(gateway.bases().runs().count(), limits::MAX_CALLS_PER_RUN);
        assert_eq!([1, 2].map(|it| gateway.is_evicted_invocation(RUN, RunId::from_bits(it))), [false, true]);

        gateway.end_run(&tenant, RUN);
        assert_eq!(gateway, Gateway::default());
    }
}
