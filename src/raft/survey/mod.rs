//! What the members know and have, asked of all of them every second by each.
//!
//! In reading order: this file (what is told and remembered), `judge` (what follows from it: pure), `ask` (the task that
//! asks and acts on it), `lead` (what the leader proposes because of it), `digest` (what this node's own state is).
//!
//! Four things follow. A node whose state differs from a majority's stops itself. A node signs with a key only when all
//! that vote publish it. The feature level rises when every member's build knows the next one. Operations that are over are kept
//! for as long as the member wants that wants it longest.
mod ask;
mod digest;
mod judge;
mod lead;

pub(super) use ask::{founding_level, has_journals, others, run};
pub(super) use digest::follow as follow_digests;
pub(super) use lead::run as lead;

use crate::clock;
use ringfence_core::Retention;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

/// How many digests of its own state a node remembers, for those who are a little behind or ahead.
const DIGESTS: usize = 4;
/// For how long what a member told counts as what it is now.
const FRESH: Duration = Duration::from_secs(5);

/// SHA-256 of a state's bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Digest(pub(super) [u8; 32]);

impl std::fmt::Display for Digest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// What a node tells of itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Description {
    /// The version of its build.
    pub(super) build: String,
    /// The highest feature level that it knows.
    pub(super) level: u32,
    /// The keys that it publishes.
    pub(super) kids: Vec<String>,
    /// How long it wants operations that are over to be kept.
    pub(super) retention: Retention,
    /// Whether its journals are whole, as it says itself.
    pub(in crate::raft) has_journals: bool,
    /// The last digests of its state, and the log indexes that they are of.
    pub(super) digests: Vec<(u64, Digest)>,
}

/// What a member told, and when.
#[derive(Debug, Clone)]
struct Report {
    at: Instant,
    said: Description,
}

/// What this node knows of the others and tells of itself.
#[derive(Debug)]
pub(super) struct Survey {
    /// Its own keys, in the order of its configuration.
    kids: Vec<String>,
    retention: Retention,
    max_level: u32,
    /// The level that all founding members support, if this node bootstrapped the cluster.
    pub(super) founding_level: std::sync::OnceLock<u32>,
    reports: Mutex<BTreeMap<u64, Report>>,
    digests: Mutex<VecDeque<(u64, Digest)>>,
    /// Which of `kids` to sign with.
    signing: AtomicUsize,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Survey {
    pub(super) fn new(kids: Vec<String>, retention: Retention, max_level: u32) -> Self {
        // Until the others have been heard: the key that has been published for longest, as new ones come first.
        let signing = AtomicUsize::new(kids.len().saturating_sub(1));
        Self {
            kids,
            retention,
            max_level,
            founding_level: std::sync::OnceLock::new(),
            reports: Mutex::default(),
            digests: Mutex::default(),
            signing,
        }
    }

    pub(super) fn describe(&self) -> Description {
        Description {
            build: env!("CARGO_PKG_VERSION").to_owned(),
            level: self.max_level,
            kids: self.kids.clone(),
            retention: self.retention,
            has_journals: false,
            digests: lock(&self.digests).iter().copied().collect(),
        }
    }

    /// Which of this node's keys to sign with.
    pub(super) fn signing_key(&self) -> usize {
        self.signing.load(Ordering::Relaxed)
    }

    fn note(&self, node: u64, said: Description) {
        lock(&self.reports).insert(node, Report { at: clock::monotonic(), said });
    }

    fn note_digest(&self, index: u64, digest: Digest) {
        let mut digests = lock(&self.digests);
        digests.push_back((index, digest));
        if digests.len() > DIGESTS {
            digests.pop_front();
        }
    }

    /// Forgets what nodes told that are no members any more.
    fn keep_only(&self, is_member: impl Fn(u64) -> bool) {
        lock(&self.reports).retain(|node, _| is_member(*node));
    }

    /// What the others told last, however long ago.
    fn known(&self) -> BTreeMap<u64, Description> {
        lock(&self.reports).iter().map(|(node, report)| (*node, report.said.clone())).collect()
    }

    /// What the others told a moment ago.
    fn present(&self) -> BTreeMap<u64, Description> {
        let now = clock::monotonic();
        let reports = lock(&self.reports);
        let fresh = reports.iter().filter(|(_, report)| now.saturating_duration_since(report.at) <= FRESH);
        fresh.map(|(node, report)| (*node, report.said.clone())).collect()
    }
}
