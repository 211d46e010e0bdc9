//! The layout of the state: the tables of 0.1.0 in their order, and then the tagged tables.
use super::{chunks::encode_large, error::DecodeError, v0_1_1};
use crate::{
    State,
    gateway::state::{
        bases::Basis, calls::CallRecord, change_log::ChangeRecord, transparent_writes::CheckRecord,
    },
    job::{
        command::NewJob,
        state::records::{Entry, History, JobRecord},
    },
    lease::{command::LeaseAttributes, lessor::records::LeaseRecord},
    stored::{approval::ApprovalRecord, archive_entry::ArchiveEntry},
};
use core::fmt;
use ringfence_protocol::{
    format::record::{TaggedFields, is_set},
    record_layout,
};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{self, SeqAccess, Visitor},
    ser::SerializeTuple,
};

// Commands, waiters and leases store the attributes where 0.1.0 stored `purpose`.
record_layout!(binary LeaseAttributes {
    released { [purpose] }
    tagged { 1 => pool since 16 }
});

record_layout!(binary NewJob {
    released { id, reservation, job, write_set, workers, [allow], expires_in_ms, wait_ms, lifetime_ms }
    tagged { 1 => pool since 16, 2 => max_attempts since 18 }
});

record_layout!(binary JobRecord {
    released { tenant, attempts, history, [retained_until_ms], is_finished }
    tagged { 1 => member since 16, 9 => further_members since 18 }
});

record_layout!(binary LeaseRecord {
    released {
        tenant, run, fence, write_set, deadline_ms, granted_at, attributes, ttl_ms, end_reason, end_fence, [key], extras
    }
    tagged {}
});

record_layout!(binary CallRecord {
    released { needs_approval, needs_subtree, starts, attempts, resend_until_ms, checked, [deadline_ms] }
    tagged {
        1 => write since 9,
        2 => check since 10,
        3 => reach since 10,
        4 => charges since 10,
        5 => undo_plan since 11,
        6 => positions since 15,
        7 => guard since 15,
        8 => invocation since 18,
        9 => fencing since 18,
    }
});

record_layout!(binary CheckRecord {
    released { run, rules, bases, first_bases, [pin], effect }
    tagged { 1 => arrival_version since 17 }
});

record_layout!(binary Basis {
    released {
        version, [read_version], state, state_version, serial, tool, is_informed, is_written, is_guess, is_rejected,
        follows_conflict, covers_parts
    }
    tagged { 1 => held_reads since 17, 2 => tool_calls since 18 }
});

record_layout!(binary ChangeRecord {
    released { version, change, reach, is_certain, is_informed, state, [altered] }
    tagged { 1 => follows_read since 17 }
});

record_layout!(binary ApprovalRecord {
    released {
        tenant, about, state, requested_at, expires_at, until_ms, effect, reversible, expected_version, decision, [moved]
    }
    tagged { 1 => freeze since 17 }
});

record_layout!(binary ArchiveEntry {
    released { id, tenant, ended_ms, summary, requests, [approval] }
    tagged { 1 => job since 12, 2 => earlier_ids since 13 }
});

record_layout!(binary Entry {
    released { view, [arguments], result, has_earlier_send, is_spent, may_redo, report_by_ms }
    tagged {
        1 => is_rerunnable since 12,
        2 => pin since 12,
        3 => stale_condition since 12,
        4 => quiet_at_ms since 12,
        5 => unguarded since 12,
        6 => adopted since 12,
        7 => client_key since 12,
        8 => windows since 12,
        9 => approval_operation since 13,
        10 => read_positions since 16,
    }
});

record_layout!(binary History {
    released { entries, steps, keys, operations, calls, [loss], is_resumed, incomplete_since, result_bytes }
    tagged {
        1 => reads since 12,
        2 => attention since 12,
        3 => repeated since 12,
        4 => adopts since 12,
        5 => tool_calls since 12,
        6 => earlier_ids since 13,
        7 => writers since 13,
        8 => budgets since 13,
        9 => unfinished since 13,
        10 => options since 14,
        11 => idle_attempts since 14,
        12 => applied_writes since 14,
        13 => positions since 15,
        14 => unapplied since 15,
        15 => pool since 16,
        16 => active_ms since 17,
        17 => attempt_limit since 18,
    }
});

/// Borrows a table of the state, or of one of its parts.
macro_rules! table {
    ($state:ident.$part:ident.$table:ident) => {
        $state.$part.tables().$table
    };
    ($state:ident.$table:ident) => {
        &$state.$table
    };
}

macro_rules! set_table {
    ($state:ident.$part:ident.$table:ident, $value:expr) => {
        *$state.$part.tables_mut().$table = $value
    };
    ($state:ident.$table:ident, $value:expr) => {
        $state.$table = $value
    };
}

