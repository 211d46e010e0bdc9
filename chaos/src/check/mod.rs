//! Checkers that each verify one guarantee against a recorded history.
//!
//! A checker never queries a running cluster, so a history can be checked again later. It reports violations
//! with the relevant operations and times, and counts the cases it examined. A checker that examined nothing
//! fails the run.
#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "each checker handles a few event kinds and ignores the rest"
)]
mod effects;
mod expiry;
mod facts;
#[cfg(test)]
mod fixture;
mod intents;
mod jobs;
mod linear;
mod log;
mod pools;
mod reads;
mod responses;
mod scopes;
mod states;
mod target;
mod vacuity;

pub use facts::HistoryIndex;
pub use vacuity::{Counts, WORKLOADS};

/// A violation of a guarantee.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// Time of the observation, in microseconds since the run started.
    pub at_us: u64,
    /// Description of the violation and its evidence.
    pub what: String,
}

/// Result of one checker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict {
    /// Name of the checker.
    pub checker: &'static str,
    /// One-sentence statement of the guarantee.
    pub promise: &'static str,
    /// Number of cases examined.
    pub looked_at: usize,
    /// The violations found.
    pub violations: Vec<Violation>,
}

impl Verdict {
    /// Returns whether the checker examined at least one case and found no violation.
    #[must_use]
    pub fn holds(&self) -> bool {
        self.violations.is_empty() && self.looked_at > 0
    }
}

/// The case count and violations accumulated by a checker.
#[derive(Debug, Default)]
struct Findings {
    looked_at: usize,
    violations: Vec<Violation>,
}

impl Findings {
    const fn count_case(&mut self) {
        self.looked_at += 1;
    }

    fn add_violation(&mut self, at_us: u64, what: String) {
        self.violations.push(Violation { at_us, what });
    }

    /// Counts one case and records a violation unless `holds` is true.
    fn expect(&mut self, holds: bool, at_us: u64, what: impl FnOnce() -> String) {
        self.count_case();
        if !holds {
            self.add_violation(at_us, what());
        }
    }
}

type Check = fn(&HistoryIndex) -> Findings;

/// The name, guarantee and function of every checker.
const CHECKERS: &[(&str, &str, Check)] = &[
    (
        "fences-grow",
        "every grant and unclean lease end gets a fence greater than all earlier fences",
        log::fences_grow,
    ),
    ("no-overlap", "no two conflicting leases are held at the same log position", log::no_overlap),
    ("no-overtaking", "no lease is granted ahead of an earlier conflicting waiter", log::no_overtaking),
    (
        "right-members",
        "a lease gets as many members of its pool as it needs, and none that is frozen or forbidden",
        pools::right_members,
    ),
    (
        "no-early-expiry",
        "no lease expires before the deadline returned to its holder",
        expiry::no_early_expiry,
    ),
    (
        "nothing-lost",
        "acknowledged requests persist, and rejected requests have no effect",
        effects::nothing_lost,
    ),
    ("one-effect", "a request takes effect at most once, regardless of retries", effects::one_effect),
    (
        "one-execution",
        "an operation is unique per idempotency key and business key, and starts and ends at most once",
        intents::one_execution,
    ),
    (
        "target-order",
        "the target rejects writes under an older grant after accepting one under a newer \
         conflicting grant",
        target::order,
    ),
    (
        "no-lost-update",
        "every accepted write replaces the version that its writer read",
        target::no_lost_update,
    ),
    ("whole-jobs", "a job neither skips nor repeats a write", jobs::whole),
    (
        "stopped-jobs",
        "a job stops only after its attempts, and keeps its write set if it has written",
        jobs::stopped,
    ),
    ("linear-register", "reads and writes at the target are linearizable", linear::register),
    ("linear-owner", "grants, lease ends and reads of an exclusive resource are linearizable", linear::owner),
    ("fresh-reads", "a read reflects everything acknowledged before it started", reads::fresh),
    ("true-reads", "a read returns the leases held at its revision", reads::match_log),
    ("equal-states", "all nodes have the same state at the same log position", states::equal),
    ("equal-journals", "all nodes have the same audit journal after recovery", states::equal_journals),
    ("answers-in-time", "a running node responds within five seconds", responses::in_time),
    ("heals", "a free scope is granted within five seconds after a fault ends", responses::heals),
    (
        "nothing-unexpected",
        "there are no unexpected node exits, missing events, internal errors, stuck jobs, late revocations or outages of a connected majority",
        responses::nothing_unexpected,
    ),
    ("enough-happened", "the run had enough grants, rejections and faults to be meaningful", vacuity::enough),
];

/// Runs all checkers.
#[must_use]
pub fn all(facts: &HistoryIndex<'_>) -> Vec<Verdict> {
    let judge = |(checker, promise, check): &(&'static str, &'static str, Check)| {
        let Findings { looked_at, violations } = check(facts);
        Verdict { checker, promise, looked_at, violations }
    };
    CHECKERS.iter().map(judge).collect()
}
