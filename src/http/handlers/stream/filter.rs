//! Filtering, serialization and batching of stream events.
use crate::http::{app::App, handlers::approvals};
use ringfence_core::{Actor, Event};
use ringfence_protocol::{
    Scope, Timestamp,
    api::{ApprovalState, Happening, MAX_MESSAGE},
};
use serde::Serialize;
use std::mem;

/// Message size in bytes at which no more events are added.
const MESSAGE_FLUSH_BYTES: usize = 1 << 20;

/// The selection of events that a stream sends.
#[derive(Debug, Clone)]
pub(super) enum EventFilter {
    /// Granted and ended leases, for targets.
    Fences { withdrawals: bool, policy: bool },
    /// All events, optionally filtered by scope.
    Watch {
        /// Scope that events must overlap. `None` matches all events.
        scope: Option<Scope>,
    },
}

impl EventFilter {
    /// Serializes an event as JSON, or returns `None` if this stream excludes it.
    pub(super) async fn render(
        &self,
        event: &Event,
        at: Timestamp,
        (app, actor): (&App, &Actor),
    ) -> Option<String> {
        if let Event::Withdrawn { withdrawal, .. } = event {
            return matches!(self, Self::Fences { withdrawals: true, .. }).then(|| json(withdrawal));
        }
        if let Event::PoliciesChanged { change, .. } = event {
            return matches!(self, Self::Fences { policy: true, .. }).then(|| json(change));
        }
        match self {
            Self::Fences { .. } => event.for_targets().map(|rendered| json(&rendered)),
            Self::Watch { .. } if matches!(event, Event::Job { .. }) => None,
            Self::Watch { scope } => {
                scope.as_ref().is_none_or(|scope| event.overlaps(scope)).then_some(())?;
                let mut rendered = event.for_watchers(at);
                if let Happening::Approval { approval, state: ApprovalState::Pending, to_decide, .. } =
                    &mut rendered.what
                {
                    *to_decide = approvals::pending_details(app, actor, *approval).await.map(Box::new);
                }
                Some(json(&rendered))
            }
        }
    }
}

/// Batches items into JSON arrays of bounded size.
#[derive(Debug, Default)]
pub(super) struct JsonBatcher {
    text: String,
    count: usize,
}

impl JsonBatcher {
    /// Adds an item. If the current array is full, returns it and starts a new one.
    pub(super) fn push(&mut self, item: &str) -> Option<String> {
        let is_full = self.count == MAX_MESSAGE || self.text.len() >= MESSAGE_FLUSH_BYTES;
        let full = if is_full { mem::take(self).finish() } else { None };
        self.text.push(if self.count == 0 { '[' } else { ',' });
        self.text.push_str(item);
        self.count += 1;
        full
    }

    /// Returns the final array, or `None` if it is empty.
    pub(super) fn finish(mut self) -> Option<String> {
        self.text.push(']');
        (self.count > 0).then_some(self.text)
    }
}

pub(super) fn json<T: Serialize>(item: &T) -> String {
    serde_json::to_string(item).expect("events contain no maps, so serialization cannot fail")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lists(items: impl IntoIterator<Item = String>) -> Vec<String> {
        let mut lists = JsonBatcher::default();
        let mut full: Vec<_> = items.into_iter().filter_map(|item| lists.push(&item)).collect();
        full.extend(lists.finish());
        full
    }

    #[test]
    fn batches_preserve_item_order_and_respect_size_limits() {
        for count in [0, 1, MAX_MESSAGE - 1, MAX_MESSAGE, MAX_MESSAGE + 1, 3 * MAX_MESSAGE] {
            let lists = lists((0..count).map(|number| number.to_string()));
            assert_eq!(lists.len(), count.div_ceil(MAX_MESSAGE));
            let items = lists.iter().flat_map(|list| serde_json::from_str::<Vec<usize>>(list).unwrap());
            assert_eq!(items.collect::<Vec<_>>(), (0..count).collect::<Vec<_>>());
        }
        let large = "x".repeat(MESSAGE_FLUSH_BYTES / 2);
        assert_eq!(lists(vec![json(&large); 5]).len(), 3);
    }
}
