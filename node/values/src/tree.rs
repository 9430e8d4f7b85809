//! The tree that all formats are decoded into, and the limits on decoding.

use base64::prelude::{BASE64_STANDARD, Engine as _};

/// Larger values are not decoded. Kubernetes accepts objects of up to 3 MiB.
pub const VALUE_BYTES_MAX: usize = 4 << 20;
/// The size limit of a decoded text, including its escapes.
pub(crate) const TEXT_BYTES_MAX: usize = 8 << 20;
/// The most levels of nesting.
pub(crate) const DEPTH_MAX: usize = 100;
/// The most fields and list items in one value.
pub const ITEMS_MAX: usize = 200_000;

/// Why a value cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    #[error("it is damaged or incomplete")]
    Malformed,
    #[error("it is nested more than {DEPTH_MAX} levels deep")]
    TooDeep,
    #[error("it has more than {0} fields")]
    TooManyItems(usize),
    #[error("its text would exceed {} MiB", TEXT_BYTES_MAX >> 20)]
    TooLong,
}

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// Counts the items of one value.
pub(crate) struct Budget {
    items: usize,
    items_max: usize,
}

impl Budget {
    pub(crate) fn new(items_max: usize) -> Self {
        Self { items: 0, items_max }
    }

    /// Counts an item that is `depth` levels below the root.
    pub(crate) fn spend(&mut self, depth: usize) -> Result<()> {
        self.items += 1;
        if depth > DEPTH_MAX {
            Err(Error::TooDeep)
        } else if self.items > self.items_max {
            Err(Error::TooManyItems(self.items_max))
        } else {
            Ok(())
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Node {
    Null,
    Bool(bool),
    Integer(i128),
    Float(f64),
    Text(String),
    List(Vec<Node>),
    Map(Vec<(String, Node)>),
}

impl Node {
    /// Returns binary data in base64, as Kubernetes shows it.
    pub(crate) fn binary(bytes: &[u8]) -> Self {
        Self::Text(BASE64_STANDARD.encode(bytes))
    }

    /// Returns a string. If it is not UTF-8, it is shown in base64 below the name `base64`.
    pub(crate) fn string(bytes: &[u8]) -> Self {
        let binary = |_| Self::Map(vec![("base64".to_owned(), Self::binary(bytes))]);
        str::from_utf8(bytes).map_or_else(binary, |text| Self::Text(text.to_owned()))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Self> {
        let Self::Map(entries) = self else { return None };
        entries.iter().find(|(key, _)| key == name).map(|(_, node)| node)
    }

    /// Returns the string in the field `name`.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        if let Self::Text(text) = self.get(name)? { Some(text) } else { None }
    }

    /// Whether this is the zero value of its type in Go.
    pub(crate) fn is_zero(&self) -> bool {
        match self {
            Self::Null | Self::Bool(false) | Self::Integer(0) => true,
            Self::Text(text) => text.is_empty(),
            Self::Map(entries) => entries.iter().all(|(_, node)| node.is_zero()),
            _ => false,
        }
    }
}
