//! The stream of revocations that a credential's leases share.
use crate::{follow::Follow, lost::Lost};
use ringfence_protocol::{LeaseId, api::Revocation};
use std::{
    collections::VecDeque,
    sync::{Mutex, Weak},
};
use tokio::sync::watch;

/// The subscription of a client. It exists only while a lease is held.
#[derive(Debug, Default)]
pub(crate) struct Revocations(pub(crate) Mutex<Weak<Subscription>>);

#[derive(Debug)]
pub(crate) struct Subscription {
    /// Polled by whichever holder has the lock. `None` once the cluster has rejected the stream.
    pub(crate) stream: tokio::sync::Mutex<Option<Follow<Revocation>>>,
    pub(crate) ended: watch::Sender<Ended>,
}

#[derive(Debug, Default)]
pub(crate) struct Ended {
    pub(crate) recent: VecDeque<Revocation>,
    pub(crate) credential: Option<Lost>,
}

impl Ended {
    pub(crate) fn reason(&self, lease: LeaseId) -> Option<Lost> {
        let revocation = self.recent.iter().find(|revocation| revocation.lease == lease);
        revocation.map(|revocation| Lost::Ended(Some(revocation.reason))).or_else(|| self.credential.clone())
    }
}
