//! Steps of a history and their probabilities.
use crate::model::Terms;
use proptest::prelude::*;

/// Few scopes, so that conflicts are frequent.
pub(super) const SCOPES: [&str; 9] =
    ["a/b", "a/b/c", "a/b/**", "a/x", "a/b/c/**", "a/b/c/d", "a/x/**", "a/bc", "z/z"];

/// Number of selectable runs and leases. The last index of each does not exist.
pub(super) const RUNS: usize = 18;
pub(super) const LEASES: usize = 12;

#[derive(Debug, Clone)]
pub(super) enum Step {
    CreateRun {
        by: usize,
        allow: Option<Vec<usize>>,
        lifetime: usize,
    },
    FinishRun {
        by: By,
        run: usize,
        revoke: bool,
        key: Option<u8>,
    },
    Acquire {
        by: By,
        run: usize,
        entries: Vec<(usize, usize)>,
        terms: Terms,
        key: Option<(u8, u8)>,
    },
    BreakGlass {
        by: usize,
        run: Option<usize>,
        entries: Vec<(usize, usize)>,
        terms: Terms,
        key: Option<(u8, u8)>,
    },
    Renew {
        by: By,
        lease: usize,
        progress: Option<u64>,
    },
    RenewMany {
        by: By,
        leases: Vec<(usize, Option<u64>)>,
    },
    Heartbeat {
        by: By,
        run: usize,
        progress: Vec<(usize, u64)>,
    },
    Release {
        by: By,
        lease: usize,
    },
    Cancel {
        by: By,
        run: usize,
        key: u8,
    },
    Revoke {
        by: By,
        lease: usize,
        own_fence: bool,
    },
    RevokeToken {
        token: usize,
    },
    Claim {
        by: By,
        run: usize,
        key: u8,
        meaning: (usize, u8),
        lease: Option<usize>,
    },
    Start {
        by: By,
        work: usize,
        lease: usize,
    },
    Finish {
        by: By,
        work: usize,
        how: How,
    },
    NewLeader,
    Restart,
    Attend,
    Leave {
        leases: Vec<usize>,
    },
    Nothing,
}

/// Reported outcome of an operation.
#[derive(Debug, Clone, Copy)]
pub(super) enum How {
    Succeeded,
    Failed,
    Canceled,
    Unknown,
    Resolved,
}

/// The actor of a step, usually an authorized one.
#[derive(Debug, Clone, Copy)]
pub(super) enum By {
    TheRun,
    ItsOwner,
    Anybody(usize),
}

/// A step, preceded by an optional waiter keepalive and by changes to log time and wall time, which may be
/// zero or negative.
#[derive(Debug, Clone)]
pub(super) struct Move {
    pub(super) step: Step,
    pub(super) attended: bool,
    pub(super) log_ms: i64,
    pub(super) wall_ms: i64,
}

fn by() -> impl Strategy<Value = By> {
    prop_oneof![6 => Just(By::TheRun), 3 => Just(By::ItsOwner), 1 => (0..12_usize).prop_map(By::Anybody)]
}

fn scope() -> impl Strategy<Value = usize> {
    prop_oneof![4 => 0..4_usize, 1 => 0..SCOPES.len()]
}

fn entries() -> impl Strategy<Value = Vec<(usize, usize)>> {
    let mode = prop_oneof![4 => Just(0_usize), 2 => Just(1), 1 => Just(2)];
    prop::collection::vec((scope(), mode), 1..4)
}

fn terms() -> impl Strategy<Value = Terms> {
    let ttl = prop_oneof![2 => Just(1000_u64), 3 => Just(3000), 3 => Just(20_000), 1 => Just(700_000)];
    let wait =
        prop_oneof![2 => Just(0_u64), 1 => Just(500), 1 => Just(1500), 4 => Just(3000), 6 => Just(20_000)];
    let max_hold = prop::option::weighted(0.2, prop_oneof![Just(1000_u64), Just(4000)]);
    let stall = prop::option::weighted(0.25, prop_oneof![Just(1000_u64), Just(2500)]);
    let delay = prop_oneof![4 => Just(0_u64), 1 => Just(500), 1 => Just(2000)];
    (ttl, wait, max_hold, stall, delay).prop_map(|(ttl, wait, max_hold, stall, delay)| Terms {
        ttl,
        wait,
        max_hold,
        stall,
        delay,
    })
}

fn progress() -> impl Strategy<Value = Option<u64>> {
    prop::option::weighted(0.6, 0..4_u64)
}

