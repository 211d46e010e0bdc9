use super::{
    OrdMap, OrdSet,
    leaf::Leaf,
    node::{MAX_CHILDREN, Node},
};
use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::ops::Bound;
use proptest::prelude::*;

/// A value so large that a leaf holds eight, so a few thousand entries produce three levels.
type Wide = [[u64; 32]; 2];

const KEYS: u16 = 3000;

fn wide(value: u16) -> Wide {
    [[value.into(); 32]; 2]
}

/// An action applied to every `stride`-th key, ascending or descending from `from`.
#[derive(Debug, Clone, Copy)]
enum Step {
    Insert(Keys, u16),
    Update(Keys),
    Remove(Keys),
    PopFirst(u16),
    Clone,
}

#[derive(Debug, Clone, Copy)]
struct Keys {
    from: u16,
    stride: u16,
    count: u16,
    down: bool,
}

impl Keys {
    fn iter(self) -> impl Iterator<Item = u16> {
        (0..self.count).map(move |at| {
            let key = (u32::from(self.from) + u32::from(at) * u32::from(self.stride)) % u32::from(KEYS);
            let key = u16::try_from(key).unwrap();
            if self.down { KEYS - 1 - key } else { key }
        })
    }
}

fn keys() -> impl Strategy<Value = Keys> {
    (0..KEYS, prop_oneof![Just(1), Just(2), 3..KEYS], 1..600_u16, any::<bool>())
        .prop_map(|(from, stride, count, down)| Keys { from, stride, count, down })
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        4 => (keys(), any::<u16>()).prop_map(|(keys, value)| Step::Insert(keys, value)),
        1 => keys().prop_map(Step::Update),
        3 => keys().prop_map(Step::Remove),
        1 => (1..600_u16).prop_map(Step::PopFirst),
        1 => Just(Step::Clone),
    ];
    prop::collection::vec(step, 1..25)
}

fn take(map: &mut OrdMap<u16, Wide>, model: &mut BTreeMap<u16, Wide>, step: Step) {
    match step {
        Step::Insert(keys, value) => {
            for key in keys.iter() {
                assert_eq!(map.insert(key, wide(value)), model.insert(key, wide(value)));
            }
        }
        Step::Update(keys) => {
            for key in keys.iter() {
                if key % 3 == 0 {
                    map.update(&key, |value| value[0][0] += 1);
                    model.entry(key).or_default()[0][0] += 1;
                } else {
                    assert_eq!(map.get_mut(&key), model.get_mut(&key));
                }
            }
        }
        Step::Remove(keys) => {
            for key in keys.iter() {
                if key % 5 == 0 {
                    assert_eq!(
                        map.remove_if(&key, |value| core::mem::replace(&mut value[1][0], 7) == u64::MAX),
                        None
                    );
                    model.entry(key).and_modify(|value| value[1][0] = 7);
                } else {
                    assert_eq!(map.remove(&key), model.remove(&key));
                }
            }
        }
        Step::PopFirst(count) => {
            for _ in 0..count {
                assert_eq!(map.first_key_value(), model.first_key_value());
                assert_eq!(map.pop_first(), model.pop_first());
            }
        }
        Step::Clone => {}
    }
}

/// Asserts the tree's structural invariants. Returns its entry capacity and node count.
fn check_shape<K: Ord, V>(map: &OrdMap<K, V>) -> (usize, usize) {
    let mut depths = BTreeSet::new();
    let (mut room, mut count) = (0, 0);
    let mut nodes: Vec<(&Node<K, V>, usize)> = map.root.iter().map(|root| (&**root, 0)).collect();
    while let Some((node, depth)) = nodes.pop() {
        assert!(!node.is_empty());
        count += 1;
        match node {
            Node::Leaf(leaf) => {
                assert!(leaf.len() <= Leaf::<K, V>::LIMIT);
                assert!(leaf.capacity() <= leaf.len() + Leaf::<K, V>::LIMIT / 4 + 1);
                depths.insert(depth);
                room += leaf.capacity();
            }
            Node::Branch(branch) => {
                assert!(branch.children.len() <= MAX_CHILDREN);
                assert_eq!(branch.keys.len() + 1, branch.children.len());
                assert!(depth > 0 || branch.children.len() > 1, "a root with one child tells nothing apart");
                nodes.extend(branch.children.iter().map(|child| (&**child, depth + 1)));
            }
        }
    }
    assert!(depths.len() <= 1, "all leaves have the same depth");
    (room, count)
}

