//! A key-value store whose strings can be read, written and appended to, and a parser for its logs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Call, Effect, Failure, Spec, search};

/// The specification of independent keys whose values are initially empty strings.
#[derive(Clone, Copy, Debug, Default)]
pub struct Strings;

/// A call on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Op {
    /// The key.
    pub key: String,
    /// The action on the key.
    pub action: Action,
}

/// An action on a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Read this value, or `None` if the result is unknown.
    Get(Option<String>),
    /// Replaced the string.
    Put(String),
    /// Appended to the string.
    Append(String),
}

impl Spec for Strings {
    type Op = Op;
    type State = Arc<str>;
    type Partition = String;

    fn initial(&self) -> Arc<str> {
        Arc::from("")
    }

    fn partition(&self, op: &Op) -> String {
        op.key.clone()
    }

    fn step(&self, state: &Arc<str>, op: &Op) -> Effect<Arc<str>> {
        match &op.action {
            Action::Get(Some(found)) if found[..] != state[..] => Effect::Wrong,
            Action::Get(_) => Effect::Same,
            Action::Put(value) => Effect::To(Arc::from(value.as_str())),
            Action::Append(value) if value.is_empty() => Effect::Same,
            Action::Append(value) => Effect::To([state, value.as_str()].concat().into()),
        }
    }

    fn is_read(&self, op: &Op) -> Option<bool> {
        Some(matches!(op.action, Action::Get(_)))
    }

    fn check(&self, calls: &[Call<Op>], steps: &mut u64) -> Result<(), Failure> {
        let values = calls.iter().filter_map(|call| match &call.op.action {
            Action::Get(found) => found.as_deref().map(str::as_bytes),
            Action::Put(_) | Action::Append(_) => None,
        });
        search(&Prefixes(Vec::from_iter(BTreeSet::from_iter(values))), calls, steps)
    }
}

/// The specification of [`Strings`] for one history, whose reads have returned these sorted values.
///
/// A string matters only while it is the prefix of such a value. A state is therefore small, and all orders of appends
/// that no read has seen lead to the same state.
struct Prefixes<'c>(Vec<&'c [u8]>);

/// A string that is the first `length` bytes of the values from `first` up to `end`, and of no others.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Prefix {
    first: usize,
    end: usize,
    length: usize,
}

impl Prefix {
    /// Any string that is the prefix of no value.
    const UNSEEN: Self = Self { first: 0, end: 0, length: 0 };
}

impl Prefixes<'_> {
    fn append(&self, Prefix { first, end, length }: Prefix, text: &str) -> Prefix {
        let text = text.as_bytes();
        let first = first + self.0[first..end].partition_point(|value| value[length..] < *text);
        match self.0[first..end].partition_point(|value| value[length..].starts_with(text)) {
            0 => Prefix::UNSEEN,
            count => Prefix { first, end: first + count, length: length + text.len() },
        }
    }

    /// Whether the string `state` is `text`, which must be one of the values.
    fn is(&self, state: Prefix, text: &str) -> bool {
        state != Prefix::UNSEEN && state.length == text.len() && self.0[state.first] == text.as_bytes()
    }
}

impl Spec for Prefixes<'_> {
    type Op = Op;
    type State = Prefix;
    type Partition = String;

    fn initial(&self) -> Prefix {
        Prefix { first: 0, end: self.0.len(), length: 0 }
    }

    fn partition(&self, op: &Op) -> String {
        op.key.clone()
    }

    fn step(&self, state: &Prefix, op: &Op) -> Effect<Prefix> {
        match &op.action {
            Action::Get(Some(found)) if !self.is(*state, found) => Effect::Wrong,
            Action::Get(_) => Effect::Same,
            Action::Put(value) => Effect::To(self.append(self.initial(), value)),
            Action::Append(value) if value.is_empty() => Effect::Same,
            Action::Append(value) => Effect::To(self.append(*state, value)),
        }
    }
}

/// Parses a log of lines such as `{:process 9, :type :ok, :f :get, :key "0", :value "x"}`. The line number is the time.
///
/// # Errors
/// Returns a message with the first line that cannot be parsed.
pub fn parse(log: &str) -> Result<Vec<Call<Op>>, String> {
    let mut calls: Vec<Call<Op>> = Vec::new();
    let mut pending: BTreeMap<&str, usize> = BTreeMap::new();
    for (line, at) in log.lines().zip(0..) {
        let bad = || format!("line {}: {line}", at + 1);
        let (process, kind, name, key, value) = fields(line).ok_or_else(bad)?;
        match kind {
            ":invoke" => {
                let action = match name {
                    ":get" => Action::Get(None),
                    ":put" => Action::Put(value.to_owned()),
                    ":append" => Action::Append(value.to_owned()),
                    _ => return Err(bad()),
                };
                if pending.insert(process, calls.len()).is_some() {
                    return Err(bad());
                }
                calls.push(Call { op: Op { key: key.to_owned(), action }, invoked: at, returned: None });
            }
            ":ok" => {
                let call = &mut calls[pending.remove(process).ok_or_else(bad)?];
                call.returned = Some(at);
                if let Action::Get(found) = &mut call.op.action {
                    *found = Some(value.to_owned());
                }
            }
            _ => return Err(bad()),
        }
    }
    Ok(calls)
}

/// Process, type, function, key and value, the latter two without their quotes.
fn fields(line: &str) -> Option<(&str, &str, &str, &str, &str)> {
    let line = line.strip_prefix("{:process ")?.strip_suffix('}')?;
    let (process, line) = line.split_once(", :type ")?;
    let (kind, line) = line.split_once(", :f ")?;
    let (name, line) = line.split_once(", :key ")?;
    let (key, value) = line.split_once(", :value ")?;
    if value.contains("{:process ") {
        return None; // A second event is on this line.
    }
    Some((process, kind, name, key.trim_matches('"'), value.trim_matches('"')))
}
