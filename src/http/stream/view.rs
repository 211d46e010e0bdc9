//! What a reader may see of what happened, and as what.
use crate::http::{app::App, approvals};
use ringfence_core::{Actor, Event};
use ringfence_protocol::{
    Scope, Timestamp,
    body::{ApprovalState, Happening, MAX_MESSAGE},
};
use serde::Serialize;
use std::mem;

/// A message that has this many bytes takes no further event, however few there are.
const LARGE: usize = 1 << 20;

/// What a stream tells.
#[derive(Debug, Clone)]
pub(super) enum View {
    /// Grants and ends, for targets.
    Fences { withdrawals: bool },
    /// All that happened to what overlaps the scope, or to anything.
    Watch {
        /// The scope.
        scope: Option<Scope>,
    },
}

impl View {
    /// How the reader is told of something that happened, as JSON; nothing: that is not for them.
    pub(super) async fn of(
        &self,
        event: &Event,
        at: Timestamp,
        (app, actor): (&App, &Actor),
    ) -> Option<String> {
        if let Event::Withdrawn { withdrawal, .. } = event {
            return matches!(self, Self::Fences { withdrawals: true }).then(|| json(withdrawal));
        }
        match self {
            Self::Fences { .. } => event.for_targets().map(|told| json(&told)),
            Self::Watch { scope } => {
                scope.as_ref().is_none_or(|scope| event.overlaps(scope)).then_some(())?;
                let mut told = event.for_watchers(at);
                if let Happening::Approval { approval, state: ApprovalState::Pending, to_decide, .. } =
                    &mut told.what
                {
                    *to_decide = approvals::to_decide(app, actor, *approval).await.map(Box::new);
                }
                Some(json(&told))
            }
        }
    }
}

/// JSON lists of bounded size, one after the other.
#[derive(Debug, Default)]
pub(super) struct Lists {
    text: String,
    count: usize,
}

impl Lists {
    /// Adds an item; gives back the list before it where that takes no more.
    pub(super) fn push(&mut self, item: &str) -> Option<String> {
        let is_full = self.count == MAX_MESSAGE || self.text.len() >= LARGE;
        let full = if is_full { mem::take(self).last() } else { None };
        self.text.push(if self.count == 0 { '[' } else { ',' });
        self.text.push_str(item);
        self.count += 1;
        full
    }

    /// The last list; none where there was no item.
    pub(super) fn last(mut self) -> Option<String> {
        self.text.push(']');
        (self.count > 0).then_some(self.text)
    }
}

pub(super) fn json<T: Serialize>(item: &T) -> String {
    serde_json::to_string(item).expect("what is told has no maps, so all of it can be written as JSON")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lists(items: impl IntoIterator<Item = String>) -> Vec<String> {
        let mut lists = Lists::default();
        let mut full: Vec<_> = items.into_iter().filter_map(|item| lists.push(&item)).collect();
        full.extend(lists.last());
        full
    }

    #[test]
    fn lists_hold_all_items_in_order_and_none_is_large() {
        for count in [0, 1, MAX_MESSAGE - 1, MAX_MESSAGE, MAX_MESSAGE + 1, 3 * MAX_MESSAGE] {
            let lists = lists((0..count).map(|number| number.to_string()));
            assert_eq!(lists.len(), count.div_ceil(MAX_MESSAGE));
            let items = lists.iter().flat_map(|list| serde_json::from_str::<Vec<usize>>(list).unwrap());
            assert_eq!(items.collect::<Vec<_>>(), (0..count).collect::<Vec<_>>());
        }
        let large = "x".repeat(LARGE / 2);
        assert_eq!(lists(vec![json(&large); 5]).len(), 3);
    }
}
