//! The layouts of jobs and of the events in their histories.
use crate::{
    api::{
        BeginStep, EndStep, HistoryEntry, HistoryUpdate, JobAttempt, JobDetails, SendWrite, UnappliedCall,
    },
    record_layout,
};

record_layout!(with_json JobDetails {
    released {
        id, job, state, strict, created_by, created_at, write_set, attempts, may_be_incomplete, history, [continued_by]
    }
    tagged {
        1 => is_paused since 12,
        2 => attention since 12,
        3 => earlier_runs since 13,
        4 => idle_attempts since 14,
        5 => unapplied_count since 15,
        6 => max_attempts since 18,
        7 => is_stopped since 18,
    }
    omitted { waits_for, is_ready, unapplied_calls, stuck_because }
});

record_layout!(with_json JobAttempt {
    released { number, run, worker, fence, started_at, queue_attempt, is_resumed, [reason] }
    tagged { 1 => worker_name since 17, 2 => end since 17, 3 => ended_at since 17 }
});

record_layout!(with_json UnappliedCall {
    released { tool, arguments, state, [reason], is_written_later }
    tagged {}
});

record_layout!(with_json HistoryEntry {
    released {
        number, name, key, target, operation, resource, attempt, called_in, outcome, status, is_in_flight, sends, guard,
        is_finished, undoes, [undone_by]
    }
    tagged {
        1 => route since 12,
        2 => resolution since 12,
        3 => is_stale since 12,
        4 => is_rejected since 12,
        5 => tool since 12,
        6 => arguments since 12,
        7 => order since 12,
    }
    omitted { approval_operation }
});

record_layout!(with_json BeginStep {
    released { step, arguments, [undoes] }
    tagged { 1 => rerunnable since 12, 2 => tool since 12, 3 => reads since 12, 4 => unguarded since 12 }
});

record_layout!(with_json SendWrite {
    released { step, key, name, [target] }
    tagged { 1 => route since 12 }
});

record_layout!(with_json EndStep {
    released { step, result, [finding] }
    tagged { 1 => stale since 12, 2 => no_effect since 12, 3 => read_positions since 16 }
});

record_layout!(with_json HistoryUpdate {
    released { entry, [result] }
    tagged { 1 => reset since 12, 2 => blocked_by since 12, 3 => mark since 12, 4 => read_positions since 16 }
});
