//! Planner tests against a brute-force pairwise comparison that uses the model's overlap rule.
use crate::{
    model::{self, common, inside, together},
    world::{World, entry},
};
use proptest::prelude::*;
use ringfence_core::{Actor, Draft, LiveBlockers, Now, Refusal};
use ringfence_protocol::{
    Mode, Timestamp,
    api::{Actions, ConflictKind, DefaultsRead, Job, JobEntry, Planned, WriteSetEntry},
};
use std::collections::BTreeSet;

const SCOPES: [&str; 10] =
    ["a/b", "a/b/c", "a/b/c/d", "a/b/**", "a/b/c/**", "a/x", "a/x/**", "a/bc", "a/b-c/**", "z/z"];

/// A way to use a scope.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    Exclusive,
    Shared,
    Optimistic,
    DeleteOptimistic,
    ReadDefaults,
}

impl Way {
    fn mode(self) -> model::Mode {
        match self {
            Self::Exclusive | Self::DeleteOptimistic => model::Mode::Exclusive,
            Self::Shared | Self::ReadDefaults => model::Mode::Shared,
            Self::Optimistic => model::Mode::Optimistic,
        }
    }

    fn entry(self, scope: &str) -> JobEntry {
        let uses = |mode, actions: &[&str]| {
            let actions = actions.iter().map(|action| action.parse().unwrap()).collect();
            let actions = Actions::new(actions).unwrap_or_default();
            JobEntry::Uses(WriteSetEntry { scope: scope.parse().unwrap(), mode, actions })
        };
        match self {
            Self::Exclusive => uses(Mode::Exclusive, &[]),
            Self::Shared => uses(Mode::Shared, &["read"]),
            Self::Optimistic => uses(Mode::Optimistic, &["update"]),
            Self::DeleteOptimistic => uses(Mode::Optimistic, &["delete", "update"]),
            Self::ReadDefaults => JobEntry::Reads(DefaultsRead { reads_default_of: scope.parse().unwrap() }),
        }
    }
}

