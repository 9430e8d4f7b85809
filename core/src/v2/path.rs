//! The paths of keys and directories.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use bincode::{Decode, Encode};

/// The maximum length of a path in bytes.
pub const PATH_BYTES_MAX: usize = 4096;

/// The maximum number of names in a path. A recursive listing nests two JSON values per name, and common JSON parsers
/// stop at 128 levels.
pub const DEPTH_MAX: usize = 60;

/// A normalized path, such as `/service/leader`. The root's text is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Path(Arc<str>);

/// The reason why a path is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum PathError {
    #[error("the path is longer than {PATH_BYTES_MAX} bytes")]
    TooLong,
    #[error("the path is deeper than {DEPTH_MAX} levels")]
    TooDeep,
}

impl Path {
    /// Normalizes `text`: removes empty names and `.`, and resolves `..`.
    ///
    /// # Errors
    /// The result exceeds a limit.
    pub fn parse(text: &str) -> Result<Self, PathError> {
        let mut names = Vec::new();
        for name in text.split('/') {
            match name {
                "" | "." => {}
                ".." => drop(names.pop()),
                name => names.push(name),
            }
        }
        Self(names.iter().flat_map(|name| ["/", name]).collect::<String>().into()).checked()
    }

    /// Returns the path of the in-order key that the write with `index` creates in this directory.
    ///
    /// # Errors
    /// The result exceeds a limit.
    pub fn in_order(&self, index: u64) -> Result<Self, PathError> {
        Self(format!("{self}/{index:020}").into()).checked()
    }

    pub(super) fn checked(self) -> Result<Self, PathError> {
        match (self.0.len(), self.depth()) {
            (bytes, _) if bytes > PATH_BYTES_MAX => Err(PathError::TooLong),
            (_, depth) if depth > DEPTH_MAX => Err(PathError::TooDeep),
            _ => Ok(self),
        }
    }

    /// Returns the text, which is empty for the root.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether this is the root.
    #[must_use]
    pub fn is_root(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the rest of the path after `directory`, if the path is below it. The rest begins with a slash.
    #[must_use]
    pub fn below(&self, directory: &Self) -> Option<&str> {
        self.0.strip_prefix(directory.as_str()).filter(|rest| rest.starts_with('/'))
    }

    /// Returns the directories above this path, from the top. The root is not included.
    pub(super) fn parents(&self) -> impl Iterator<Item = Self> {
        self.0.match_indices('/').skip(1).map(|(end, _)| Self(self.0[..end].into()))
    }

    pub(super) fn depth(&self) -> usize {
        self.0.matches('/').count()
    }

    /// Returns the key by which nodes are ordered: first by depth, and then by path. The children of a directory are
    /// therefore adjacent.
    pub(super) fn sort_key(&self) -> Vec<u8> {
        sort_key(self.depth(), &self.0, "")
    }

    /// Returns the sort key that a child with this name would have.
    pub(super) fn child_key(&self, name: &str) -> Vec<u8> {
        [sort_key(self.depth() + 1, &self.0, "/"), name.into()].concat()
    }

    /// Returns the first sort key after those of all children. `0` is the character after the slash.
    pub(super) fn children_end(&self) -> Vec<u8> {
        sort_key(self.depth() + 1, &self.0, "0")
    }

    /// Returns whether the last name begins with an underscore.
    pub(super) fn is_hidden(&self) -> bool {
        self.0.rsplit('/').next().is_some_and(|name| name.starts_with('_'))
    }
}

fn sort_key(depth: usize, path: &str, suffix: &str) -> Vec<u8> {
    [&[u8::try_from(depth).unwrap_or(u8::MAX)], path.as_bytes(), suffix.as_bytes()].concat()
}

impl fmt::Display for Path {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl crate::tree::Item for Path {}
