//! The place of each node among a parser's events.
use serde_saphyr::granit_parser::Event;

/// The place of a node in its parent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    Key,
    Value,
    /// In a sequence, or the whole document.
    Item,
}

/// For each open collection, the place of its next node.
#[derive(Default)]
pub(super) struct Nesting(Vec<Place>);

impl Nesting {
    /// Returns the place of the node that the event starts, if it starts one.
    pub(super) fn advance(&mut self, event: &Event<'_>) -> Option<Place> {
        #[expect(clippy::wildcard_enum_match_arm, reason = "the other events are not nodes")]
        let first_child = match event {
            Event::MappingStart { .. } => Some(Place::Key),
            Event::SequenceStart { .. } => Some(Place::Item),
            Event::Scalar { .. } | Event::Alias { .. } => None,
            Event::MappingEnd { .. } | Event::SequenceEnd { .. } => {
                self.0.pop();
                return None;
            }
            _ => return None,
        };

        let place = self.0.last().copied().unwrap_or(Place::Item);
        if let Some(next) = self.0.last_mut() {
            *next = match place {
                Place::Key => Place::Value,
                Place::Value => Place::Key,
                Place::Item => Place::Item,
            };
        }
        self.0.extend(first_child);
        Some(place)
    }
}
