//! The most recent leases that ended without their holder's consent.
use ringfence_core::Event;
use ringfence_protocol::{Tenant, api::Revocation, problem::EndReason};
use std::collections::VecDeque;
use tokio::sync::watch;

const CAPACITY: usize = 1000;

#[derive(Debug, Default)]
struct Recent {
    items: VecDeque<(Tenant, Revocation)>,
    total: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Revocations(watch::Sender<Recent>);

impl Revocations {
    pub(crate) fn publish(&self, events: &[Event]) {
        for event in events {
            if let Event::Ended { tenant, lease, reason, .. } = event
                && !matches!(
                    reason,
                    EndReason::Released | EndReason::Expired | EndReason::Stalled | EndReason::MaxHold
                )
            {
                self.0.send_modify(|recent| {
                    if recent.items.len() == CAPACITY {
                        recent.items.pop_front();
                    }
                    recent.items.push_back((tenant.clone(), Revocation::new(*lease, *reason)));
                    recent.total += 1;
                });
            }
        }
    }

    pub(crate) fn subscribe(&self) -> Subscription {
        Subscription { recent: self.0.subscribe(), seen: 0 }
    }
}

pub(crate) struct Subscription {
    recent: watch::Receiver<Recent>,
    seen: usize,
}

impl Subscription {
    /// Waits for the tenant's revocations that were not returned yet. Cancel safe.
    pub(crate) async fn next(&mut self, tenant: &Tenant) -> Vec<Revocation> {
        loop {
            let recent = self
                .recent
                .wait_for(|recent| recent.total > self.seen)
                .await
                .expect("subscribers keep the node alive");
            let unseen = recent.items.iter().rev().take(recent.total - self.seen);
            let own: Vec<_> =
                unseen.filter(|(owner, _)| owner == tenant).map(|(_, item)| item.clone()).collect();
            self.seen = recent.total;
            if !own.is_empty() {
                return own;
            }
        }
    }
}
