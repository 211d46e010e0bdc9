//! The host's subscriptions to changes of the tools.
use super::{GATEWAY_WAIT, Relay};
use futures_util::future::join_all;
use ringfence_syntax::mcp::{
    Message,
    body::Messages,
    lifecycle::INITIALIZED,
    notifications::{LISTEN, Subscription},
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

const RECONNECT_PAUSE: Duration = Duration::from_secs(2);
/// The pause grows to this for a gateway that offers no stream.
const MAX_RECONNECT_PAUSE: Duration = Duration::from_secs(600);

/// The tasks of each subscription, by the ID of its request. Dropping them ends it.
#[derive(Default)]
pub(super) struct Subscriptions(BTreeMap<String, JoinSet<()>>);

impl Subscriptions {
    /// Starts or ends a subscription if a message asks for that. Returns whether the message needs nothing else.
    pub(super) async fn handle(&mut self, relay: &Arc<Relay>, message: &Message) -> bool {
        let Subscription { first, change, .. } = match message.canceled_id() {
            Some(id) => return self.0.remove(id).is_some(),
            None if message.is(LISTEN) => Subscription::of(message),
            None if message.is(INITIALIZED) => Subscription::legacy(),
            None => return false,
        };
        // The streams must be open before the host's next call, which may cause a change.
        let upstreams = timeout(GATEWAY_WAIT, relay.upstreams.offered()).await.unwrap_or_default();
        let streams = join_all(
            upstreams.iter().map(|upstream| timeout(GATEWAY_WAIT, relay.upstreams.changes(upstream))),
        )
        .await;
        if let Some(line) = first {
            relay.to_host.send(line).await.ok();
        }
        let tasks = upstreams.into_iter().zip(streams).filter_map(|(upstream, stream)| {
            Some(Arc::clone(relay).follow(upstream, stream.ok().flatten(), change.clone()?))
        });
        self.0.insert(message.id().unwrap_or_default().to_owned(), tasks.collect());
        message.is(LISTEN)
    }
}

impl Relay {
    async fn follow(self: Arc<Self>, upstream: String, mut stream: Option<Messages>, line: String) {
        let mut pause = RECONNECT_PAUSE;
        loop {
            pause = if stream.is_some() { RECONNECT_PAUSE } else { (pause * 2).min(MAX_RECONNECT_PAUSE) };
            while let Some(messages) = &mut stream
                && let Ok(Some(_)) = messages.next().await
            {
                self.to_host.send(line.clone()).await.ok();
            }
            sleep(pause).await;
            stream = self.upstreams.changes(&upstream).await;
            // The gateway may have restarted with another configuration.
            if stream.is_some() {
                self.to_host.send(line.clone()).await.ok();
            }
        }
    }
}
