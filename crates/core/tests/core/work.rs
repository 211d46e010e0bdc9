//! The work of each log entry and read, in mixes of requests at the limits.
//!
//! It is counted in the maps, and so does not depend on the budgets that the lessor keeps.
use ringfence_core::{level, map_accesses};
use ringfence_testkit::mixes::{self, Cluster};

/// The benchmark `entries` relates this to time.
const MAX_ACCESSES: u64 = 1_000_000;

/// Returns the entry or read with the most accesses.
fn heaviest(level: u32, mix: impl FnOnce(&mut Cluster<'_>)) -> (u64, &'static str) {
    let mut heaviest = (0, "");
    let mut measure = |what, run: &mut dyn FnMut()| {
        let before = map_accesses();
        run();
        heaviest = heaviest.max((map_accesses() - before, what));
    };
    mix(&mut Cluster::at_level(level, 8, &mut measure));
    heaviest
}

#[test]
fn no_entry_or_read_of_the_worst_mixes_takes_many_steps() {
    for mix in mixes::WORST {
        let (accesses, what) = heaviest(level::supported(), mix.run);
        assert!(accesses < MAX_ACCESSES, "{}: {what} took {accesses} steps", mix.name);
    }
}

#[test]
fn no_entry_of_a_random_mix_takes_many_steps() {
    for seed in 0..3 {
        let (accesses, what) = heaviest(level::supported(), |cluster| mixes::random(cluster, seed, 30));
        assert!(accesses < MAX_ACCESSES, "seed {seed}: {what} took {accesses} steps");
    }
}

#[test]
fn count_finds_the_work_of_a_level_without_budgets() {
    let (accesses, _) = heaviest(level::QUEUE, mixes::WORST[2].run);
    assert!(accesses > MAX_ACCESSES, "{accesses}");
}

/// A log replays in the same way only if each entry stops at the same step. If this fails after a change of the lessor,
/// the change needs a new feature level, unless the newest one is unreleased.
#[test]
fn entries_stop_at_the_steps_of_their_feature_level() {
    let mut entries = 0;
    let mut count = |_, run: &mut dyn FnMut()| {
        run();
        entries += 1;
    };
    let mut cluster = Cluster::at_level(level::HANDOFF, 8, &mut count);
    mixes::WORST[1..3].iter().for_each(|mix| (mix.run)(&mut cluster));
    let last_fence = cluster.world.state.stats().last_fence;
    assert_eq!((entries, last_fence), (2310, 3026));
}
