//! Write sets whose scopes are given as text.
use crate::error::Error;
use ringfence_protocol::{
    Mode, Scope,
    api::{Actions, WriteSetEntry},
};
use std::{fmt::Display, str::FromStr};

/// The scopes of a lease or a job, which are granted together.
///
/// A string or an array of strings converts to exclusive scopes. An invalid scope fails the request that uses it.
///
/// ```
/// use ringfence_client::{Mode, WriteSet};
///
/// let migration = WriteSet::from("database/orders").shared("config/eu/**");
/// let training = WriteSet::new().one_of(Mode::Exclusive, ["gpu/0", "gpu/1"]);
/// ```
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct WriteSet {
    scopes: Vec<(String, Mode)>,
    /// Each with the number of members to grant.
    pools: Vec<(u32, Vec<(String, Mode)>)>,
}

impl WriteSet {
    /// Returns an empty write set.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a scope that the holder writes, and that no other lease can overlap.
    pub fn exclusive(self, scope: impl Into<String>) -> Self {
        self.with(scope.into(), Mode::Exclusive)
    }

    /// Adds a scope that the holder only reads, and that must not change meanwhile.
    pub fn shared(self, scope: impl Into<String>) -> Self {
        self.with(scope.into(), Mode::Shared)
    }

    /// Adds a scope that many holders can write at once, because each write is checked against its reads.
    pub fn optimistic(self, scope: impl Into<String>) -> Self {
        self.with(scope.into(), Mode::Optimistic)
    }

    /// Adds a pool, of which the first free member is granted. [`LeaseView::chosen`](crate::LeaseView::chosen) returns
    /// that member. A write set can have one pool.
    pub fn one_of<S: Into<String>>(self, mode: Mode, members: impl IntoIterator<Item = S>) -> Self {
        self.some_of(1, mode, members)
    }

    /// Adds a pool, of which `count` members are granted together. [`LeaseView::members`](crate::LeaseView::members)
    /// returns them.
    pub fn some_of<S: Into<String>>(
        mut self,
        count: u32,
        mode: Mode,
        members: impl IntoIterator<Item = S>,
    ) -> Self {
        self.pools.push((count, members.into_iter().map(|member| (member.into(), mode)).collect()));
        self
    }

    fn with(mut self, scope: String, mode: Mode) -> Self {
        self.scopes.push((scope, mode));
        self
    }

    /// Returns the number of members to grant, unless it is the default, which a node of an earlier release also takes.
    pub(crate) fn pool_count(&self) -> Option<u32> {
        self.pools.first().map(|(count, _)| *count).filter(|count| *count != 1)
    }

    /// Returns the entries of the write set and of the pool.
    pub(crate) fn entries(&self) -> Result<(Vec<WriteSetEntry>, Vec<WriteSetEntry>), Error> {
        let pool = match self.pools.as_slice() {
            [] => Vec::new(),
            // The cluster would take an empty pool for none, and grant the rest.
            [(_, members)] if !members.is_empty() => entries_of(members)?,
            _ => {
                return Err(Error::Invalid(
                    "call `one_of` or `some_of` only once, and with at least one scope".to_owned(),
                ));
            }
        };
        Ok((entries_of(&self.scopes)?, pool))
    }
}

fn entries_of(scopes: &[(String, Mode)]) -> Result<Vec<WriteSetEntry>, Error> {
    let mut entries = Vec::new();
    for (scope, mode) in scopes {
        entries.push(WriteSetEntry { scope: parse_scope(scope)?, mode: *mode, actions: Actions::ANY });
    }
    Ok(entries)
}

/// Parses text that was given to a builder.
pub(crate) fn parse<T: FromStr<Err: Display>>(what: &str, text: &str) -> Result<T, Error> {
    text.parse().map_err(|error| Error::Invalid(format!("the {what} {text:?} is invalid: {error}")))
}

/// Parses a scope that was given to a builder. The error has the advice that a node would give.
pub(crate) fn parse_scope(text: &str) -> Result<Scope, Error> {
    let scope = text.parse::<Scope>();
    scope.map_err(|error| Error::Invalid(format!("the scope {text:?} is invalid: {}", error.explain(text))))
}

impl From<&str> for WriteSet {
    fn from(scope: &str) -> Self {
        Self::new().exclusive(scope)
    }
}

impl From<String> for WriteSet {
    fn from(scope: String) -> Self {
        Self::new().exclusive(scope)
    }
}

impl From<&String> for WriteSet {
    fn from(scope: &String) -> Self {
        Self::new().exclusive(scope)
    }
}

impl<S: Into<String>, const N: usize> From<[S; N]> for WriteSet {
    fn from(scopes: [S; N]) -> Self {
        scopes.into_iter().collect()
    }
}

impl<S: Into<String>> FromIterator<S> for WriteSet {
    fn from_iter<I: IntoIterator<Item = S>>(scopes: I) -> Self {
        scopes.into_iter().fold(Self::new(), |set, scope| set.exclusive(scope))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_scope_comes_with_the_one_to_use() {
        let error = WriteSet::from("repo/./src/").entries().unwrap_err().to_string();
        assert!(error.contains("`repo/src/**`"), "{error}");
    }
}