fn same(map: &OrdMap<u16, Wide>, model: &BTreeMap<u16, Wide>) {
    assert_eq!(map.len(), model.len());
    assert!(map.iter().eq(model));
    assert!(map.iter_backwards().eq(model.iter().rev()));
    check_shape(map);
}

proptest! {
    #[test]
    fn map_matches_btreemap_and_clones_are_unaffected(steps in steps()) {
        let (mut map, mut model) = (OrdMap::default(), BTreeMap::new());
        let mut clones = Vec::new();
        for step in steps {
            if matches!(step, Step::Clone) {
                clones.push((map.clone(), model.clone()));
            }
            take(&mut map, &mut model, step);
            same(&map, &model);
        }
        for (mut clone, mut then) in clones {
            same(&clone, &then);
            take(&mut clone, &mut then, Step::PopFirst(10));
            same(&clone, &then);
            same(&map, &model);
        }
    }

    #[test]
    fn range_matches_the_standard_collection(
        filled in prop::collection::btree_set(0..KEYS, 0..800),
        bounds in prop::collection::vec((0..KEYS, 0..KEYS, 0..3_u8, 0..3_u8), 20),
    ) {
        let map: OrdMap<u16, Wide> = filled.iter().map(|key| (*key, wide(*key))).collect();
        for (a, b, first, last) in bounds {
            let bound = |kind, key| match kind {
                0 => Bound::Included(key),
                1 => Bound::Excluded(key),
                _ => Bound::Unbounded,
            };
            let range = (bound(first, a.min(b)), bound(last, a.max(b)));
            if matches!(range, (Bound::Excluded(from), Bound::Excluded(to)) if from == to) {
                continue;
            }
            let found = map.range(range).map(|(key, _)| *key);
            prop_assert!(found.eq(filled.range(range).copied()), "{range:?}");
            prop_assert_eq!(map.get(&a).is_some(), filled.contains(&a));
        }
    }

    #[test]
    fn encoding_matches_the_standard_collections(entries in prop::collection::btree_map(any::<u32>(), any::<u64>(), 0..500)) {
        let map: OrdMap<u32, u64> = entries.iter().map(|(key, value)| (*key, *value)).collect();
        let bytes = postcard::to_vec(&entries).unwrap();
        prop_assert_eq!(&postcard::to_vec(&map).unwrap(), &bytes);
        prop_assert_eq!(postcard::from_bytes::<OrdMap<u32, u64>>(&bytes).unwrap(), map);

        let members: BTreeSet<u32> = entries.into_keys().collect();
        let set: OrdSet<u32> = members.iter().rev().copied().collect();
        let bytes = postcard::to_vec(&members).unwrap();
        prop_assert_eq!(&postcard::to_vec(&set).unwrap(), &bytes);
        prop_assert_eq!(postcard::from_bytes::<OrdSet<u32>>(&bytes).unwrap(), set);
    }
}

proptest! {
    #[test]
    fn deserialized_map_supports_further_changes(
        filled in prop::collection::btree_map(0..40_000_u32, any::<u64>(), 0..9000),
        changes in prop::collection::vec((0..40_000_u32, any::<bool>()), 0..300),
    ) {
        let mut map: OrdMap<u32, u64> = postcard::from_bytes(&postcard::to_vec(&filled).unwrap()).unwrap();
        let mut model = filled;
        check_shape(&map);
        for (key, comes) in changes {
            if comes {
                prop_assert_eq!(map.insert(key, 1), model.insert(key, 1));
            } else {
                prop_assert_eq!(map.remove(&key), model.remove(&key));
            }
        }
        check_shape(&map);
        prop_assert_eq!(map.len(), model.len());
        prop_assert!(map.iter().eq(&model));
        prop_assert!(model.keys().all(|key| map.contains_key(key)));
    }
}

