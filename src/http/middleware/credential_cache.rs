//! A cache of verified run credentials or grants, which saves a 40 µs signature check per request.
//!
//! Only the validity of the signature is cached, since it never changes. Every request still checks that the
//! run or lease is active.
use crate::http::app::ClusterIncarnation;
use ringfence_protocol::RunId;
use std::{
    collections::HashMap,
    mem,
    sync::{Mutex, PoisonError},
};

/// The claims of a verified run credential.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct VerifiedCredential {
    /// Run that the credential identifies.
    pub(crate) run: RunId,
    /// Cluster ID and incarnation of the issuer.
    pub(crate) cluster: ClusterIncarnation,
    /// Hash of the ID of the command with which the credential ends.
    pub(crate) command: Option<[u8; 32]>,
}

/// Verified credentials, keyed by SHA-256 hash. Holds at most `capacity` entries and evicts the least
/// recently used half when full.
#[derive(Debug)]
pub(crate) struct CredentialCache<T> {
    generations: Mutex<Generations<T>>,
    generation_capacity: usize,
}

#[derive(Debug)]
struct Generations<T> {
    young: HashMap<[u8; 32], T>,
    old: HashMap<[u8; 32], T>,
}

impl<T: Clone> CredentialCache<T> {
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            generations: Mutex::new(Generations { young: HashMap::new(), old: HashMap::new() }),
            generation_capacity: (capacity / 2).max(1),
        }
    }

    /// Looks up a verified credential by its hash.
    pub(crate) fn get(&self, hash: &[u8; 32]) -> Option<T> {
        let mut generations = self.generations.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(checked) = generations.young.get(hash) {
            return Some(checked.clone());
        }
        let checked = generations.old.remove(hash)?;
        generations.insert(*hash, checked.clone(), self.generation_capacity);
        Some(checked)
    }

    /// Caches a credential whose signature is valid.
    pub(crate) fn insert(&self, hash: [u8; 32], checked: T) {
        let mut generations = self.generations.lock().unwrap_or_else(PoisonError::into_inner);
        generations.insert(hash, checked, self.generation_capacity);
    }
}

impl<T> Generations<T> {
    fn insert(&mut self, hash: [u8; 32], checked: T, capacity: usize) {
        if self.young.len() >= capacity {
            self.old = mem::take(&mut self.young);
        }
        self.young.insert(hash, checked);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfence_protocol::id::{ClusterId, Incarnation};

    fn checked(run: u128) -> VerifiedCredential {
        let cluster =
            ClusterIncarnation { cluster: ClusterId::from_bits(1), incarnation: Incarnation::from_bits(2) };
        VerifiedCredential { run: RunId::from_bits(run), cluster, command: None }
    }

    fn key(number: u8) -> [u8; 32] {
        [number; 32]
    }

    #[test]
    fn cache_keeps_used_entries_and_evicts_the_rest_at_capacity() {
        let credentials = CredentialCache::new(4);
        credentials.insert(key(0), checked(0));
        for number in 1..=100 {
            credentials.insert(key(number), checked(u128::from(number)));
            assert_eq!(credentials.get(&key(0)), Some(checked(0)), "after {number}");
        }
        assert_eq!(credentials.get(&key(1)), None);
        let generations = credentials.generations.lock().unwrap();
        assert!(generations.young.len() + generations.old.len() <= 4);
    }
}
