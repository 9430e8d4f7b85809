//! Chooses the reader for the source of an import.

use std::fs::File;
use std::io::{self, BufRead as _, Read};
use std::path::Path;

use super::contents::Contents;
use super::document::{self, Syntax};
use super::entries::Entries;
use super::mv::check_apart;
use super::{directory, input, quote, read};
use crate::client::Client;
use crate::failure::{Failure, Result};
use crate::flags::{Args, Flag};
use crate::go;
use crate::history::{Filter, Keys};
use crate::progress::Progress;

pub(super) const FORMAT: Flag =
    Flag::string("format", "", "format of the file or of stdin, if its name does not show it: yaml, json or jsonl");
pub(super) const FROM_PREFIX: Flag =
    Flag::string("from-prefix", "", "copy the cluster's keys with this prefix, instead of reading a file");

/// An export is recognized by this many bytes at its start.
const START_BYTES: u64 = 64 << 10;

pub(super) enum Source<'a> {
    Prefix(&'a str),
    Directory {
        path: &'a str,
        includes_hidden: bool,
    },
    /// A file or stdin, and the value of `--format`.
    File(&'a str, Option<Format>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// An export, its lines without the header, or the output of `get -w json`.
    Lines,
    Document(Syntax),
}

impl<'a> Source<'a> {
    pub(super) fn of(args: &'a Args) -> Result<Self> {
        let format = args.is_given(FORMAT.name).then(|| Format::parse(args.string(FORMAT.name))).transpose()?;
        let includes_hidden = args.bool(directory::HIDDEN.name);
        let source = match (args.positional(), args.is_given(FROM_PREFIX.name)) {
            ([], true) => Self::Prefix(other_prefix(args)?),
            ([path], false) if !is_stdin(path) && Path::new(path).is_dir() => Self::Directory { path, includes_hidden },
            ([path], false) => Self::File(path, format),
            _ => return Err(Failure::bad_args("import takes one file, one directory, - for stdin, or --from-prefix")),
        };
        if format.is_some() && !matches!(source, Self::File(..)) {
            return Err(Failure::bad_args("--format needs a file or stdin"));
        } else if includes_hidden && !matches!(source, Self::Directory { .. }) {
            return Err(Failure::bad_args("--hidden needs a directory"));
        }
        Ok(source)
    }

    /// Whether the source would omit `path` even if it had such a key. The path is relative to the destination.
    pub(super) fn hides(&self, path: &[u8]) -> bool {
        matches!(*self, Self::Directory { includes_hidden, .. } if directory::hides(path, includes_hidden))
    }

    /// Reads and checks the whole source. It blocks.
    pub(super) fn read(&self, client: &Client, contents: &mut Contents<'_>) -> Result<()> {
        match *self {
            Self::Prefix(prefix) => {
                let stored = Entries::in_cluster(client.silent_twin(), Keys::new(prefix.as_bytes(), Filter::All))?;
                let refuse = |reason: String| refusal(prefix, &reason);
                stored.each(|entry| contents.add(entry, Some(prefix.as_bytes())).map_err(refuse))
            }
            Self::Directory { path, includes_hidden } => {
                check_destination(contents)?;
                directory::read(Path::new(path), includes_hidden, contents).map_err(|reason| refusal(path, &reason))
            }
            Self::File(path, format) => {
                let found = match is_stdin(path) {
                    true => read_stdin(format, contents).map_err(|reason| refusal("stdin", &reason))?,
                    false => read_file(Path::new(path), format, contents).map_err(|reason| refusal(path, &reason))?,
                };
                if found == Format::Lines { Ok(()) } else { check_destination(contents) }
            }
        }
    }
}

impl Format {
    fn parse(text: &str) -> Result<Self> {
        match text {
            "jsonl" => Ok(Self::Lines),
            "json" => Ok(Self::Document(Syntax::Json)),
            "yaml" => Ok(Self::Document(Syntax::Yaml)),
            _ => Err(Failure::bad_args(format!("invalid --format {text:?}: expected yaml, json or jsonl"))),
        }
    }

    /// Returns the format that the name of a file shows. An export and the output of `get` may have any name, so their
    /// `start` overrides it.
    fn detect(path: &Path, start: &[u8]) -> std::result::Result<Self, String> {
        let syntax = match path.extension().and_then(|it| it.to_str()).map(str::to_ascii_lowercase).as_deref() {
            Some("json") => Syntax::Json,
            Some("yaml" | "yml") => Syntax::Yaml,
            _ => return Ok(Self::Lines),
        };
        let mut text = Vec::new();
        input::utf8(start).and_then(|mut it| it.read_to_end(&mut text)).map_err(|error| go::system_error(&error))?;
        text.retain(|byte| !byte.is_ascii_whitespace());
        let text = String::from_utf8_lossy(&text);
        let is_export = text.contains(r#"{"format":"quoratectlexport"#);
        let is_response =
            [r#"{"header":{"cluster_id":"#, r#"{"header":{"revision":"#].iter().any(|it| text.starts_with(it))
                || [r#""kvs":[{"key":"#, r#""kvs":[{"create_revision":"#].iter().any(|it| text.contains(it));
        let is_line = [r#"{"key":""#, r#"{"key_base64":""#].iter().any(|it| text.starts_with(it))
            && [r#","value":""#, r#","value_base64":""#].iter().any(|it| text.contains(it));
        if is_export || is_response || is_line && text.contains("}{") {
            Ok(Self::Lines)
        } else if is_line {
            Err("its fields \"key\" and \"value\" may be one key or two. For one key, add --format jsonl. For one key \
                 per field, add --format json"
                .to_owned())
        } else {
            Ok(Self::Document(syntax))
        }
    }

    fn read(
        self,
        file: impl Read,
        progress: &Progress,
        contents: &mut Contents<'_>,
    ) -> std::result::Result<(), String> {
        match self {
            Self::Lines => read::read(file, progress, contents),
            Self::Document(syntax) => document::read(file, syntax, contents),
        }
    }
}

pub(super) fn is_stdin(path: &str) -> bool {
    matches!(path, "-" | "/dev/stdin")
}

/// Checks and returns the value of `--from-prefix`.
fn other_prefix(args: &Args) -> Result<&str> {
    let [from, to] = [FROM_PREFIX.name, "dest-prefix"].map(|name| args.string(name));
    if args.is_given("prefix") {
        return Err(Failure::bad_args("--from-prefix excludes --prefix"));
    } else if !from.ends_with('/') || !to.ends_with('/') {
        return Err(Failure::bad_args("--from-prefix needs --dest-prefix, and both must end with a slash"));
    }
    check_apart(from.as_bytes(), to.as_bytes()).map(|()| from)
}

/// Fails if the destination would run into the first name of a directory or a document, as in `appdb/host`.
fn check_destination(contents: &Contents<'_>) -> Result<()> {
    let selection = contents.selection;
    match selection.destination.filter(|it| selection.prefix.is_none() && !it.is_empty() && !it.ends_with('/')) {
        Some(prefix) => Err(Failure::bad_args(format!(
            "--dest-prefix must end with a slash, as in {}",
            quote(format!("{prefix}/"))
        ))),
        None => Ok(()),
    }
}

/// Reads stdin, and returns its format.
fn read_stdin(format: Option<Format>, contents: &mut Contents<'_>) -> std::result::Result<Format, String> {
    let mut stdin = io::stdin().lock();
    // The spinner waits for the input, because it would erase the password prompt of `export`.
    stdin.fill_buf().map_err(|error| go::system_error(&error))?;
    let format = format.unwrap_or(Format::Lines);
    format.read(stdin, &Progress::endless("checking the input"), contents).map(|()| format)
}

/// Reads a file, and returns its format.
fn read_file(path: &Path, format: Option<Format>, contents: &mut Contents<'_>) -> std::result::Result<Format, String> {
    let file = File::open(path).map_err(|error| go::system_error(&error))?;
    let mut start = Vec::new();
    (&file).take(START_BYTES).read_to_end(&mut start).map_err(|error| go::system_error(&error))?;
    let format = format.map_or_else(|| Format::detect(path, &start), Ok)?;
    let progress = Progress::bytes();
    progress.set_total(file.metadata().map_or(0, |metadata| metadata.len()));
    progress.say("checking the file");
    format.read(start.as_slice().chain(file), &progress, contents).map(|()| format)
}

fn refusal(name: &str, reason: &str) -> Failure {
    Failure::invalid_input(format!("cannot import {name}: {reason}. Nothing was written."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn our_own_output_is_recognized_under_any_name() {
        let detect = |name: &str, text: &str| Format::detect(Path::new(name), text.as_bytes());
        let line = "{\"key\": \"k\", \"value\": \"v\"}\n";
        for text in [
            "Password: \n{\"format\":\"quoratectl export 1\",\"prefix\":\"\"}",
            "\u{feff}{\r\n  \"header\": {\r\n    \"cluster_id\": 1",
            r#"{"count":1,"header":{},"kvs":[{"create_revision":2"#,
            &line.repeat(2),
        ] {
            assert_eq!(detect("a.json", text), Ok(Format::Lines), "{text}");
        }
        assert!(detect("a.json", line).unwrap_err().contains("--format jsonl"));
        for text in [r#"{"format":"xml"}"#, r#"{"header":{"title":"x"}}"#, r#"{"key":"secret"}"#] {
            assert_eq!(detect("a.JSON", text), Ok(Format::Document(Syntax::Json)), "{text}");
        }
        assert_eq!(detect("a.yml", "key: k\nvalue: v\n"), Ok(Format::Document(Syntax::Yaml)));
        assert_eq!(detect("a.txt", "{}"), Ok(Format::Lines));
    }
}
