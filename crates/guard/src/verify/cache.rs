//! A cache of verified grants.
//!
//! A holder sends the same grant until it renews, and verifying a signature costs about 50 times as much as a
//! lookup.
use super::verified::VerifiedGrant;
use ringfence_protocol::jws::KeySet;
use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
};

/// Maximum number of cached grants. Forged tokens are never cached, so they cannot fill it.
const MAX_CACHED_GRANTS: usize = 1024;
/// Maximum length of a cached token, in bytes. Longer tokens are verified every time.
const MAX_TOKEN_BYTES: usize = 8 * 1024;

/// Grants verified with one key set. Changing the key set clears the cache.
#[derive(Debug, Default)]
pub(crate) struct GrantCache(Mutex<CacheState>);

#[derive(Debug, Default)]
struct CacheState {
    keys: Arc<KeySet>,
    grants: HashMap<Box<str>, VerifiedGrant>,
}

impl GrantCache {
    /// Returns the cached grant if it was verified with `keys`.
    pub(crate) fn find(&self, keys: &Arc<KeySet>, token: &str) -> Option<VerifiedGrant> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if Arc::ptr_eq(&known.keys, keys) { known.grants.get(token).cloned() } else { None }
    }

    /// Caches a grant that was verified with `keys`.
    pub(crate) fn cache_grant(&self, keys: &Arc<KeySet>, token: &str, grant: &VerifiedGrant) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !Arc::ptr_eq(&known.keys, keys) || known.grants.len() >= MAX_CACHED_GRANTS {
            *known = CacheState { keys: keys.clone(), grants: HashMap::new() };
        }
        if token.len() <= MAX_TOKEN_BYTES {
            known.grants.insert(token.into(), grant.clone());
        }
    }
}
