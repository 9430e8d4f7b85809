//! The keys that a command selects. The server knows only ranges, so the client filters the keys of a common prefix.

use std::fmt;

use bytes::Bytes;

use crate::escape;
use crate::failure::{Failure, Result};
use crate::key_range::prefix_range;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Keys {
    /// Every selected key starts with these bytes.
    pub(crate) prefix: Bytes,
    pub(crate) filter: Filter,
}

/// Which of the keys with a prefix are selected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Filter {
    All,
    /// The key that equals the prefix.
    Exact,
    /// The keys that match any of these patterns, which are sorted.
    Patterns(Vec<Bytes>),
    /// The Kubernetes namespace with this name, and the objects in it.
    Namespace(String),
}

impl Keys {
    pub(crate) fn new(prefix: &[u8], filter: Filter) -> Self {
        Self { prefix: Bytes::copy_from_slice(prefix), filter }
    }

    pub(crate) fn patterns(words: &[Vec<u8>]) -> Result<Self> {
        if words.is_empty() || words.iter().any(Vec::is_empty) {
            return Err(Failure::bad_args("--pattern needs one or more patterns, such as 'tenants/*/orders/'"));
        }
        if words.iter().any(|word| word.windows(2).any(|pair| pair == b"**")) {
            return Err(Failure::bad_args(
                "a pattern cannot contain **. End it with / to match all keys below it, or give one pattern per depth",
            ));
        }
        let is_shared = |(at, byte): &(usize, &u8)| **byte != b'*' && words.iter().all(|it| it.get(*at) == Some(*byte));
        let shared = words[0].iter().enumerate().take_while(is_shared).count();
        let mut patterns = Vec::from_iter(words.iter().cloned().map(Bytes::from));
        patterns.sort();
        Ok(Self::new(&words[0][..shared], Filter::Patterns(patterns)))
    }

    /// `root` is the API server's `--etcd-prefix`.
    pub(crate) fn namespace(root: &[u8], name: &str) -> Result<Self> {
        let is_label = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        if !is_label || name.is_empty() || name.starts_with('-') {
            return Err(Failure::bad_args(format!("{name:?} is not the name of a Kubernetes namespace")));
        }
        let prefix = [root.strip_suffix(b"/").unwrap_or(root), b"/"].concat();
        Ok(Self::new(&prefix, Filter::Namespace(name.to_owned())))
    }

    /// Returns the `key` and the `range_end` of a request that covers the selected keys.
    pub(crate) fn range(&self) -> (Bytes, Bytes) {
        match self.filter {
            Filter::Exact => (self.prefix.clone(), Bytes::new()),
            _ => prefix_range(&self.prefix),
        }
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        key.strip_prefix(&self.prefix[..]).is_some_and(|rest| match &self.filter {
            Filter::All => true,
            Filter::Exact => rest.is_empty(),
            Filter::Patterns(patterns) => patterns.iter().any(|pattern| matches(pattern, key)),
            Filter::Namespace(name) => namespace_of(rest) == Some(name.as_bytes()),
        })
    }

    /// Returns advice for a command that has found nothing, if the user may have meant other keys.
    pub(crate) fn hint(&self) -> Option<&'static str> {
        match &self.filter {
            Filter::All | Filter::Exact if self.prefix.contains(&b'*') => Some("If * is a wildcard, add --pattern."),
            Filter::Exact => Some("If the key is a prefix, add --prefix."),
            Filter::Patterns(_) => {
                Some("A pattern must match the whole key unless it ends with /, and * matches no /.")
            }
            Filter::Namespace(_) if self.prefix != "/registry/" => {
                Some("The prefix must be the API server's --etcd-prefix, which is /registry by default.")
            }
            Filter::All | Filter::Namespace(_) => None,
        }
    }
}

impl fmt::Display for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quote = |bytes: &Bytes| format!("\"{}\"", escape::name(bytes));
        match &self.filter {
            Filter::All => write!(f, "the prefix {}", quote(&self.prefix)),
            Filter::Exact => write!(f, "the key {}", quote(&self.prefix)),
            Filter::Patterns(all) => write!(f, "--pattern {}", Vec::from_iter(all.iter().map(quote)).join(" ")),
            Filter::Namespace(name) => write!(f, "the Kubernetes namespace {name:?} in {}", quote(&self.prefix)),
        }
    }
}

fn segments(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/')
}

/// Whether `pattern` matches the whole key. A pattern that ends with a slash only has to match the start of the key.
fn matches(pattern: &[u8], key: &[u8]) -> bool {
    let (parent, mut found) = (pattern.strip_suffix(b"/"), segments(key));
    segments(parent.unwrap_or(pattern)).all(|wanted| found.next().is_some_and(|it| matches_segment(wanted, it)))
        && found.next().is_some() == parent.is_some()
}

fn matches_segment(pattern: &[u8], segment: &[u8]) -> bool {
    let mut literals = pattern.split(|byte| *byte == b'*');
    let (Some(first), Some(last)) = (literals.next(), literals.next_back()) else { return pattern == segment };
    let Some(mut rest) = segment.strip_prefix(first).and_then(|rest| rest.strip_suffix(last)) else { return false };
    for literal in literals {
        let Some(at) = (0..=rest.len()).find(|at| rest[*at..].starts_with(literal)) else { return false };
        rest = &rest[at + literal.len()..];
    }
    true
}

/// Returns the namespace of the Kubernetes object at `path`. No pattern can do this, because `GROUP/PLURAL/NAME` has as
/// many segments as `RESOURCE/NAMESPACE/NAME`. They differ in that the name of an API group has a dot.
fn namespace_of(path: &[u8]) -> Option<&[u8]> {
    match Vec::from_iter(segments(path))[..] {
        [b"namespaces", namespace] | [_, _, namespace, _] => Some(namespace),
        [resource, namespace, [_, ..]] if !resource.contains(&b'.') => Some(namespace),
        _ => None,
    }
}
