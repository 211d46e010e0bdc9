//! Times each log entry and read of the worst mixes of requests: `scripts/bench entries`.
#![expect(clippy::print_stdout, reason = "a benchmark reports its results")]
use ringfence_testkit::mixes::{self, Cluster};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

const RANDOM_SEEDS: u64 = 8;
const ROUNDS: usize = 3;

/// Returns the longest time of each kind of entry or read in a mix.
///
/// A mix is deterministic, so each entry counts with its best of several rounds. That removes the scheduler's pauses.
fn longest(mix: impl Fn(&mut Cluster<'_>)) -> BTreeMap<&'static str, Duration> {
    let mut best: Vec<(&'static str, Duration)> = Vec::new();
    for _ in 0..ROUNDS {
        let mut at = 0;
        mix(&mut Cluster::new(1, &mut |what, run| {
            let start = Instant::now();
            run();
            let time = start.elapsed();
            match best.get_mut(at) {
                Some((_, best)) => *best = time.min(*best),
                None => best.push((what, time)),
            }
            at += 1;
        }));
    }

    let mut longest = BTreeMap::new();
    for (what, time) in best {
        longest.entry(what).and_modify(|longest| *longest = time.max(*longest)).or_insert(time);
    }
    longest
}

fn report(name: &str, longest: &BTreeMap<&'static str, Duration>) {
    println!("{name}");
    for (what, time) in longest {
        println!("  {:8.3} ms  {what}", time.as_secs_f64() * 1000.0);
    }
}

fn main() {
    for mix in mixes::WORST {
        report(mix.name, &longest(mix.run));
    }

    let mut random = BTreeMap::new();
    for seed in 0..RANDOM_SEEDS {
        for (what, time) in longest(|cluster| mixes::random(cluster, 1000 + seed, 100)) {
            random.entry(what).and_modify(|longest| *longest = time.max(*longest)).or_insert(time);
        }
    }
    report("random mixes", &random);
}
