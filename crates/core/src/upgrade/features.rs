//! The behaviours that depend on the feature level, each under its own name.
//!
//! An entry must replay as the release that wrote it applied it, so a transition keeps its old branch behind one of
//! these predicates. Never move a predicate to another level.
use super::level;

/// The behaviours of the state machine at one feature level.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Features(u32);

impl Features {
    /// Returns the behaviours at a level.
    #[must_use]
    pub const fn at(level: u32) -> Self {
        Self(level)
    }
}

/// Defines predicates, grouped by the level from which they hold.
macro_rules! predicates {
    ($($level:ident { $($(#[$doc:meta])* fn $name:ident;)* })*) => {
        impl Features {
            $($(
                $(#[$doc])*
                #[doc = concat!("\n\nHolds from [`level::", stringify!($level), "`].")]
                #[must_use]
                pub const fn $name(self) -> bool {
                    self.0 >= level::$level
                }
            )*)*
        }
    };
}

predicates! {
    AUTHORITY {
        /// An approval is withdrawn when it ends, and superseded when its approver or its policy no longer backs it.
        fn withdraws_approvals;
        /// A run's `allow` list also applies to operations.
        fn limits_operations_to_allow_list;
        /// A retried claim must also repeat its business key, its `undoes` and its extent.
        fn compares_whole_claims;
        /// A run that may only propose cannot change the operation of another run.
        fn protects_operations_from_proposers;
        /// The audit record of a rejected decision names its approval and its operation.
        fn audits_rejected_decisions;
        /// Policy checks the spelling of actions and the top-level action above steps, and a rejection names its rule.
        fn checks_policies_fully;
    }
    GATEWAY {
        /// The state has gateway operations, their versions and the freeze.
        fn has_gateway;
        /// Policy can hold a new run for admission.
        fn admits_runs;
    }
    ARCHIVE {
        /// An archived operation and its keys are only on disk. Otherwise a summary stays in memory.
        fn archives_to_disk;
        /// A direct operation waits for overlapping gateway writes.
        fn orders_direct_operations;
        /// A run's request with a newer version takes the business key from its own request that awaits approval.
        fn replaces_revised_requests;
    }
    CONSOLE {
        /// A freeze that changes nothing is reported as a replay.
        fn recognizes_retried_freeze;
    }
    FIDELITY {
        /// No request bypasses an earlier waiter.
        fn keeps_queue_order;
        /// A run that has lost a lease gets no automatic one on its scopes.
        fn records_lost_leases;
        /// The key of an evicted lease moves to a generation.
        fn compacts_lease_keys;
        /// A key is bound to the gateway operation that its business key has found.
        fn binds_further_keys;
        /// A gateway operation keeps its new version, an unconfirmed response and the gateway's explanation.
        fn stores_response_details;
        /// A queued gateway operation states why it has not started, until it starts.
        fn explains_queued_writes;
        /// A direct operation returns to the queue without becoming a gateway call.
        fn requeues_direct_operations;
        /// A retried claim adds the approver's view to an operation that has none.
        fn adds_missing_views;
        /// A gateway write does not wait for the running command that makes it.
        fn nests_writes_in_commands;
        /// A run that was not admitted stores the operation's `detail`, and not the sentence of its stored form.
        fn describes_denied_admissions;
    }
    CAUSES {
        /// Operations and audit records store typed causes instead of sentences.
        fn stores_causes;
        /// The check for lost updates inspects objects. Otherwise it knows only a run's last read.
        fn checks_objects;
        /// Policy and allowances apply to every object that a gateway write can change.
        fn reviews_reach;
        /// A repeatable write does not wait for its run's identical write of unknown outcome.
        fn recognizes_twin_writes;
        /// An automatic lease goes ahead of the waiters that wait for its run.
        fn overtakes_own_waiters;
        /// A settled write is no longer open, and moves to the archive if it is not resolved.
        fn retires_settled_writes;
    }
    HISTORY {
        /// A job has a record of its attempts.
        fn records_attempts;
        /// The cluster records the objects that a run has created or copied.
        fn tracks_origins;
        /// A read of an object's setting shows the writes of that setting.
        fn tracks_settings;
        /// A push that a rule denies is kept as a canceled operation.
        fn records_denied_pushes;
    }
    JOBS {
        /// An ended job moves to the archive. Otherwise it stays in memory for its whole retention.
        fn archives_jobs;
        /// Open and stuck jobs are indexed, and their changes are events.
        fn reports_jobs;
        /// The reads and requests of a worker's run belong to its job.
        fn attributes_runs_to_jobs;
        /// The end of a step pins or resets the reads of its job.
        fn pins_reads;
        /// A worker's run has labels that describe its job's history.
        fn labels_histories;
    }
    JOB_IDENTITY {
        /// Paused and stuck jobs outlast the retention, up to a limit.
        fn keeps_paused_jobs;
        /// All IDs of a job share one identity, one budget and one list of writers.
        fn links_job_ids;
        /// A job that holds nothing exclusively gets a private scope, which no client can request.
        fn has_private_scopes;
        /// A job's write to a guard can have an approval, which follows the outcome of its step.
        fn approves_guarded_writes;
        /// A step's name can recur while a step is unfinished.
        fn tolerates_retried_steps;
        /// An unfinished job from before a restore is canceled when it is loaded.
        fn cancels_restored_jobs;
        /// The audit record of a job's write has the hash of its key.
        fn audits_write_keys;
        /// A denial by a policy rule reaches another node as `Refusal::Denied`.
        fn forwards_denials;
    }
    CONTINUATION {
        /// A job keeps its options, and becomes ready after an approval.
        fn continues_jobs;
        /// A job counts its attempts that apply no write.
        fn counts_idle_attempts;
        /// An operation whose approval has expired can be continued.
        fn continues_unapproved_operations;
    }
    POSITIONS {
        /// The cluster carries the read positions of a gateway's run to its writes.
        fn tracks_positions;
        /// A guard summarizes a write, and names the further actions and scopes of a gateway's operation.
        fn takes_guard_demands;
        /// A request that replaces an approved one states why.
        fn explains_replacements;
    }
    QUEUE {
        /// A wait can last longer than one poll.
        fn has_long_waits;
        /// A waiter is checked against the policy again when its turn comes.
        fn rechecks_policy_at_grant;
        /// A break-glass request is followed by a search for deadlocks.
        fn finds_deadlocks_after_break_glass;
        /// A job's lifetime starts when its write set is reserved.
        fn starts_lifetime_at_reservation;
        /// A step's result keeps its read positions.
        fn stores_step_positions;
        /// Read positions that fill their header still keep the latest versions.
        fn keeps_latest_versions;
        /// A gateway's approval without read positions survives a retry that has some.
        fn leaves_positions_to_guard;
        /// A request that replaces another states what has changed, and any earlier denial.
        fn details_replacements;
        /// Rules on deletions also apply to the rows that a guard finds a write to delete.
        fn finds_deletions;
    }
    HANDOFF {
        /// An entry leaves the work beyond its budget to later ones.
        fn limits_work;
        /// A pool is deadlocked only if no member can become free, and a run is searched once, at the end of an entry.
        fn finds_exact_deadlocks;
        /// A waiter's position is that in its longest queue. Otherwise it counts every earlier waiter that conflicts.
        fn reports_longest_queue;
        /// A lease from the queue has a short deadline until its first renewal.
        fn collects_grants;
        /// A run's own lock delay keeps it from a member for which an earlier request waits.
        fn delays_own_members;
        /// A rejection says that a run holds a whole pool, and a wait shows its abandonment and the end of its run.
        fn explains_waits;
        /// The audit records of a grant and of a wait name their run, and that of a wait lists its pool and its blockers.
        fn records_blockers;
        /// A job's history has the time of its worker's last step or write.
        fn notes_job_activity;
        /// The check for lost updates follows every read of an object by a run, and the reads of earlier runs.
        fn tracks_held_reads;
        /// A write that can drop the commits of others needs approval, unless a rule decides otherwise.
        fn holds_discards;
        /// A rule that holds the pushes to `*/refs` also holds those to deeper repositories.
        fn covers_subgroups;
        /// A denial anywhere in the scopes that a command covers rejects the command.
        fn denies_covering_commands;
        /// Rules apply to each resource that a guard finds a write to create, edit or delete, also without a summary.
        fn judges_rows;
        /// A guard's request for further changes replaces the approval with which their write has begun.
        fn extends_approvals;
        /// A slot, a command's key or a job's name belongs to one principal, and is never forgotten.
        fn keeps_names;
        /// A change of the policies is an event for targets.
        fn announces_policies;
        /// A freeze can stop guards, jobs and run-once functions, and a restore begins such a freeze.
        fn freezes_agents;
        /// Read positions are kept and compared by database.
        fn tells_databases_apart;
        /// The command of a gateway's operation hides the credentials in its query and headers.
        fn hides_credentials;
        /// An approval is superseded by the changes that a receipt lists.
        fn supersedes_by_changes;
        /// An attempt at a job records how and when it ended.
        fn records_attempt_ends;
        /// An audit record about a job's run names the job.
        fn audits_job_names;
    }
    SAFEGUARDS {
        /// A step that is unknown only because it has made no request runs again once it is declared rerunnable.
        fn reruns_unknown_steps;
        /// Finishing a job also ends its worker's run.
        fn ends_run_at_finish;
        /// Every member can tell from a leader's report that a lease may still await its collection.
        fn reports_uncollected_leases;
        /// A freeze has its principal, and a further one does not replace it.
        fn keeps_each_freeze;
        /// A command that finds its agent's run busy gets a further one, which shares the reads and the budgets.
        fn shares_parallel_commands;
        /// A read of a shared object counts only after a rejection.
        fn doubts_shared_reads;
        /// A job can stop after failed attempts, so a takeover loads an archived job that is stuck.
        fn stops_jobs;
        /// A run is paused by the freeze that has rejected its request about an operation.
        fn pauses_rejected_runs;
        /// The body of a rejected PUT or PATCH passes after a new read, unless it changes what another writer has changed.
        fn compares_rejected_bodies;
        /// The rejection of a deletion names the changed fields.
        fn explains_stale_deletions;
        /// A write of a whole object that was not compared with a draft's read does not make that read current.
        fn keeps_stale_pins;
        /// A lookup can fence out the lost sends of every write to a guarded upstream.
        fn fences_lost_sends;
        /// The rejection of a write that a draft binds says so.
        fn explains_outdated_drafts;
        /// A pool skips its frozen and forbidden members. Otherwise it grants the former, and is rejected for the latter.
        fn skips_members;
    }
}