/// Encodes and decodes the tables of 0.1.0 as a tuple, which in postcard has the bytes of a struct.
macro_rules! released_tables {
    ($($($path:ident).+,)*) => {
        const RELEASED_TABLES: &[&str] = &[$(stringify!($($path).+),)*];

        impl Serialize for State {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let state = self;
                let mut tuple = serializer.serialize_tuple(RELEASED_TABLES.len())?;
                $(tuple.serialize_element(table!(state.$($path).+))?;)*
                tuple.end()
            }
        }

        fn read_released_tables<'de, A: SeqAccess<'de>>(mut tables: A) -> Result<State, A::Error> {
            let mut state = State::new();
            $(set_table!(state.$($path).+, next_table(&mut tables, stringify!($($path).+))?);)*
            Ok(state)
        }
    };
}

released_tables! {
    genesis,
    log_ms,
    term,
    lessor.last_fence,
    lessor.live_leases,
    lessor.live_entries,
    lessor.tenants,
    lessor.runs,
    lessor.leases,
    lessor.waiters,
    lessor.next_seq,
    lessor.ended_waits,
    lessor.ended_waits_by_time,
    lessor.ended_wait_entries,
    lessor.delays,
    access.tokens,
    access.secrets,
    access.keys,
    deadlines,
    lessor.ended_leases,
    lessor.ended_runs,
    lessor.ended_entries,
    retired,
    level,
    operations.records,
}

fn next_table<'de, T: Deserialize<'de>, A: SeqAccess<'de>>(
    tables: &mut A,
    name: &'static str,
) -> Result<T, A::Error> {
    tables.next_element()?.ok_or_else(|| de::Error::missing_field(name))
}

struct StateVisitor;

impl<'de> Visitor<'de> for StateVisitor {
    type Value = State;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the tables of a state")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, tables: A) -> Result<State, A::Error> {
        let mut state = read_released_tables(tables)?;
        state.pass_level_to_lessor();
        Ok(state)
    }
}

impl<'de> Deserialize<'de> for State {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_tuple(RELEASED_TABLES.len(), StateVisitor)
    }
}

/// The tag under which the lessor's automatic leases and the gateway's queued writes are stored together.
const WRITES_TAG: u32 = 16;

macro_rules! tagged_tables {
    ($($tag:literal => $($path:ident).+,)*) => {
        /// Encodes the tagged tables that are not empty.
        pub(super) fn tagged_tables(state: &State) -> TaggedFields {
            let mut fields = TaggedFields::default();
            $(if is_set(table!(state.$($path).+)) {
                fields.put_encoded($tag, encode_large(&[], table!(state.$($path).+), 0));
            })*
            let writes = (state.lessor.tables().automatic, state.gateway.tables().writes);
            if is_set(writes.0) || is_set(writes.1) {
                fields.put_encoded(WRITES_TAG, encode_large(&[], &writes, 0));
            }
            v0_1_1::write_side_tables(state, &mut fields);
            fields
        }

        pub(super) fn restore_tables(state: &mut State, mut fields: TaggedFields) -> Result<(), DecodeError> {
            $(set_table!(state.$($path).+, fields.take($tag).map_err(DecodeError::Malformed)?);)*
            let (automatic, writes) = fields.take(WRITES_TAG).map_err(DecodeError::Malformed)?;
            *state.lessor.tables_mut().automatic = automatic;
            *state.gateway.tables_mut().writes = writes;
            v0_1_1::read_side_tables(state, &mut fields).map_err(DecodeError::Malformed)?;
            fields.first_tag().map_or(Ok(()), |tag| Err(DecodeError::UnknownField(tag)))
        }
    };
}

// The tags 2, 5, 9 and 12 are the side tables in `v0_1_1`, and 16 is `WRITES_TAG`.
tagged_tables! {
    1 => lessor.fence_skips,
    3 => operations.withdrawals,
    4 => operations.withdrawal_deadlines,
    6 => gateway.calls,
    7 => gateway.versions,
    8 => gateway.freezes,
    10 => operations.archive_cache,
    11 => operations.requests,
    13 => operations.retention_bounds,
    14 => access.sessions,
    15 => webhook_cursors,
    17 => gateway.changes,
    18 => gateway.run_histories,
    19 => gateway.bases,
    20 => gateway.change_logs,
    21 => access.joined_runs,
    22 => gateway.locks,
    23 => gateway.upstream_sessions,
    24 => jobs.ids,
    25 => operations.budgets,
    26 => jobs.records,
    27 => gateway.commit_owners,
    28 => gateway.origins,
    29 => gateway.approved_undos,
    30 => jobs.index,
    31 => jobs.earlier_ids,
    32 => jobs.private_scopes,
    33 => operations.unapproved,
    34 => jobs.waits,
    35 => gateway.read_positions,
    36 => gateway.runs_without_positions,
    37 => lessor.pool_waiters,
    38 => lessor.presence,
    39 => lessor.uncollected,
    40 => lessor.backlog,
    41 => gateway.commands,
    42 => gateway.invocations,
    43 => gateway.rejected_bodies,
    44 => lessor.reserved,
    50 => operations.permanent,
    51 => operations.earlier_keys,
    60 => freezes.tenants,
    61 => freezes.paused_runs,
    62 => freezes.gateway_only,
    63 => freezes.rejected_runs,
}