#[test]
fn an_inverted_range_is_empty() {
    let set: OrdSet<u16> = (0..KEYS).collect();
    assert_eq!(set.range((Bound::Included(2000), Bound::Excluded(1000))).count(), 0);
    assert_eq!(set.range((Bound::Excluded(7), Bound::Excluded(7))).count(), 0);
    assert_eq!(set.range(7..=7).count(), 1);
}

#[test]
fn unsorted_or_duplicate_keys_are_rejected() {
    for keys in [[1_u32, 1], [2, 1]] {
        let entries: Vec<(u32, u32)> = keys.iter().map(|key| (*key, 0)).collect();
        assert!(postcard::from_bytes::<OrdMap<u32, u32>>(&postcard::to_vec(&entries).unwrap()).is_err());
        assert!(postcard::from_bytes::<OrdSet<u32>>(&postcard::to_vec(&keys.to_vec()).unwrap()).is_err());
    }
}

#[test]
fn equality_is_independent_of_insertion_order() {
    let up: OrdSet<u16> = (0..KEYS).collect();
    let mut down: OrdSet<u16> = (0..2 * KEYS).rev().collect();
    assert_ne!(up, down);
    for member in KEYS..2 * KEYS {
        assert!(down.remove(&member));
    }
    assert_eq!(up, down);
    assert!(!down.insert(0));
    assert!(!down.remove(&KEYS));
    assert!(down.remove(&0) && down.insert(KEYS));
    assert_ne!(up, down, "as many, but not the same");
}

/// Returns a linear congruential permutation of the numbers below `count`, a power of two.
fn scattered(count: u32) -> impl Iterator<Item = u32> {
    (0..count).map(move |at| at.wrapping_mul(0x9E37_79B1) % count)
}

/// Returns the capacity and the node count, each as a percentage of the minimum.
fn shape_of(keys: impl Iterator<Item = u32>) -> (usize, usize) {
    let map: OrdMap<u32, [u64; 15]> = keys.map(|key| (key, [0; 15])).collect();
    let (room, nodes) = check_shape(&map);
    let full = map.len().div_ceil(Leaf::<u32, [u64; 15]>::LIMIT);
    (room * 100 / map.len(), nodes * 100 / full)
}

#[test]
fn tree_is_compact_for_any_insertion_order() {
    let count = 1 << 15;
    let (room, nodes) = shape_of(0..count);
    assert!(room < 102 && nodes < 118, "what ascends nearly fills leaves: {room}, {nodes}");
    // Reversed in groups of four, like IDs generated at the same instant.
    let (room, nodes) = shape_of((0..count).map(|at| at ^ 3));
    assert!(room < 105 && nodes < 118, "what nearly ascends: {room}, {nodes}");
    let (room, nodes) = shape_of(scattered(count));
    assert!(room < 125 && nodes < 170, "scattered: {room}, {nodes}");
    let (room, nodes) = shape_of((0..count).rev());
    assert!(room < 120 && nodes < 215, "what descends: {room}, {nodes}");
    let limit = u32::try_from(Leaf::<u32, [u64; 15]>::LIMIT).unwrap();
    let (room, nodes) = shape_of((0..limit).chain((limit..count).rev()));
    assert!(room < 120 && nodes < 215, "what descends towards a full leaf: {room}, {nodes}");
    // Interleaved ascending and descending sequences that converge.
    let (room, nodes) = shape_of((0..count / 2).flat_map(|at| [at, count - at]));
    assert!(room < 120 && nodes < 215, "both ways: {room}, {nodes}");
}

#[test]
fn large_map_shrinks_after_removals() {
    let mut map: OrdMap<u32, u32> = (0..1 << 15).map(|key| (key, key)).collect();
    for key in scattered(1 << 15).filter(|key| key % 64 != 0) {
        map.remove(&key);
    }
    assert_eq!(map.len(), 512);
    let (room, nodes) = check_shape(&map);
    assert!(room < 1024 && nodes < 50, "{nodes} nodes with room for {room}");
}

#[test]
fn a_set_is_read_backwards_from_any_bound() {
    let set: OrdSet<u32> = (0..10_000).step_by(2).collect();
    for end in (0..300).chain((300..10_100).step_by(97)) {
        let expected = (0..end.min(10_000)).rev().filter(|member| member % 2 == 0);
        assert!(set.iter_below(&end).copied().eq(expected), "{end}");
    }
}
