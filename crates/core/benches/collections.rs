//! Compares the state's B-tree with `rpds`: `cargo bench -p ringfence-core --bench collections`.
#![expect(clippy::print_stdout, reason = "the output is the result")]
use std::{hint::black_box, time::Instant};

const ENTRIES: u128 = 200_000;
const ROUNDS: usize = 5;

/// Returns bytes per entry, and nanoseconds per insert, lookup and removal. Keys ascend, as IDs do.
fn measure<M: Default + Clone>(
    insert: impl Fn(&mut M, u128),
    get: impl Fn(&M, u128) -> bool,
    remove: impl Fn(&mut M, u128),
) -> [f64; 4] {
    let time = |step: &mut dyn FnMut(u128)| {
        let started = Instant::now();
        (0..ENTRIES).for_each(step);
        started.elapsed().as_nanos() as f64
    };
    let (mut map, mut inserts) = (M::default(), 0.0);
    let bytes =
        allocation_counter::measure(|| inserts = time(&mut |key| insert(&mut map, key))).bytes_current;
    let lookups = time(&mut |key| assert!(get(&map, key * 7919 % ENTRIES)));
    let _snapshot = black_box(map.clone());
    let removals = time(&mut |key| remove(&mut map, key));
    [bytes as f64, inserts, lookups, removals].map(|total| total / ENTRIES as f64)
}

fn main() {
    let rounds = [(); ROUNDS].map(|()| {
        [
            measure::<ringfence_core::OrdMap<u128, u64>>(
                |map, key| _ = map.insert(key, 0),
                |map, key| map.get(&key).is_some(),
                |map, key| _ = map.remove(&key),
            ),
            measure::<rpds::RedBlackTreeMapSync<u128, u64>>(
                |map, key| map.insert_mut(key, 0),
                |map, key| map.get(&key).is_some(),
                |map, key| _ = map.remove_mut(&key),
            ),
        ]
    });
    for (index, name) in
        ["bytes per entry", "insert, ns", "lookup, ns", "removal after a clone, ns"].iter().enumerate()
    {
        let [ours, rpds] =
            [0, 1].map(|map| rounds.iter().map(|round| round[map][index]).fold(f64::INFINITY, f64::min));
        println!("{name:<26} ours {ours:>6.0}  rpds {rpds:>6.0}  ratio {:.1}", rpds / ours);
    }
}
