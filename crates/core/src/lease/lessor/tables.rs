//! The lessor's stored tables, for `format/`, which decides their order and their tags.
use super::{
    Lessor,
    index::{
        ended_leases::EndedLeases,
        pool_waiters::{PoolWaiters, ReservedMembers},
        presence::PresenceTable,
        wait_queue::Seq,
    },
    rechecks::Backlog,
    records::{DelayRecord, LeaseRecord, RunRecord, TenantRecord, WaitRecord, WaiterRecord},
};
use crate::{
    collections::{OrdMap, OrdSet},
    stored::tables::stored_tables,
};
use ringfence_protocol::{LeaseId, OperationId, RunId, Tenant};

stored_tables! {
    Lessor {
        last_fence: u64,
        fence_skips: u64,
        tenants: OrdMap<Tenant, TenantRecord>,
        runs: OrdMap<RunId, RunRecord>,
        leases: OrdMap<LeaseId, LeaseRecord>,
        automatic: OrdMap<LeaseId, OperationId>,
        delays: OrdMap<LeaseId, DelayRecord>,
        waiters: OrdMap<LeaseId, WaiterRecord>,
        next_seq: Seq,
        pool_waiters: PoolWaiters,
        reserved: ReservedMembers,
        presence: PresenceTable,
        uncollected: OrdSet<LeaseId>,
        backlog: Backlog,
        ended_waits: OrdMap<LeaseId, WaitRecord>,
        ended_waits_by_time: OrdSet<(u64, LeaseId)>,
        ended_leases: EndedLeases,
        ended_runs: OrdSet<(u64, RunId)>,
        live_leases: u64,
        live_entries: u64,
        ended_entries: u64,
        ended_wait_entries: u64,
    }
    derived { rules, meter }
}
