//! A key-value store whose strings can be read, written and appended to, and a parser for its logs.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Call, Effect, Spec};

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
