//! Scopes in which `*` stands for one segment. Only policy rules have them.
use crate::{
    Scope,
    scope::{ResourceError, SUBTREE_SUFFIX},
};
use alloc::{string::String, vec::Vec};
use serde::Deserializer;

const ANY: &str = "*";

fn with_suffix(segments: &[&str], is_subtree: bool) -> Scope {
    Scope((segments.join("/") + if is_subtree { SUBTREE_SUFFIX } else { "" }).into())
}

/// Replaces each `*` with a segment that no name is escaped to.
fn literal(text: &str) -> String {
    text.split('/').map(|segment| if segment == ANY { "~" } else { segment }).collect::<Vec<_>>().join("/")
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Scope, D::Error> {
    crate::text::parsed(deserializer, |text| match Scope::pattern(text) {
        Ok(scope) => Ok(scope),
        Err(error) if literal(text).trim_end_matches(SUBTREE_SUFFIX).contains('*') => {
            Err(alloc::format!("{error}; in a rule, `*` must be a whole segment"))
        }
        Err(_) => {
            const STAND_IN: &str = "-any-";
            let named: Vec<_> =
                text.split('/').map(|segment| if segment == ANY { STAND_IN } else { segment }).collect();
            crate::escape::parse_explained(&named.join("/")).map_err(|error| error.replace(STAND_IN, ANY))
        }
    })
}

pub(crate) fn deserialize_optional<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Scope>, D::Error> {
    deserialize(deserializer).map(Some)
}

impl Scope {
    /// Parses the scope of a policy rule, in which `*` stands for one segment. Compare it with [`Self::includes`] and
    /// [`Self::intersection`], because the other methods take `*` literally.
    ///
    /// # Errors
    /// If the text is not a scope even with a name in place of each `*`.
    pub fn pattern(text: &str) -> Result<Self, ResourceError> {
        literal(text).parse::<Self>().map(|_| Self(text.into()))
    }

    /// Whether a segment is `*`.
    #[must_use]
    pub fn has_wildcard(&self) -> bool {
        self.resource().contains('*')
    }

    /// Like [`Self::contains`], for patterns.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        let mut inner = other.resource().split('/');
        self.resource().split('/').all(|own| inner.next().is_some_and(|theirs| own == ANY || own == theirs))
            && (self.is_subtree() || (inner.next().is_none() && !other.is_subtree()))
    }

    /// Returns the pattern of the resources that both have, if there are any.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Option<Self> {
        if !self.has_wildcard() && !other.has_wildcard() {
            return self
                .contains(other)
                .then_some(other)
                .or_else(|| other.contains(self).then_some(self))
                .cloned();
        }
        let (short, long) = if self.segments() <= other.segments() { (self, other) } else { (other, self) };
        if !short.is_subtree() && short.segments() < long.segments() {
            return None;
        }
        let padded = short.resource().split('/').chain(core::iter::repeat(ANY));
        let common = padded.zip(long.resource().split('/')).map(|pair| match pair {
            (ANY, named) | (named, ANY) => Some(named),
            (one, another) => (one == another).then_some(one),
        });
        Some(with_suffix(&common.collect::<Option<Vec<_>>>()?, short.is_subtree() && long.is_subtree()))
    }

    /// Returns a scope of the same form without `*`, which contains no resource of an ordinary name if this one has any.
    pub(crate) fn without_wildcards(&self) -> Self {
        Self(literal(&self.0).into())
    }

    /// Returns the smallest scope without `*` that includes a pattern whose first segment is a name.
    #[must_use]
    pub fn hull(&self) -> Self {
        let named: Vec<_> = self.resource().split('/').take_while(|segment| *segment != ANY).collect();
        with_suffix(&named, self.is_subtree() || self.has_wildcard())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every sequence of one to `length` segments.
    fn paths(names: &[&str], length: usize) -> Vec<String> {
        let shorter = if length > 1 { paths(names, length - 1) } else { Vec::new() };
        names
            .iter()
            .flat_map(|name| {
                shorter.iter().map(move |rest| alloc::format!("{name}/{rest}")).chain([String::from(*name)])
            })
            .collect()
    }

    #[test]
    fn patterns_compare_as_the_sets_of_their_resources() {
        let resources = paths(&["a", "b", "c"], 4);
        let members = |pattern: &Scope| -> Vec<bool> {
            let own = pattern.resource();
            let has = |it: &String| {
                (it.len() == own.len() || (pattern.is_subtree() && it.len() > own.len()))
                    && own.bytes().zip(it.bytes()).all(|(own, it)| own == b'*' || own == it)
            };
            resources.iter().map(has).collect()
        };
        let texts =
            paths(&["a", "b", "*"], 3).into_iter().flat_map(|path| [alloc::format!("{path}/**"), path]);
        let all: Vec<_> =
            texts.map(|text| Scope::pattern(&text).unwrap()).map(|it| (members(&it), it)).collect();
        for ((left, one), (right, other)) in
            all.iter().flat_map(|one| all.iter().map(move |other| (one, other)))
        {
            let both: Vec<_> = left.iter().zip(right).map(|(left, right)| *left && *right).collect();
            assert_eq!(one.includes(other), both == *right, "{one} {other}");
            assert_eq!(
                one.intersection(other).as_ref().map(members),
                both.contains(&true).then_some(both),
                "{one} {other}"
            );
        }
    }

    #[test]
    fn a_star_is_a_whole_segment_and_only_in_a_pattern() {
        assert!(["a/b*", "a/**/b", "**", "a/*/"].iter().all(|text| Scope::pattern(text).is_err()));
        assert!("a/*".parse::<Scope>().is_err());
    }
}
