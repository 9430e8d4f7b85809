//! The commands that read, write and remove keys and directories.

use hyper::Method;
use serde_json::Value;

use super::client::Client;
use super::error::Error;
use super::http::{Reply, Request};
use super::line::Line;
use super::print::{Event, items, number, say, text};
use crate::failure::{Failure, Result};
use crate::script::{INPUT_MAX, read_value};

/// `get`.
pub(super) async fn get(line: &Line, client: &mut Client) -> Result<()> {
    let event = call(line, client, &read(line, &line.words[0])).await?;
    if event.is_directory() {
        return Err(Failure::error(format!("{}: is a directory", event.key())));
    }
    event.show(line.flags.string("output"))
}

/// `ls`.
pub(super) async fn ls(line: &Line, client: &mut Client) -> Result<()> {
    let key = line.words.first().map_or(&b"/"[..], Vec::as_slice);
    let event = call(line, client, &read(line, key).query("recursive", line.flags.bool("recursive"))).await?;
    match line.flags.string("output") {
        "simple" if event.is_directory() => list(&event.json["node"], line.flags.bool("p")),
        "simple" => say(event.key()),
        format => event.show(format),
    }
}

/// Prints the keys of all nodes below `directory`.
fn list(directory: &Value, marks_directories: bool) -> Result<()> {
    for node in items(&directory["nodes"]) {
        let mark = if marks_directories && node["dir"] == true { "/" } else { "" };
        say(&format!("{}{mark}", text(&node["key"])))?;
        list(node, marks_directories)?;
    }
    Ok(())
}

fn read(line: &Line, key: &[u8]) -> Request {
    request(Method::GET, key).query("quorum", line.flags.bool("quorum")).query("sorted", line.flags.bool("sort"))
}

/// `set`, `mk` and `update`.
pub(super) async fn write(line: &Line, client: &mut Client) -> Result<()> {
    let value = match line.words.get(1) {
        Some(value) => value.clone(),
        None => Some(read_value(INPUT_MAX as u64)?)
            .filter(|value| !value.is_empty())
            .ok_or_else(|| Failure::bad_args("Error:  value required"))?,
    };
    let put = request(Method::PUT, &line.words[0]);
    let request = match line.command {
        "mk" if line.flags.bool("in-order") => request(Method::POST, &line.words[0]),
        "mk" => put.query("prevExist", false),
        "update" => put.query("prevExist", true),
        _ => with_conditions(put, line, "swap-with-value", "swap-with-index"),
    };
    call(line, client, &with_ttl(request, line).value(&value)).await?.show(line.flags.string("output"))
}

/// `mkdir`, `setdir` and `updatedir`.
pub(super) async fn write_directory(line: &Line, client: &mut Client) -> Result<()> {
    let put = request(Method::PUT, &line.words[0]).query("dir", true);
    let request = match line.command {
        "mkdir" => put.query("prevExist", false),
        "updatedir" => put.query("prevExist", true),
        _ => put,
    };
    let event = call(line, client, &with_ttl(request, line)).await?;
    match line.flags.string("output") {
        "simple" => Ok(()),
        format => event.show(format),
    }
}

/// `rm` and `rmdir`.
pub(super) async fn remove(line: &Line, client: &mut Client) -> Result<()> {
    let delete = request(Method::DELETE, &line.words[0]);
    let request = match line.command {
        "rmdir" => delete.query("dir", true),
        _ => with_conditions(delete, line, "with-value", "with-index")
            .query("dir", line.flags.bool("dir"))
            .query("recursive", line.flags.bool("recursive")),
    };
    let event = call(line, client, &request).await?;
    match line.flags.string("output") {
        "simple" if event.is_directory() => Ok(()),
        format => event.show(format),
    }
}

fn with_ttl(request: Request, line: &Line) -> Request {
    match line.flags.int("ttl") {
        ttl @ 1.. => request.query("ttl", ttl),
        _ => request,
    }
}

fn with_conditions(request: Request, line: &Line, value_flag: &str, index_flag: &str) -> Request {
    let request = request.query("prevValue", line.flags.string(value_flag));
    match line.flags.int(index_flag) {
        0 => request,
        index => request.query("prevIndex", index.cast_unsigned()),
    }
}

/// Creates a request for `key`.
///
/// Differs from etcd: `..` cannot leave the key space. In etcdctl, `rm ../members/ID` removes a member.
pub(super) fn request(method: Method, key: &[u8]) -> Request {
    Request::new(method, [&b"/v2/keys"[..], &canonical(key)].concat())
}

/// Returns `path` with a leading slash, and without empty, `.` and `..` segments. A trailing slash is kept.
pub(super) fn canonical(path: &[u8]) -> Vec<u8> {
    let mut segments: Vec<&[u8]> = Vec::new();
    for segment in path.split(|byte| *byte == b'/') {
        match segment {
            b"" | b"." => {}
            b".." => _ = segments.pop(),
            name => segments.push(name),
        }
    }
    if path.ends_with(b"/") {
        segments.push(b"");
    }
    [b"/".to_vec(), segments.join(&b'/')].concat()
}

async fn call(line: &Line, client: &mut Client, request: &Request) -> Result<Event> {
    client.send(request).await.and_then(|reply| event(&reply)).map_err(|error| match error {
        // etcdctl tries only one endpoint for these commands, and prints its error without a list.
        Error::Cluster(errors) if errors.len() == 1 && ["mk", "mkdir", "rm", "rmdir"].contains(&line.command) => {
            Error::Other(errors[0].to_string()).failure()
        }
        error => error.failure(),
    })
}

/// Decodes a reply of the keys API.
pub(super) fn event(reply: &Reply) -> std::result::Result<Event, Error> {
    let json = reply.json()?;
    match reply.status.is_success() {
        true if json["node"].is_object() => Ok(Event { json, index: reply.index.unwrap_or(0) }),
        true => Err(Error::InvalidJson),
        false => Err(Error::Keys {
            code: number(&json["errorCode"]),
            message: text(&json["message"]).to_owned(),
            cause: text(&json["cause"]).to_owned(),
            index: number(&json["index"]),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_cannot_name_a_path_outside_the_key_space() {
        for (key, path) in [("", "/"), ("/", "/"), ("a//./b/", "/a/b/"), ("a/../../members/1", "/members/1")] {
            assert_eq!(canonical(key.as_bytes()), path.as_bytes());
        }
    }
}
