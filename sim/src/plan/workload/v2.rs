//! The requests of v2 clients, and their HTTP form. All nodes are in one small tree, so that requests conflict.

use std::collections::BTreeMap;
use std::fmt;

use quorate_core::rng::Rng;
use quorate_member::v2::Request;

use crate::plan::swarm::pick;

/// The directory that contains all nodes.
const TOP: &str = "/t";

/// The longest TTL, in seconds.
pub(crate) const TTL_MAX: u64 = 4;

/// The paths that are usually keys, each with its weight. `/t/a/x` makes a directory of one of them.
const KEYS: [(u64, &str); 8] = [
    (4, "/t/a"),
    (1, "/t/a/x"),
    (2, "/t/_h"),
    (4, "/t/d/a"),
    (2, "/t/d/_h/a"),
    (2, "/t/d/e/a"),
    (2, "/t/dd"),
    (1, "/t/q/a"),
];

/// The paths that are usually directories, each with its weight.
const DIRECTORIES: [(u64, &str); 6] = [(1, TOP), (1, "/t/a"), (3, "/t/d"), (1, "/t/d/_h"), (2, "/t/d/e"), (4, "/t/q")];

/// A request for `/v2/keys`. The root's path is empty.
#[derive(Clone, Debug)]
pub(crate) enum Op {
    Write(Write),
    Read { path: &'static str, is_recursive: bool, is_quorum: bool },
    Watch(Watch),
}

/// The kind of a [`Write`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    #[default]
    Set,
    Create,
    InOrder,
    Update,
    CompareAndSwap,
    Delete,
    CompareAndDelete,
}

/// A change to a key or a directory.
#[derive(Clone, Debug, Default)]
pub(crate) struct Write {
    pub(crate) kind: Kind,
    pub(crate) path: &'static str,
    /// The value is unique unless it is empty. Deletes ignore theirs, which only identifies them in the log.
    pub(crate) value: String,
    pub(crate) ttl: Option<u64>,
    pub(crate) is_directory: bool,
    pub(crate) is_recursive: bool,
    pub(crate) is_refresh: bool,
    pub(crate) previous_value: Option<String>,
    pub(crate) previous_index: Option<u64>,
}

/// A long poll or a stream.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Watch {
    pub(crate) path: &'static str,
    pub(crate) is_recursive: bool,
    pub(crate) is_stream: bool,
    /// The first index to report. `None` asks for the next change.
    pub(crate) from: Option<u64>,
}

/// The value and the modified index that each key had when a client last saw it.
pub(crate) type Known = BTreeMap<String, (String, u64)>;

impl fmt::Display for Op {
    /// Formats the request as its method, path and parameters, such as `PUT /v2/keys/t/a value=7&ttl=2`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Request { method, path, query, body, .. } = self.request(0);
        let text = format!("{method} {path} {query}{}", String::from_utf8_lossy(&body));
        f.write_str(text.trim_end())
    }
}

impl Op {
    /// Draws the read or the write with this number.
    pub(crate) fn draw(rng: &mut Rng, number: u64, known: &Known) -> Self {
        if rng.chance(1, 4) {
            return Self::Read { path: any_path(rng), is_recursive: rng.chance(1, 2), is_quorum: rng.chance(2, 3) };
        }
        let (key, directory) = (pick(rng, &KEYS), pick(rng, &DIRECTORIES));
        let ttl = rng.chance(1, 2).then(|| rng.below(TTL_MAX + 1));
        let set = Write { path: key, value: format!("v{number}"), ttl, ..Write::default() };
        let any_kind = pick(rng, &[(1, Kind::Set), (1, Kind::Update), (1, Kind::CompareAndSwap)]);
        let mut write = match rng.below(100) {
            0..22 => set,
            22..32 => Write { kind: Kind::Create, ..set },
            32..42 => Write { kind: Kind::Update, ..set },
            42..56 => Write { kind: Kind::CompareAndSwap, ..set },
            56..64 => Write { kind: Kind::InOrder, path: "/t/q", ..set },
            64..76 => Write { kind: any_kind, value: String::new(), ttl: ttl.or(Some(1)), is_refresh: true, ..set },
            76..80 => Write { path: directory, is_directory: true, ..set },
            80..83 => Write { kind: Kind::Update, path: directory, value: String::new(), ttl: ttl.or(Some(2)), ..set },
            83..89 => Write { kind: Kind::CompareAndDelete, ..set },
            89..94 => Write { kind: Kind::Delete, is_directory: rng.chance(1, 2), ..set },
            _ => Write { kind: Kind::Delete, path: directory, is_recursive: rng.chance(3, 4), ..set },
        };
        if matches!(write.kind, Kind::CompareAndSwap | Kind::CompareAndDelete) {
            let (value, index) = known.get(key).cloned().unwrap_or(("none".into(), 1));
            let compared = rng.below(3);
            write.previous_value = (compared != 0 && !value.is_empty()).then_some(value);
            write.previous_index = (compared != 1 || write.previous_value.is_none()).then_some(index);
        }
        Self::Write(write)
    }

