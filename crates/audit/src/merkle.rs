//! An RFC 6962 §2.1 Merkle tree that stores only its right edge.
use crate::sha256;
use serde::{Deserialize, Serialize};

/// A SHA-256 digest.
pub type Hash = [u8; 32];

/// Reads the first 8 bytes as a little-endian integer. The caller must check the length.
pub(crate) fn read_u64_le(bytes: &[u8]) -> u64 {
    let mut field = [0; 8];
    field.copy_from_slice(&bytes[..8]);
    u64::from_le_bytes(field)
}

/// Hashes a leaf.
#[must_use]
pub fn leaf(data: &[u8]) -> Hash {
    sha256::hash(&[&[0], data])
}

/// Hashes an interior node.
#[must_use]
pub fn node(left: &Hash, right: &Hash) -> Hash {
    sha256::hash(&[&[1], left, right])
}

/// An append-only Merkle tree, stored as the roots of its complete subtrees, largest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tree {
    size: u64,
    peaks: Vec<Hash>,
}

impl Tree {
    /// Returns the number of leaves.
    #[must_use]
    pub const fn size(&self) -> u64 {
        self.size
    }

    /// Adds the hash of a leaf.
    pub fn push(&mut self, leaf: Hash) {
        let mut peak = leaf;
        // Each set bit of the size is a complete subtree. The new leaf merges those of the trailing ones.
        for _ in 0..self.size.trailing_ones() {
            if let Some(left) = self.peaks.pop() {
                peak = node(&left, &peak);
            }
        }
        self.peaks.push(peak);
        self.size += 1;
    }

    /// The Merkle tree hash of all leaves.
    #[must_use]
    pub fn root(&self) -> Hash {
        let mut peaks = self.peaks.iter().rev();
        let Some(last) = peaks.next() else { return sha256::hash(&[]) };
        peaks.fold(*last, |right, left| node(left, &right))
    }

    /// Returns whether the number of subtrees matches the size. Use it to validate untrusted input.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.peaks.len() == self.size.count_ones() as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::{Engine, engine::general_purpose::STANDARD};
    use serde_json::Value;
    use std::{fs, path::Path};

    /// A literal implementation of RFC 6962 §2.1.
    fn by_definition(leaves: &[Hash]) -> Hash {
        match leaves {
            [] => sha256::hash(&[]),
            [leaf] => *leaf,
            _ => {
                let split = leaves.len().next_power_of_two() / 2;
                node(&by_definition(&leaves[..split]), &by_definition(&leaves[split..]))
            }
        }
    }

    #[test]
    fn root_matches_the_rfc_definition_at_every_size() {
        let (mut tree, mut leaves) = (Tree::default(), Vec::new());
        for size in 0..=130_u64 {
            assert_eq!((tree.size(), tree.root()), (size, by_definition(&leaves)), "size {size}");
            assert!(tree.is_sound());
            leaves.push(leaf(&size.to_le_bytes()));
            tree.push(leaves[leaves.len() - 1]);
        }
    }

    /// Verifies an inclusion proof (RFC 9162 §2.1.3.2) with this module's hash functions.
    fn is_included(index: u64, size: u64, leaf: Hash, proof: &[Hash], root: &Hash) -> bool {
        if index >= size {
            return false;
        }
        let (mut at, mut last, mut hash) = (index, size - 1, leaf);
        for sibling in proof {
            if last == 0 {
                return false;
            }
            if at % 2 == 1 || at == last {
                hash = node(sibling, &hash);
                while at.is_multiple_of(2) && at != 0 {
                    (at, last) = (at / 2, last / 2);
                }
            } else {
                hash = node(&hash, sibling);
            }
            (at, last) = (at / 2, last / 2);
        }
        last == 0 && hash == *root
    }

    /// Verifies that the smaller tree is a prefix of the larger one (RFC 9162 §2.1.4.2).
    fn is_consistent(sizes: [u64; 2], proof: &[Hash], roots: [&Hash; 2]) -> bool {
        let [first, second] = sizes;
        if first == 0 || first >= second {
            return false;
        }
        let (mut at, mut last) = (first - 1, second - 1);
        let complete = at.trailing_ones();
        (at, last) = (at >> complete, last >> complete);
        // If the smaller tree is a complete subtree of the larger, the path starts at its root.
        let mut way = first.is_power_of_two().then_some(roots[0]).into_iter().chain(proof);
        let Some(start) = way.next() else { return false };
        let (mut smaller, mut larger) = (*start, *start);
        for sibling in way {
            if last == 0 {
                return false;
            }
            if at % 2 == 1 || at == last {
                (smaller, larger) = (node(sibling, &smaller), node(sibling, &larger));
                while at.is_multiple_of(2) && at != 0 {
                    (at, last) = (at / 2, last / 2);
                }
            } else {
                larger = node(&larger, sibling);
            }
            (at, last) = (at / 2, last / 2);
        }
        last == 0 && smaller == *roots[0] && larger == *roots[1]
    }

    fn hash(value: &Value) -> Option<Hash> {
        STANDARD.decode(value.as_str()?).ok()?.try_into().ok()
    }

    fn proof(case: &Value) -> Option<Vec<Hash>> {
        case["proof"].as_array().map_or(Some(Vec::new()), |proof| proof.iter().map(hash).collect())
    }

    fn is_good_inclusion(case: &Value) -> Option<bool> {
        let (leaf, root, proof) = (hash(&case["leafHash"])?, hash(&case["root"])?, proof(case)?);
        Some(is_included(number_of(case, "leafIdx"), number_of(case, "treeSize"), leaf, &proof, &root))
    }

    fn is_good_consistency(case: &Value) -> Option<bool> {
        let (sizes, proof) = (["size1", "size2"].map(|name| number_of(case, name)), proof(case)?);
        if sizes[0] == sizes[1] {
            // Equal sizes need no proof, and these vectors use arbitrary text as the root.
            return Some(sizes[0] > 0 && proof.is_empty() && case["root1"] == case["root2"]);
        }
        Some(is_consistent(sizes, &proof, [&hash(&case["root1"])?, &hash(&case["root2"])?]))
    }

    fn number_of(case: &Value, name: &str) -> u64 {
        case[name].as_u64().unwrap_or(0)
    }

    /// Checks every test vector in a directory against its expected result.
    fn check_all_cases(directory: &str, is_good: fn(&Value) -> Option<bool>) {
        let vectors = std::env::var_os("RINGFENCE_VECTORS")
            .expect("RINGFENCE_VECTORS names the directory of test vectors");
        let mut seen = [0, 0];
        let mut left = vec![Path::new(&vectors).join("merkle-proofs/testdata").join(directory)];
        while let Some(path) = left.pop() {
            if path.is_dir() {
                left.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
                continue;
            }
            let case: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
            let wanted = case["wantErr"] != true;
            assert_eq!(is_good(&case).unwrap_or(false), wanted, "{}", path.display());
            seen[usize::from(wanted)] += 1;
        }
        assert!(seen.iter().all(|seen| *seen > 2), "{seen:?}");
    }

    #[test]
    #[ignore = "needs RINGFENCE_VECTORS"]
    fn proofs_match_the_vectors() {
        check_all_cases("inclusion", is_good_inclusion);
        check_all_cases("consistency", is_good_consistency);
    }
}
