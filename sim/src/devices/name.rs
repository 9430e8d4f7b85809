//! The names of the members in everything that people read.

use std::fmt;

/// Displays the member on the machine with this index by its name. Index 0 is `m1`, as in `quorate dev`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name(pub(crate) usize);

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("m{}", self.0 + 1))
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Returns the names of the members on these machines, such as `m1, m3`.
pub(crate) fn names(indexes: impl IntoIterator<Item = usize>) -> String {
    indexes.into_iter().map(|index| Name(index).to_string()).collect::<Vec<_>>().join(", ")
}