type Entries = Vec<(&'static str, Way)>;

fn way() -> impl Strategy<Value = Way> {
    prop_oneof![
        3 => Just(Way::Exclusive),
        3 => Just(Way::Shared),
        3 => Just(Way::Optimistic),
        1 => Just(Way::DeleteOptimistic),
        1 => Just(Way::ReadDefaults),
    ]
}

/// Generates a write set, omitting entries that overlap an earlier one.
fn write_set() -> impl Strategy<Value = Entries> {
    prop::collection::vec((prop::sample::select(&SCOPES[..]), way()), 0..5).prop_map(|requested| {
        let mut kept: Entries = Vec::new();
        for (scope, way) in requested {
            if !kept.iter().any(|(other, _)| common(scope, other)) {
                kept.push((scope, way));
            }
        }
        kept
    })
}

fn name(at: usize) -> String {
    format!("job {at}")
}

fn job(at: usize, entries: &[(&str, Way)]) -> Job {
    let write_set = entries.iter().map(|(scope, way)| way.entry(scope)).collect();
    Job { name: name(at).parse().unwrap(), write_set }
}

fn jobs(sets: &[Entries]) -> Vec<Job> {
    sets.iter().enumerate().map(|(at, entries)| job(at, entries)).collect()
}

fn kind(a: model::Mode, b: model::Mode) -> Option<ConflictKind> {
    use model::Mode::{Optimistic, Shared};
    match (a == Shared, b == Shared) {
        (true, true) => None,
        (true, false) | (false, true) => Some(ConflictKind::WriteRead),
        (false, false) if a == Optimistic && b == Optimistic => Some(ConflictKind::Optimistic),
        (false, false) => Some(ConflictKind::WriteWrite),
    }
}

type Conflict = ([String; 2], String, ConflictKind, bool);

/// Returns all conflicts in the planner's output form.
fn conflicts_of(sets: &[Entries]) -> Vec<Conflict> {
    let mut all = Vec::new();
    for a in 0..sets.len() {
        for b in a + 1..sets.len() {
            let mut met = Vec::new();
            for (x, x_way) in &sets[a] {
                for (y, y_way) in &sets[b] {
                    let (x_mode, y_mode) = (x_way.mode(), y_way.mode());
                    if !common(x, y) {
                        continue;
                    }
                    if let Some(kind) = kind(x_mode, y_mode) {
                        let narrower = if inside(x, y) { *y } else { *x };
                        let between = [a, b].map(|at| format!("job:{}", name(at)));
                        met.push((between, narrower.to_owned(), kind, !together(x_mode, y_mode)));
                    }
                }
            }
            met.sort();
            all.extend(met);
        }
    }
    all
}

fn listed(planned: &Planned) -> Vec<Conflict> {
    let conflicts = planned.conflicts.iter();
    let plain = conflicts.map(|conflict| {
        let between = conflict.between.each_ref().map(ToString::to_string);
        (between, conflict.scope.to_string(), conflict.kind, conflict.blocking)
    });
    plain.collect()
}

/// Normalizes conflicts so that the order of their jobs is irrelevant.
fn without_order(conflicts: Vec<Conflict>) -> BTreeSet<Conflict> {
    let sorted = conflicts.into_iter().map(|(mut between, scope, kind, blocking)| {
        between.sort();
        (between, scope, kind, blocking)
    });
    sorted.collect()
}

fn plan(jobs: &[Job]) -> Planned {
    Draft::new(jobs).unwrap().finish(&LiveBlockers::default())
}

fn plan_against(world: &World, actor: Actor, jobs: &[Job]) -> Result<Planned, Refusal> {
    let draft = Draft::new(jobs)?;
    let subject = world.state.subject(&actor)?;
    let now = Now { log_ms: world.log_ms, wall: Timestamp::from_unix_ms(world.wall_ms) };
    let mut live = LiveBlockers::default();
    // Evaluate in two batches, as a node does when it yields to other work.
    let (first, rest) = draft.queries().split_at(draft.queries().len() / 2);
    for questions in [first, rest] {
        world.state.blockers(&subject, questions, now, &mut live)?;
    }
    Ok(draft.finish(&live))
}

/// Returns the wave of each job and asserts that there is exactly one.
fn wave_of(planned: &Planned, jobs: usize) -> Vec<usize> {
    let mut waves = vec![None; jobs];
    for (wave, names) in planned.waves.iter().enumerate() {
        for found in names {
            let at: usize = found.as_str().strip_prefix("job ").unwrap().parse().unwrap();
            assert_eq!(waves[at].replace(wave), None, "{found} is there twice");
        }
    }
    waves.into_iter().map(|wave| wave.expect("every job is in a wave")).collect()
}

fn part(sets: &[Entries], a: usize, b: usize) -> bool {
    sets[a].iter().any(|(x, x_way)| {
        sets[b].iter().any(|(y, y_way)| common(x, y) && !together(x_way.mode(), y_way.mode()))
    })
}

/// Checks that each job is in the earliest possible wave, given the jobs before it.
fn check_waves(planned: &Planned, sets: &[Entries], blocked: &[bool]) {
    let waves = wave_of(planned, sets.len());
    for (at, wave) in waves.iter().enumerate() {
        let free = |wave: &usize| (0..at).all(|other| waves[other] != *wave || !part(sets, at, other));
        let from = usize::from(blocked[at]);
        assert_eq!((from..).find(free), Some(*wave), "{} in {:?}", name(at), planned.waves);
    }
    assert_eq!(planned.waves.len(), waves.iter().max().map_or(0, |last| last + 1));
}

/// Acquires leases in a tenant, skipping those that conflict. Returns the held leases as the planner lists
/// them.
fn hold(world: &mut World, tenant: &str, sets: &[Entries]) -> Vec<(String, &'static str, model::Mode)> {
    let by = world.token(tenant, "orchestrator", "planner");
    let mut held = Vec::new();
    for set in sets.iter().filter(|set| !set.is_empty()) {
        let run = world.create_run(by, 3_600_000);
        let mode = |way: Way| match way.mode() {
            model::Mode::Exclusive => Mode::Exclusive,
            model::Mode::Shared => Mode::Shared,
            model::Mode::Optimistic => Mode::Optimistic,
        };
        let entries: Vec<_> = set.iter().map(|(scope, way)| entry(scope, mode(*way))).collect();
        if let Ok(lease) = world.acquire(run, &entries, 10_000) {
            held.extend(set.iter().map(|(scope, way)| (lease.id.to_string(), *scope, way.mode())));
        }
    }
    held
}

proptest! {
    #[test]
    fn conflicts_match_brute_force_and_waves_separate_conflicting_jobs(
        sets in prop::collection::vec(write_set(), 0..9)
    ) {
        let planned = plan(&jobs(&sets));
        prop_assert_eq!(listed(&planned), conflicts_of(&sets));
        prop_assert!(!planned.conflicts_truncated && planned.blocked.is_empty());
        check_waves(&planned, &sets, &vec![false; sets.len()]);
    }

    #[test]
    fn conflicts_do_not_depend_on_job_order(
        sets in prop::collection::vec(write_set(), 0..7)
    ) {
        let (forth, mut back) = (jobs(&sets), jobs(&sets));
        back.reverse();
        prop_assert_eq!(without_order(listed(&plan(&forth))), without_order(listed(&plan(&back))));
    }

    #[test]
    fn blocked_jobs_match_brute_force_and_are_never_in_the_first_wave(
        ours in prop::collection::vec(write_set(), 0..6),
        theirs in prop::collection::vec(write_set(), 0..4),
        sets in prop::collection::vec(write_set(), 0..7),
    ) {
        let mut world = World::new();
        let held = hold(&mut world, "ours", &ours);
        hold(&mut world, "theirs", &theirs);
        let planner = world.token("ours", "orchestrator", "asks");
        let planned = plan_against(&world, planner, &jobs(&sets)).unwrap();
        let in_the_way = |set: &Entries| -> BTreeSet<(String, String)> {
            let meets = |held: &&(String, &str, model::Mode)| {
                set.iter().any(|(scope, way)| common(scope, held.1) && !together(way.mode(), held.2))
            };
            held.iter().filter(meets).map(|(lease, scope, _)| (lease.clone(), (*scope).to_owned())).collect()
        };
        let expected: Vec<_> = sets.iter().map(in_the_way).collect();
        let mut found = vec![BTreeSet::new(); sets.len()];
        for blocked in &planned.blocked {
            let at: usize = blocked.job.as_str().strip_prefix("job ").unwrap().parse().unwrap();
            let by = blocked.by.iter().map(|by| (by.lease.to_string(), by.scope.to_string()));
            found[at] = by.collect();
            prop_assert_eq!(found[at].len(), blocked.by.len(), "nothing is listed twice");
            prop_assert!(!blocked.by_truncated);
        }
        prop_assert_eq!(&found, &expected);
        prop_assert_eq!(listed(&planned), conflicts_of(&sets));
        let blocked: Vec<bool> = expected.iter().map(|by| !by.is_empty()).collect();
        check_waves(&planned, &sets, &blocked);
    }
}

fn sets(texts: &[&[(&'static str, Way)]]) -> Vec<Job> {
    jobs(&texts.iter().map(|set| set.to_vec()).collect::<Vec<_>>())
}

#[test]
fn token_rotation_and_config_publication_have_a_write_read_conflict() {
    let planned = plan(&sets(&[
        &[("secret/payments-token", Way::Exclusive)],
        &[("config/payments", Way::Exclusive), ("secret/payments-token", Way::Shared)],
        &[("docs/runbook", Way::Exclusive)],
    ]));
    let between = ["job:job 0", "job:job 1"].map(str::to_owned);
    let scope = "secret/payments-token".to_owned();
    assert_eq!(listed(&planned), [(between, scope, ConflictKind::WriteRead, true)]);
    assert_eq!(wave_of(&planned, 3), [0, 1, 0]);
}

#[test]
fn subtree_delete_and_defaults_write_conflict_with_dependent_jobs() {
    let planned = plan(&sets(&[
        &[("a/b/**", Way::DeleteOptimistic)],
        &[("a/b/c", Way::Shared)],
        &[("a/b/c/d", Way::Optimistic)],
        &[("a/x/**", Way::ReadDefaults)],
        &[("a/x/defaults", Way::Optimistic)],
    ]));
    let found: Vec<_> = planned.conflicts.iter().map(|met| (met.scope.as_str(), met.kind)).collect();
    let (reads, writes) = (ConflictKind::WriteRead, ConflictKind::WriteWrite);
    assert_eq!(found, [("a/b/c", reads), ("a/b/c/d", writes), ("a/x/defaults", reads)]);
    assert_eq!(wave_of(&planned, 5), [0, 1, 1, 0, 1]);
}

#[test]
fn overdue_lease_blocks_until_a_log_entry_expires_it() {
    let mut world = World::new();
    let planner = world.token("default", "orchestrator", "planner");
    let run = world.create_run(planner, 3_600_000);
    let lease = world.exclusive(run, "a/b", 10_000).unwrap();
    let jobs = sets(&[&[("a/b/**", Way::Shared)], &[("z/z", Way::Exclusive)]]);
    world.log_ms += 9_999;
    let planned = plan_against(&world, planner, &jobs).unwrap();
    let [blocked] = planned.blocked.as_slice() else { panic!("{planned:?}") };
    let [by] = blocked.by.as_slice() else { panic!("{planned:?}") };
    assert_eq!((by.lease, by.run, by.mode, by.expires_in_ms), (lease.id, run, Mode::Exclusive, 1));
    assert_eq!(wave_of(&planned, 2), [1, 0]);
    world.log_ms += 1;
    let planned = plan_against(&world, planner, &jobs).unwrap();
    assert_eq!(planned.blocked[0].by[0].expires_in_ms, 0);
    world.tick(0);
    let planned = plan_against(&world, planner, &jobs).unwrap();
    assert_eq!((planned.blocked, planned.waves.len()), (Vec::new(), 1));
}

#[test]
fn first_wave_is_empty_if_all_jobs_are_blocked() {
    let mut world = World::new();
    let planner = world.token("default", "orchestrator", "planner");
    let run = world.create_run(planner, 3_600_000);
    world.exclusive(run, "a/b", 10_000).unwrap();
    let planned = plan_against(&world, planner, &sets(&[&[("a/b", Way::Optimistic)]])).unwrap();
    assert_eq!(planned.waves.iter().map(Vec::len).collect::<Vec<_>>(), [0, 1]);
    assert!(plan(&[]).waves.is_empty(), "no jobs, no waves");
}

#[test]
fn long_lists_are_flagged_truncated_but_waves_are_complete() {
    let planned = plan(&jobs(&vec![vec![("a/b", Way::Exclusive)]; 200]));
    assert_eq!((planned.conflicts.len(), planned.conflicts_truncated), (10_000, true));
    let last = planned.conflicts.last().unwrap();
    assert_eq!(last.between[0].to_string(), "job:job 58", "the first of all 19,900 are listed");
    assert_eq!(wave_of(&planned, 200), (0..200).collect::<Vec<_>>());
    let exact = plan(&jobs(&vec![vec![("a/b", Way::Optimistic)]; 141]));
    assert_eq!((exact.conflicts.len(), exact.conflicts_truncated), (9870, false));
    assert_eq!(exact.waves.len(), 1);

    let mut world = World::new();
    let planner = world.token("default", "orchestrator", "planner");
    for _ in 0..101 {
        let run = world.create_run(planner, 3_600_000);
        world.acquire(run, &[entry("a/b", Mode::Shared)], 10_000).unwrap();
    }
    let blocked_by = |jobs: usize| {
        let jobs = jobs_all_on(jobs, "a/b");
        plan_against(&world, planner, &jobs).unwrap().blocked
    };
    let one = blocked_by(1);
    assert_eq!((one[0].by.len(), one[0].by_truncated), (100, true));
    let many = blocked_by(102);
    assert_eq!((many.len(), many[99].by.len(), many[100].by.len()), (102, 100, 1));
    assert!(many.iter().all(|blocked| blocked.by_truncated));
}

fn jobs_all_on(number: usize, scope: &'static str) -> Vec<Job> {
    jobs(&vec![vec![(scope, Way::Exclusive)]; number])
}

#[test]
fn only_orchestrators_and_runs_plan() {
    let mut world = World::new();
    let orchestrator = world.token("default", "orchestrator", "planner");
    let run = world.create_run(orchestrator, 3_600_000);
    let others = ["admin", "target", "approver", "auditor"].map(|role| world.token("default", role, "other"));
    plan_against(&world, Actor::Run(run), &jobs_all_on(1, "a/b")).unwrap();
    for actor in others.into_iter().chain([Actor::Operator]) {
        let refused = plan_against(&world, actor, &jobs_all_on(1, "a/b")).unwrap_err();
        assert!(matches!(refused, Refusal::Forbidden(_)), "{actor:?}: {refused:?}");
    }
}

fn refused(jobs: &[Job]) -> String {
    let refusal = Draft::new(jobs).unwrap_err();
    if let Refusal::InvalidField { field, .. } = refusal {
        return field;
    }
    let Refusal::ScopeTooBroad(scope) = refusal else { panic!("{refusal:?}") };
    format!("too broad: {scope}")
}

#[test]
fn invalid_plan_error_names_the_field() {
    let one = job(0, &[("a/b", Way::Exclusive)]);
    assert_eq!(refused(&[one.clone(), one.clone()]), "jobs[1].name");
    let within = job(1, &[("z/z", Way::Shared), ("a/b/c", Way::ReadDefaults), ("a/b/**", Way::Exclusive)]);
    assert_eq!(refused(&[one.clone(), within]), "jobs[1].write_set[2].scope");
    let twice = job(1, &[("a/b", Way::Exclusive), ("a/b", Way::ReadDefaults)]);
    assert_eq!(refused(&[one, twice]), "jobs[1].write_set[1].reads_default_of");
    assert_eq!(refused(&[job(0, &[("a/**", Way::Shared)])]), "too broad: a/**");
    assert_eq!(refused(&jobs_all_on(1001, "a/b")), "jobs");
    let entries = |number: usize| -> Vec<JobEntry> {
        (0..number).map(|at| Way::Shared.entry(&format!("a/{at}"))).collect()
    };
    let with = |at: usize, number| Job { name: name(at).parse().unwrap(), write_set: entries(number) };
    assert_eq!(refused(&[with(0, 257)]), "jobs[0].write_set");
    let full: Vec<_> = (0..79).map(|at| with(at, 256)).collect();
    assert_eq!(refused(&full), "jobs");
    assert!(Draft::new(&full[..78]).is_ok());
}
