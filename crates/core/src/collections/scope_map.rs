//! An ordered map keyed by scope, with overlap queries.
//!
//! A query looks up the exact resource, the `/**` entries of its ancestors and, for a `/**` scope, the range
//! below it. The number of entries visited depends on depth and matches, not on the size of the map.
use super::OrdMap;
use alloc::{format, vec::Vec};
use core::ops::Bound;
use ringfence_protocol::Scope;
use serde::{Deserialize, Serialize};

/// A sparse map from a tenant's scopes to values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ScopeMap<T: Clone> {
    nodes: OrdMap<Scope, T>,
}

impl<T: Clone> Default for ScopeMap<T> {
    fn default() -> Self {
        Self { nodes: OrdMap::default() }
    }
}

impl<T: Clone> ScopeMap<T> {
    /// Modifies a scope's value, starting from the default if absent.
    pub(crate) fn update(&mut self, scope: &Scope, change: impl FnOnce(&mut T))
    where
        T: Default,
    {
        self.nodes.update(scope, change);
    }

    /// Modifies a scope's value, and removes it if `change` returns `true`.
    pub(crate) fn change(&mut self, scope: &Scope, change: impl FnOnce(&mut T) -> bool) {
        self.nodes.remove_if(scope, change);
    }

    pub(crate) fn get(&self, scope: &Scope) -> Option<&T> {
        self.nodes.get(scope)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Returns the entries that overlap `scope`.
    pub(crate) fn overlapping<'a>(
        &'a self,
        scope: &'a Scope,
    ) -> impl Iterator<Item = (&'a Scope, &'a T)> + 'a {
        let resource = scope.resource();
        // `a` and `a/**` overlap each other both ways: the exact resource first, then the subtrees that cover it.
        let exact = self.nodes.get_key_value(resource);
        let mut above = Vec::new();
        if !self.is_empty() {
            scope.each_covering_subtree(|text| {
                if !scope.is_subtree() || text != scope.as_str() {
                    above.extend(self.nodes.get_key_value(text));
                }
            });
        }
        let below = scope.is_subtree().then(|| self.below(resource));
        exact.into_iter().chain(above).chain(below.into_iter().flatten())
    }

    /// Returns the contiguous range of entries below a resource, including its own `/**`.
    pub(crate) fn below<'a>(
        &'a self,
        resource: &str,
    ) -> impl Iterator<Item = (&'a Scope, &'a T)> + use<'a, T> {
        let prefix = format!("{resource}/");
        let from: (Bound<&str>, Bound<&str>) = (Bound::Included(&prefix), Bound::Unbounded);
        self.nodes.range::<str, _>(from).take_while(move |(scope, _)| scope.as_str().starts_with(&prefix))
    }

    pub(crate) const fn nodes(&self) -> &OrdMap<Scope, T> {
        &self.nodes
    }
}
