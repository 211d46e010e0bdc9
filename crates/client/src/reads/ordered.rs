//! A small map that keeps its order of insertion.

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Ordered<T>(Vec<(String, T)>);

impl<T> Default for Ordered<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> Ordered<T> {
    pub(super) fn entries(&self) -> &[(String, T)] {
        &self.0
    }

    pub(super) fn get(&self, name: &str) -> Option<&T> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| value)
    }

    /// Sets a value. A name that exists keeps its rank.
    pub(super) fn set(&mut self, name: &str, value: T) {
        match self.0.iter_mut().find(|(key, _)| key == name) {
            Some((_, old)) => *old = value,
            None => self.0.push((name.to_owned(), value)),
        }
    }

    /// Makes a value the latest, and evicts the oldest beyond `limit`.
    pub(super) fn push(&mut self, name: &str, value: T, limit: usize) {
        self.remove(name);
        self.0.push((name.to_owned(), value));
        if self.0.len() > limit {
            self.0.remove(0);
        }
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.0.iter_mut().map(|(_, value)| value)
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.0.retain(|(key, _)| key != name);
    }

    pub(super) fn retain(&mut self, mut keep: impl FnMut(&T) -> bool) {
        self.0.retain(|(_, value)| keep(value));
    }
}
