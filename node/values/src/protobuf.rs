//! Reads Kubernetes' protobuf into the tree that its API returns as JSON. Unknown fields get their numbers as names.

use time::OffsetDateTime;
use time::macros::format_description;

use crate::schema::{self, Field, Shape};
use crate::tree::{Budget, Error, Node, Result};
use crate::wire::{Fields, Wire};
use crate::{cbor, json};

/// The start of each value. An envelope with the object's kind follows. (Kubernetes: runtime.Unknown)
pub(crate) const MAGIC: &[u8] = b"k8s\0";

/// Reads the bytes after [`MAGIC`].
pub(crate) fn parse(bytes: &[u8], budget: &mut Budget) -> Result<Node> {
    let envelope = Fields::parse(bytes, budget, 0)?;
    let type_meta = Fields::parse(envelope.bytes(1)?, budget, 0)?;
    let text = |number| str::from_utf8(type_meta.bytes(number)?).map_err(|_| Error::Malformed);
    let (version, kind) = (text(1)?, text(2)?);
    if kind.is_empty() || envelope.last(2).is_none() {
        return Err(Error::Malformed);
    }
    let fields = schema::fields(&format!("{version}.{kind}")).unwrap_or(schema::UNKNOWN_KIND);
    let Node::Map(entries) = message(envelope.bytes(2)?, fields, budget, 0)? else { return Err(Error::Malformed) };
    let head = [("apiVersion", version), ("kind", kind)].map(|(name, text)| (name.to_owned(), Node::Text(text.into())));
    Ok(Node::Map(head.into_iter().chain(entries).collect()))
}

fn message(bytes: &[u8], known: &[Field], budget: &mut Budget, depth: usize) -> Result<Node> {
    let mut entries = Vec::new();
    for (number, wires) in Fields::parse(bytes, budget, depth)?.0 {
        let field = known.iter().find(|field| field.number == number);
        match field.map(|field| (field, occurrences(&wires, field, budget, depth + 1))) {
            Some((field, Ok(node))) if node == Node::Null || field.omits_zero && node.is_zero() => {}
            Some((Field { name: "", .. }, Ok(Node::Map(inlined)))) => entries.extend(inlined),
            // A map cannot contain a list directly, so this message only wraps it.
            Some((Field { name: "", .. }, Ok(list))) => return Ok(list),
            Some((field, Ok(node))) => entries.push((field.name.to_owned(), node)),
            None | Some((_, Err(Error::Malformed))) => {
                let nodes = wires.iter().map(|wire| guess(*wire, budget, depth + 1));
                let mut nodes = nodes.collect::<Result<Vec<_>>>()?;
                entries.push((number.to_string(), if nodes.len() == 1 { nodes.remove(0) } else { Node::List(nodes) }));
            }
            Some((_, Err(error))) => return Err(error),
        }
    }
    Ok(Node::Map(entries))
}

/// Decodes all occurrences of a known field.
fn occurrences(wires: &[Wire<'_>], field: &Field, budget: &mut Budget, depth: usize) -> Result<Node> {
    match (field.shape, wires) {
        (Shape::Single, [wire]) => single(*wire, field.kind, budget, depth),
        (Shape::Single, _) => Err(Error::Malformed),
        (Shape::List, _) => {
            wires.iter().map(|wire| single(*wire, field.kind, budget, depth + 1)).collect::<Result<_>>().map(Node::List)
        }
        (Shape::Map, _) => {
            let entry = |wire: &Wire<'_>| {
                let Wire::Bytes(bytes) = wire else { return Err(Error::Malformed) };
                let entry = Fields::parse(bytes, budget, depth)?;
                let key = str::from_utf8(entry.bytes(1)?).map_err(|_| Error::Malformed)?;
                Ok((key.to_owned(), single(entry.last(2).unwrap_or(Wire::Bytes(&[])), field.kind, budget, depth + 1)?))
            };
            wires.iter().map(entry).collect::<Result<_>>().map(Node::Map)
        }
    }
}

fn single(wire: Wire<'_>, kind: &str, budget: &mut Budget, depth: usize) -> Result<Node> {
    match (kind, wire) {
        ("bool", Wire::Number(bits)) => Ok(Node::Bool(bits != 0)),
        ("int", Wire::Number(bits)) => Ok(Node::Integer(bits.cast_signed().into())),
        (_, Wire::Number(_)) => Err(Error::Malformed),
        ("string", Wire::Bytes(bytes)) => Ok(Node::string(bytes)),
        ("bytes", Wire::Bytes(bytes)) => Ok(Node::binary(bytes)),
        (_, Wire::Bytes(bytes)) => match schema::fields(kind) {
            Some(fields) => message(bytes, fields, budget, depth),
            None => scalar(&Fields::parse(bytes, budget, depth)?, kind, budget, depth),
        },
    }
}

/// Decodes a message that has its own form in JSON.
fn scalar(fields: &Fields<'_>, kind: &str, budget: &mut Budget, depth: usize) -> Result<Node> {
    match kind {
        "time" | "microtime" if fields.0.is_empty() => Ok(Node::Null),
        "time" | "microtime" => {
            let time = OffsetDateTime::from_unix_timestamp(fields.integer(1)?).map_err(|_| Error::Malformed)?;
            let seconds = time.format(format_description!("[year]-[month]-[day]T[hour]:[minute]:[second]"));
            let fraction = if kind == "time" { String::new() } else { format!(".{:06}", fields.integer(2)? / 1000) };
            Ok(Node::Text(format!("{}{fraction}Z", seconds.map_err(|_| Error::Malformed)?)))
        }
        "quantity" => Ok(Node::string(fields.bytes(1)?)),
        "intorstring" if fields.integer(1)? == 0 => Ok(Node::Integer(fields.integer(2)?.into())),
        "intorstring" => Ok(Node::string(fields.bytes(3)?)),
        "embedded" => match fields.bytes(1)? {
            [] => Ok(Node::Null),
            raw if raw.starts_with(cbor::MAGIC) => cbor::parse(raw, budget, depth),
            raw => json::parse(raw, budget, depth),
        },
        _ => Err(Error::Malformed),
    }
}

/// Decodes a field without a schema. The wire format does not tell strings from messages.
fn guess(wire: Wire<'_>, budget: &mut Budget, depth: usize) -> Result<Node> {
    let bytes = match wire {
        Wire::Number(bits) => return Ok(Node::Integer(bits.cast_signed().into())),
        Wire::Bytes(bytes) => bytes,
    };
    // A message almost always has a tag or a length that is a control character.
    if str::from_utf8(bytes).is_ok_and(|text| !text.contains(char::is_control)) {
        return Ok(Node::string(bytes));
    }
    match message(bytes, &[], budget, depth) {
        Err(Error::Malformed) => Ok(Node::string(bytes)),
        result => result,
    }
}
