//! Reads the v2 data in the JSON of etcd's v2 store, which its snapshot files contain. `/1` has the keys, and `/2` has
//! the users and roles.

use std::collections::BTreeMap;

use quorate_core::v2::{Action, AuthRecord, Event, Expiry, NodeInfo, Path, Permissions, State, User};
use serde::Deserialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::v2_error::V2Error;

/// The directory of the keys.
pub(super) const KEYS: &str = "/1";
/// The directory of the users and roles.
pub(super) const AUTH: &str = "/2";

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Store {
    pub(super) root: Node,
    pub(super) current_index: u64,
    watcher_hub: Option<Hub>,
}

/// A directory or a key.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Node {
    path: String,
    created_index: u64,
    modified_index: u64,
    /// It is in the year 1 if the node is permanent.
    expire_time: Option<String>,
    pub(super) value: String,
    children: Option<BTreeMap<String, Node>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Hub {
    event_history: History,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct History {
    queue: Queue,
    start_index: u64,
}

/// A ring buffer.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Queue {
    events: Option<Vec<Option<StoredEvent>>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct StoredEvent {
    action: String,
    node: EventNode,
    prev_node: Option<EventNode>,
    refresh: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct EventNode {
    key: String,
    value: Option<String>,
    dir: bool,
    expiration: Option<String>,
    ttl: i64,
    modified_index: u64,
    created_index: u64,
}

impl Node {
    pub(super) fn child(&self, name: &str) -> Option<&Self> {
        self.children.as_ref()?.get(name)
    }

    pub(super) fn children(&self) -> impl Iterator<Item = (&String, &Self)> {
        self.children.iter().flatten()
    }

    /// Returns the descendants, each directory before its children.
    fn descendants(&self) -> Vec<&Self> {
        self.children().flat_map(|(_, child)| [vec![child], child.descendants()].concat()).collect()
    }
}

impl Store {
    /// Returns the paths of the nodes in [`AUTH`], including that directory itself.
    pub(super) fn auth_paths(&self) -> impl Iterator<Item = String> {
        let auth = self.root.child(&AUTH[1..]);
        auth.into_iter().chain(auth.into_iter().flat_map(Node::descendants)).map(|node| node.path.clone())
    }

    /// Converts the keys, their recent events, and the users and roles.
    pub(super) fn state(&self) -> Result<State, V2Error> {
        let below = |directory: &str| self.root.child(&directory[1..]).into_iter().flat_map(Node::descendants);
        let node = |node: &Node| {
            Ok(NodeInfo {
                path: key_path(&node.path)?.unwrap_or_default(),
                value: node.children.is_none().then(|| node.value.as_str().into()),
                is_directory: node.children.is_some(),
                expiry: expiration(node.expire_time.as_deref())?.map(|expiration| Expiry { expiration, ttl: None }),
                modified: node.modified_index,
                created: node.created_index,
            })
        };
        let nodes = below(KEYS).map(node).collect::<Result<_, V2Error>>()?;
        let records = below(AUTH).filter_map(|node| auth_record(&node.path, Some(&node.value)).transpose());
        State::from_etcd(self.current_index, nodes, records.collect::<Result<_, _>>()?, self.history())
            .map_err(V2Error::State)
    }

    /// Returns the last index that the history lacks, and the later events of keys.
    fn history(&self) -> (u64, Vec<Event>) {
        let history = self.watcher_hub.as_ref().map(|hub| &hub.event_history).filter(|it| it.start_index > 0);
        let Some(history) = history else { return (self.current_index, Vec::new()) };
        let mut stored: Vec<_> = history.queue.events.iter().flatten().flatten().filter(|it| !it.refresh).collect();
        stored.sort_by_key(|event| event.node.modified_index);
        let (mut cleared, mut events) = (history.start_index - 1, Vec::new());
        for event in stored {
            match event.convert() {
                Ok(event) => events.extend(event),
                // For example, the path of a deleted key is too long. No watch may skip the event silently.
                Err(_) => (cleared, events) = (event.node.modified_index, Vec::new()),
            }
        }
        (cleared, events)
    }
}

impl StoredEvent {
    /// Returns `None` unless the event is about a key.
    fn convert(&self) -> Result<Option<Event>, V2Error> {
        let Some(path) = key_path(&self.node.key)? else { return Ok(None) };
        let action = Action::ALL.into_iter().find(|it| it.name() == self.action).ok_or(V2Error::UnknownAction)?;
        let node = |node: &EventNode| {
            let ttl = Some(node.ttl.max(0).cast_unsigned());
            Ok::<_, V2Error>(NodeInfo {
                path: path.clone(),
                value: node.value.as_deref().map(Into::into),
                is_directory: node.dir,
                expiry: expiration(node.expiration.as_deref())?.map(|expiration| Expiry { expiration, ttl }),
                modified: node.modified_index,
                created: node.created_index,
            })
        };
        Ok(Some(Event { action, node: node(&self.node)?, previous: self.prev_node.as_ref().map(node).transpose()? }))
    }
}

/// Returns the path that clients use for `path` of the v2 store, or `None` if that is not in [`KEYS`].
pub(super) fn key_path(path: &str) -> Result<Option<Path>, V2Error> {
    let Some(rest) = path.strip_prefix(KEYS).filter(|rest| rest.is_empty() || rest.starts_with('/')) else {
        return Ok(None);
    };
    let beginning = || rest.chars().take(100).collect::<String>();
    Path::parse(rest).map(Some).map_err(|error| V2Error::Key { beginning: beginning(), error })
}

/// Parses a time as Unix nanoseconds. Returns `None` for Go's zero time.
fn expiration(text: Option<&str>) -> Result<Option<i64>, V2Error> {
    let Some(text) = text.filter(|text| !text.starts_with("0001-")) else { return Ok(None) };
    let time = OffsetDateTime::parse(text, &Rfc3339).ok().and_then(|it| it.unix_timestamp_nanos().try_into().ok());
    time.map(Some).ok_or_else(|| V2Error::Expiration(text.to_owned()))
}

/// Returns the record that the node at `path` holds if it has `value`, or `None` if the path is not that of a record.
pub(super) fn auth_record(path: &str, value: Option<&str>) -> Result<Option<AuthRecord>, V2Error> {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Stored {
        password: String,
        roles: Option<Vec<String>>,
        permissions: BTreeMap<String, Patterns>,
    }
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Patterns {
        read: Option<Vec<String>>,
        write: Option<Vec<String>>,
    }
    let malformed = |error| V2Error::AuthRecord { path: path.to_owned(), error };
    let stored = || value.map(serde_json::from_str::<Stored>).transpose().map_err(malformed);
    let names: Vec<&str> = path.strip_prefix(AUTH).unwrap_or_default().split('/').collect();
    Ok(Some(match names[..] {
        ["", "enabled"] => AuthRecord::Enabled(value == Some("true")),
        ["", "users", name] => {
            AuthRecord::User(name.to_owned(), stored()?.map(|it| User { password: it.password, roles: it.roles }))
        }
        ["", "roles", name] => {
            let patterns = stored()?.map(|mut it| it.permissions.remove("kv").unwrap_or_default());
            AuthRecord::Role(name.to_owned(), patterns.map(|Patterns { read, write }| Permissions { read, write }))
        }
        _ => return Ok(None),
    }))
}
