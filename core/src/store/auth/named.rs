//! A map of users or roles by name.

use alloc::string::String;
use alloc::sync::Arc;

use crate::tree::{Item, Tree};

/// An ordered map from names to values. Cloning is O(1), so a change to one user does not copy all the others.
#[derive(Clone, Debug)]
pub(super) struct Named<T>(Tree<Arc<(String, T)>>);

impl<T> Item for Arc<(String, T)> {}

impl<T> Default for Named<T> {
    fn default() -> Self {
        Self(Tree::default())
    }
}

impl<T> Named<T> {
    pub(super) fn get(&self, name: &str) -> Option<&T> {
        self.0.get(name.as_bytes()).map(|entry| &entry.1)
    }

    pub(super) fn contains_key(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    pub(super) fn insert(&mut self, name: String, value: T) {
        let entry = Arc::new((name, value));
        self.0.insert(entry.0.as_bytes(), Arc::clone(&entry));
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.0.remove(name.as_bytes());
    }

    /// Returns the names and values in byte order of the names.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&String, &T)> {
        self.0.range(&[], None).map(|(_, entry)| (&entry.0, &entry.1))
    }
}
