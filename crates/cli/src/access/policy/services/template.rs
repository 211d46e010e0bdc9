//! Compares the scope of a rule with a template of resources, such as `order/{id}`.
use ringfence_protocol::Scope;

const ANY: &str = "*";
const SUBTREE_SUFFIX: &str = "/**";

#[derive(Debug)]
enum Segment {
    Literal(String),
    /// One segment that has a placeholder between these texts.
    Variable {
        prefix: String,
        suffix: String,
    },
    /// One or more segments.
    Path,
}

#[derive(Debug)]
pub(super) struct Template {
    segments: Vec<Segment>,
    is_subtree: bool,
}

impl Segment {
    fn parse(text: &str, route_path: &str) -> Self {
        let Some((prefix, (name, suffix))) =
            text.split_once('{').and_then(|(prefix, rest)| Some((prefix, rest.rsplit_once('}')?)))
        else {
            return Self::Literal(text.to_owned());
        };

        // A catch-all parameter and a member of the body can contain slashes.
        if route_path.contains(&format!("{{*{name}}}")) || name.starts_with("command") && name.contains('[') {
            return Self::Path;
        }
        Self::Variable { prefix: prefix.to_owned(), suffix: suffix.to_owned() }
    }

    fn fits(&self, name: &str) -> bool {
        match self {
            _ if name == ANY => true,
            Self::Literal(text) => text == name,
            Self::Variable { prefix, suffix } => {
                name.len() > prefix.len() + suffix.len() && name.starts_with(prefix) && name.ends_with(suffix)
            }
            Self::Path => true,
        }
    }
}

impl Template {
    pub(super) fn parse(text: &str, route_path: &str) -> Self {
        let root = text.strip_suffix(SUBTREE_SUFFIX);
        let segments = root.unwrap_or(text).split('/').map(|segment| Segment::parse(segment, route_path));
        Self { segments: segments.collect(), is_subtree: root.is_some() }
    }

    /// Returns whether any of these resources lies in a rule's scope.
    pub(super) fn meets(&self, scope: &Scope) -> bool {
        let names: Vec<_> = scope.resource().split('/').collect();
        self.rest_meets(&self.segments, &names, scope.is_subtree())
    }

    fn rest_meets(&self, segments: &[Segment], names: &[&str], is_subtree: bool) -> bool {
        match (segments, names) {
            ([], []) => true,
            ([], _) => self.is_subtree,
            (_, []) => is_subtree,
            ([segment, later_segments @ ..], [name, later_names @ ..]) => {
                let continues_path =
                    || matches!(segment, Segment::Path) && self.rest_meets(segments, later_names, is_subtree);
                segment.fits(name)
                    && (self.rest_meets(later_segments, later_names, is_subtree) || continues_path())
            }
        }
    }

    /// Returns a scope that meets these resources, and keeps as much of `scope` as it can.
    pub(super) fn scope_like(&self, scope: &Scope) -> String {
        let names: Vec<_> = scope.resource().split('/').collect();
        let length = if scope.is_subtree() { names.len() } else { self.segments.len() };

        let corrected = self.segments.iter().take(length).enumerate().map(|(index, segment)| {
            match (names.get(index).filter(|name| segment.fits(name)), segment) {
                (Some(name), _) => *name,
                (None, Segment::Literal(text)) => text.as_str(),
                (None, Segment::Variable { .. } | Segment::Path) => ANY,
            }
        });
        corrected.collect::<Vec<_>>().join("/") + if scope.is_subtree() { SUBTREE_SUFFIX } else { "" }
    }

    /// Returns the scope of all these resources.
    pub(super) fn scope(&self) -> String {
        let names = self.segments.iter().map(|segment| match segment {
            Segment::Literal(text) => text.as_str(),
            Segment::Variable { .. } | Segment::Path => ANY,
        });
        names.collect::<Vec<_>>().join("/") + if self.is_subtree { SUBTREE_SUFFIX } else { "" }
    }
}
