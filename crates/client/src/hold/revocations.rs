//! Prompt notice of revoked leases, through one `/v1/revocations` stream per credential.
use super::{renewal::lost_by, view::LeaseView};
use crate::{
    client::{
        Client,
        revocations::{Revocations, Subscription},
    },
    follow::Follow,
    link::Link,
};
use ringfence_protocol::ErrorCode;
use std::{
    future::pending,
    sync::{Arc, PoisonError},
    time::Duration,
};
use tokio::sync::watch;

/// Leases held for less than this do not open a stream. A new stream replays recent revocations.
const CONNECT_AFTER: Duration = Duration::from_millis(250);
/// Revocations retained for leases whose acquire response is still in flight.
const MAX_RECENT: usize = 1024;

impl Revocations {
    /// Ends `view` when its lease is revoked. Runs until dropped.
    pub(super) async fn watch(&self, client: &Client, view: &LeaseView) -> ! {
        if client.link.transport.supports_streams() {
            tokio::time::sleep(CONNECT_AFTER).await;
            let subscription = self.subscribe(client);
            let mut ended = subscription.ended.subscribe();
            let notify = async {
                drop(
                    ended
                        .wait_for(|ended| ended.reason(view.id()).map(|lost| view.end(lost)).is_some())
                        .await,
                );
            };
            tokio::join!(Box::pin(subscription.poll()), notify);
        }
        pending().await
    }

    fn subscribe(&self, client: &Client) -> Arc<Subscription> {
        let mut current = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        current.upgrade().unwrap_or_else(|| {
            let Link { ring, transport, clock } = &*client.link;
            let link =
                Arc::new(Link { ring: ring.detached(), transport: transport.clone(), clock: clock.clone() });
            let stream =
                Some(Follow::new(link, client.credential.clone(), "/v1/revocations".to_owned(), None, false))
                    .into();
            let subscription = Arc::new(Subscription { stream, ended: watch::Sender::default() });
            *current = Arc::downgrade(&subscription);
            subscription
        })
    }
}

impl Subscription {
    async fn poll(&self) {
        let mut stream = self.stream.lock().await;
        while let Some(follow) = &mut *stream {
            match follow.next().await {
                Ok(message) if message.events.is_empty() => {}
                Ok(message) => self.ended.send_modify(|ended| {
                    ended.recent.drain(..ended.recent.len().saturating_sub(MAX_RECENT));
                    ended.recent.extend(message.events);
                }),
                Err(error) => {
                    // Other errors, such as a proxy's 404, say nothing about the leases.
                    let problem = error
                        .problem()
                        .filter(|problem| problem.status == 401 || problem.error == ErrorCode::RunEnded);
                    self.ended.send_modify(|ended| ended.credential = problem.and_then(lost_by));
                    *stream = None;
                }
            }
        }
    }
}
