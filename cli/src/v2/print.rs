//! Reads fields of JSON responses, and prints the responses of the keys API in etcdctl's formats.

use serde::{Serialize, Serializer};
use serde_json::Value;

use crate::escape;
use crate::failure::Result;
use crate::json::{self, List, object};
use crate::print::write_stdout;

/// A successful response of the keys API.
#[derive(Debug)]
pub(super) struct Event {
    /// The object with `action`, `node` and `prevNode`.
    pub(super) json: Value,
    /// The store's index when the server began to respond.
    pub(super) index: u64,
}

impl Event {
    pub(super) fn action(&self) -> &str {
        text(&self.json["action"])
    }

    pub(super) fn key(&self) -> &str {
        text(&self.json["node"]["key"])
    }

    pub(super) fn value(&self) -> &str {
        text(&self.json["node"]["value"])
    }

    pub(super) fn modified_index(&self) -> u64 {
        number(&self.json["node"]["modifiedIndex"])
    }

    pub(super) fn is_directory(&self) -> bool {
        self.json["node"]["dir"] == true
    }

    /// Prints the event in the format that `--output` names.
    pub(super) fn show(&self, format: &str) -> Result<()> {
        let (node, previous) = (&self.json["node"], &self.json["prevNode"]);
        let previous_line = format!("PrevNode.Value: {}\n", text(&previous["value"]));
        let is_delete = self.action() == "delete";
        let output = match format {
            "simple" if is_delete => previous_line,
            "simple" => format!("{}\n", self.value()),
            "extended" => format!(
                "Key: {}\nCreated-Index: {}\nModified-Index: {}\n{}TTL: {}\nIndex: {}\n{}",
                escape::on_stdout(self.key()),
                number(&node["createdIndex"]),
                self.modified_index(),
                if previous.is_null() { "" } else { &previous_line },
                node["ttl"].as_i64().unwrap_or(0),
                self.index,
                if is_delete { String::new() } else { format!("\n{}\n", self.value()) },
            ),
            "json" => json::text(&object! { action: self.action(), node: Node(node), prevNode: Node(previous) }) + "\n",
            _ => {
                // As in etcdctl, this is not a failure, because the request has already succeeded.
                eprintln!("Unsupported output format: {format}");
                return Ok(());
            }
        };
        write_stdout(output.as_bytes())
    }
}

/// Serializes a node as etcd's client does, whose field order and defaults differ from the server's.
struct Node<'a>(&'a Value);

impl Serialize for Node<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> std::result::Result<S::Ok, S::Error> {
        let Node(node) = self;
        let fields = object! {
            key: text(&node["key"]),
            dir?: node["dir"] == true,
            value: text(&node["value"]),
            nodes: node["nodes"].as_array().map(|nodes| List(nodes.iter().map(Node))),
            createdIndex: number(&node["createdIndex"]),
            modifiedIndex: number(&node["modifiedIndex"]),
            expiration?: text(&node["expiration"]),
            ttl?: node["ttl"].as_i64().unwrap_or(0),
        };
        (!node.is_null()).then_some(fields).serialize(out)
    }
}

/// Prints a line that contains names, with control characters escaped if a person reads it.
pub(super) fn say(line: &str) -> Result<()> {
    write_stdout((escape::on_stdout(line) + "\n").as_bytes())
}

/// Returns a string field, or an empty string if it is absent.
pub(super) fn text(field: &Value) -> &str {
    field.as_str().unwrap_or_default()
}

/// Returns a number field, or 0 if it is absent.
pub(super) fn number(field: &Value) -> u64 {
    field.as_u64().unwrap_or(0)
}

/// Returns the items of an array field, or none if it is absent.
pub(super) fn items(field: &Value) -> &[Value] {
    field.as_array().map_or(&[], Vec::as_slice)
}