fn keys() -> impl Strategy<Value = Option<(u8, u8)>> {
    prop::option::weighted(0.4, (0..3_u8, prop_oneof![4 => Just(0_u8), 1 => Just(1)]))
}

fn makes() -> impl Strategy<Value = Step> {
    let allow = prop::option::weighted(0.3, prop::collection::vec(0..SCOPES.len(), 0..3));
    prop_oneof![
        1 => (0..4_usize, allow, 0..3_usize)
            .prop_map(|(by, allow, lifetime)| Step::CreateRun { by, allow, lifetime }),
        20 => (by(), 0..RUNS, entries(), terms(), keys())
            .prop_map(|(by, run, entries, terms, key)| Step::Acquire { by, run, entries, terms, key }),
        1 => (0..6_usize, prop::option::of(0..RUNS), entries(), terms(), keys())
            .prop_map(|(by, run, entries, terms, key)| Step::BreakGlass { by, run, entries, terms, key }),
    ]
}

fn keeps() -> impl Strategy<Value = Step> {
    let some = || prop::collection::vec((0..LEASES, progress()), 0..4);
    let reports = prop::collection::vec((0..LEASES, 0..4_u64), 0..3);
    prop_oneof![
        4 => (by(), 0..LEASES, progress())
            .prop_map(|(by, lease, progress)| Step::Renew { by, lease, progress }),
        1 => (by(), some()).prop_map(|(by, leases)| Step::RenewMany { by, leases }),
        2 => (by(), 0..RUNS, reports)
            .prop_map(|(by, run, progress)| Step::Heartbeat { by, run, progress }),
        2 => Just(Step::NewLeader),
        1 => Just(Step::Restart),
        1 => Just(Step::Attend),
        2 => prop::collection::vec(0..LEASES, 1..4).prop_map(|leases| Step::Leave { leases }),
        2 => Just(Step::Nothing),
    ]
}

fn ends() -> impl Strategy<Value = Step> {
    prop_oneof![
        2 => (by(), 0..RUNS, any::<bool>(), prop::option::weighted(0.4, 0..3_u8))
            .prop_map(|(by, run, revoke, key)| Step::FinishRun { by, run, revoke, key }),
        10 => (by(), 0..LEASES).prop_map(|(by, lease)| Step::Release { by, lease }),
        4 => (by(), 0..RUNS, 0..3_u8).prop_map(|(by, run, key)| Step::Cancel { by, run, key }),
        4 => (by(), 0..LEASES, prop::bool::weighted(0.8))
            .prop_map(|(by, lease, own_fence)| Step::Revoke { by, lease, own_fence }),
        1 => (0..30_usize).prop_map(|token| Step::RevokeToken { token }),
    ]
}

fn works() -> impl Strategy<Value = Step> {
    let how = prop_oneof![
        3 => Just(How::Succeeded),
        1 => Just(How::Failed),
        2 => Just(How::Canceled),
        2 => Just(How::Unknown),
        2 => Just(How::Resolved),
    ];
    let lease = prop::option::weighted(0.3, 0..LEASES);
    prop_oneof![
        4 => (by(), 0..RUNS, 0..3_u8, (0..4_usize, prop_oneof![4 => Just(0_u8), 1 => Just(1)]), lease)
            .prop_map(|(by, run, key, meaning, lease)| Step::Claim { by, run, key, meaning, lease }),
        4 => (by(), 0..6_usize, 0..LEASES).prop_map(|(by, work, lease)| Step::Start { by, work, lease }),
        4 => (by(), 0..6_usize, how).prop_map(|(by, work, how)| Step::Finish { by, work, how }),
    ]
}

pub(super) fn moves() -> impl Strategy<Value = Vec<Move>> {
    // Unboxed, the nested strategies overflow the stack of an unoptimized build.
    let step =
        prop_oneof![6 => makes().boxed(), 3 => keeps().boxed(), 3 => ends().boxed(), 3 => works().boxed()];
    let log_ms = prop_oneof![
        20 => Just(0_i64),
        12 => 1..700_i64,
        4 => 700..2500_i64,
        2 => prop_oneof![Just(500_i64), Just(1000), Just(1500)],
        1 => -5000..0_i64,
        1 => prop_oneof![20_000..100_000_i64, 300_000..400_000_i64, Just(600_000)],
    ];
    let wall_ms = prop_oneof![4 => 0..2000_i64, 1 => -7_200_000..7_200_000_i64];
    let one = (step, prop::bool::weighted(0.7), log_ms, wall_ms);
    let one = one.prop_map(|(step, attended, log_ms, wall_ms)| Move { step, attended, log_ms, wall_ms });
    prop::collection::vec(one, 4..44)
}
