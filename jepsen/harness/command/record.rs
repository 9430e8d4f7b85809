//! The format of `history.txt`, with one entry per line. Requests and responses are stored as the messages that were on
//! the wire, so that a recorded history can be checked again.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;

/// The first line of a recorded history.
pub(crate) const TITLE: &str = "quorate-jepsen history 1";

/// Something that a client sent or received, or gave up waiting for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// Nanoseconds since the run began.
    pub(crate) at: u64,
    pub(crate) event: Event,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// A client sends a request. Operations are numbered in this order, from 0.
    Invoke { client: u64, path: String, request: Bytes },
    /// The answer to an operation.
    Answer { operation: u32, reply: Bytes },
    /// The server refused an operation.
    Refuse { operation: u32, message: String },
    /// An operation that was never sent.
    Fail { operation: u32 },
    /// An operation whose outcome is unknown.
    Lose { operation: u32 },
    /// A client sends a `WatchCreateRequest`.
    Watch { watcher: u64, request: Bytes },
    /// A `WatchResponse` for a watcher.
    Notify { watcher: u64, response: Bytes },
    /// The watcher's stream ended.
    Unwatch { watcher: u64 },
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = self.at;
        match &self.event {
            Event::Invoke { client, path, request } => {
                write!(f, "{at} invoke {client} {path} {}", BASE64.encode(request))
            }
            Event::Answer { operation, reply } => write!(f, "{at} answer {operation} {}", BASE64.encode(reply)),
            Event::Refuse { operation, message } => write!(f, "{at} refuse {operation} {}", message.replace('\n', " ")),
            Event::Fail { operation } => write!(f, "{at} fail {operation}"),
            Event::Lose { operation } => write!(f, "{at} lose {operation}"),
            Event::Watch { watcher, request } => write!(f, "{at} watch {watcher} {}", BASE64.encode(request)),
            Event::Notify { watcher, response } => write!(f, "{at} notify {watcher} {}", BASE64.encode(response)),
            Event::Unwatch { watcher } => write!(f, "{at} unwatch {watcher}"),
        }
    }
}

impl Entry {
    /// Parses a line. Returns `None` if it is not a valid entry.
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let (at, rest) = line.split_once(' ')?;
        let (kind, rest) = rest.split_once(' ')?;
        let (number, rest) = rest.split_once(' ').unwrap_or((rest, ""));
        let operation = || number.parse::<u32>().ok();
        let bytes = |text: &str| BASE64.decode(text).ok().map(Bytes::from);
        let event = match kind {
            "invoke" => {
                let (path, request) = rest.split_once(' ').unwrap_or((rest, ""));
                Event::Invoke { client: number.parse().ok()?, path: path.to_owned(), request: bytes(request)? }
            }
            "answer" => Event::Answer { operation: operation()?, reply: bytes(rest)? },
            "refuse" => Event::Refuse { operation: operation()?, message: rest.to_owned() },
            "fail" if rest.is_empty() => Event::Fail { operation: operation()? },
            "lose" if rest.is_empty() => Event::Lose { operation: operation()? },
            "watch" => Event::Watch { watcher: number.parse().ok()?, request: bytes(rest)? },
            "notify" => Event::Notify { watcher: number.parse().ok()?, response: bytes(rest)? },
            "unwatch" if rest.is_empty() => Event::Unwatch { watcher: number.parse().ok()? },
            _ => return None,
        };
        Some(Self { at: at.parse().ok()?, event })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_entry_survives_being_written_and_read() {
        let bytes = Bytes::from_static(&[0, 255, 10]);
        let events = [
            Event::Invoke { client: 3, path: "/etcdserverpb.KV/Put".into(), request: bytes.clone() },
            Event::Invoke { client: 3, path: "/etcdserverpb.KV/Range".into(), request: Bytes::new() },
            Event::Answer { operation: 0, reply: Bytes::new() },
            Event::Refuse { operation: 1, message: "etcdserver: too many requests".into() },
            Event::Fail { operation: 2 },
            Event::Lose { operation: 3 },
            Event::Watch { watcher: 4, request: bytes.clone() },
            Event::Notify { watcher: 4, response: bytes },
            Event::Unwatch { watcher: 4 },
        ];
        for (at, event) in (0..).zip(events) {
            let entry = Entry { at, event };
            assert_eq!(Entry::parse(entry.to_string().trim_end()), Some(entry));
        }
        for line in ["", "1", "1 answer", "1 answer x ", "x lose 1", "1 notify 2 ~", "1 lose 1 2 lose 2"] {
            assert_eq!(Entry::parse(line), None, "{line}");
        }
    }
}