    /// Returns the write with this number that deletes all nodes.
    pub(crate) fn delete_all(number: u64) -> Self {
        let value = format!("v{number}");
        Self::Write(Write { kind: Kind::Delete, path: TOP, value, is_recursive: true, ..Write::default() })
    }

    /// Returns the HTTP request as a member with this wall clock receives it.
    pub(crate) fn request(&self, wall_clock: i64) -> Request {
        let text = |name, value: Option<String>| value.map(|value| format!("{name}={value}"));
        let number = |name, value: Option<u64>| text(name, value.map(|value| value.to_string()));
        let flag = |name, is_on: bool| text(name, is_on.then(|| "true".into()));
        let (method, path, parameters) = match self {
            Self::Read { path, is_recursive, is_quorum } => {
                ("GET", *path, vec![flag("recursive", *is_recursive), flag("quorum", *is_quorum)])
            }
            Self::Watch(Watch { path, is_recursive, is_stream, from }) => {
                let (recursive, stream) = (flag("recursive", *is_recursive), flag("stream", *is_stream));
                ("GET", *path, vec![flag("wait", true), recursive, stream, number("waitIndex", *from)])
            }
            Self::Write(write) => {
                let (method, must_exist) = match write.kind {
                    Kind::Set | Kind::CompareAndSwap => ("PUT", None),
                    Kind::Create | Kind::Update => ("PUT", Some((write.kind == Kind::Update).to_string())),
                    Kind::InOrder => ("POST", None),
                    Kind::Delete | Kind::CompareAndDelete => ("DELETE", None),
                };
                let parameters = vec![
                    text("value", Some(write.value.clone())),
                    number("ttl", write.ttl),
                    flag("dir", write.is_directory),
                    flag("recursive", write.is_recursive),
                    flag("refresh", write.is_refresh),
                    text("prevExist", must_exist),
                    text("prevValue", write.previous_value.clone()),
                    number("prevIndex", write.previous_index),
                ];
                (method, write.path, parameters)
            }
        };
        let form = parameters.into_iter().flatten().collect::<Vec<_>>().join("&");
        let (method, path) = (method.to_owned(), format!("/v2/keys{path}"));
        // Guests have no access while v3 authentication is enabled.
        let credentials = quorate_member::v2::Credentials::Certificate("root".into());
        let request = Request { method, path, wall_clock, credentials, ..Request::default() };
        match &request.method[..] {
            "GET" | "DELETE" => Request { query: form, ..request },
            _ => Request { content_type: "application/x-www-form-urlencoded".into(), body: form.into(), ..request },
        }
    }
}

impl Watch {
    /// Draws a watch. `index` is the highest index that a client has seen. Some watches begin in the future, and some
    /// before the oldest event that a member offers.
    pub(crate) fn draw(rng: &mut Rng, index: u64) -> Self {
        let age = pick(rng, &[(3, 0), (2, 20), (1, 1_010)]);
        let from = (age > 0).then(|| (index + rng.below(20)).saturating_sub(age).max(1));
        Self { path: any_path(rng), is_recursive: rng.chance(2, 3), is_stream: rng.chance(1, 3), from }
    }
}

fn any_path(rng: &mut Rng) -> &'static str {
    let (key, directory) = (pick(rng, &KEYS), pick(rng, &DIRECTORIES));
    pick(rng, &[(1, ""), (2, key), (2, directory)])
}
