//! Prints responses in each of etcdctl's output formats.

mod auth;
mod endpoint;
mod kv;
mod lease;
mod member;
mod snapshot;
mod watch;

use std::borrow::Cow;
use std::fmt::Display;

use prost::Message;
use quorate_api::etcdserverpb::ResponseHeader;
use serde::Serialize;
use tokio::signal::unix::SignalKind;

pub use auth::{Changed, Role, User};
pub use endpoint::{Downgraded, Hashes, Health, HealthList, LeaderMoved, Statuses};
pub(crate) use kv::{LeasedPut, RangeWithText, kv_json, shown};
pub use lease::{KeepAlive, TimeToLive};
pub use member::{MemberAdded, MemberPromoted, MemberRemoved, MemberUpdated};
pub use watch::WatchEvents;
pub(crate) use {endpoint::alarm_name, watch::type_name};

use crate::failure::{Failure, Result};
use crate::json::{self, object};
use crate::signals::end_by;
use crate::terminal::is_read_on;
use crate::{escape, go};

/// An output format, which `--write-out` selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Human-readable text.
    Simple,
    /// One line, as Go's `encoding/json` writes the response.
    Json,
    /// `"Name" : value` lines.
    Fields,
    /// A table. Only some commands support it.
    Table,
    /// The protobuf encoding of the response.
    Protobuf,
}

impl Format {
    /// The format called `name`.
    ///
    /// # Errors
    /// `name` is not a known format.
    pub fn parse(name: &str) -> Result<Format> {
        Ok(match name {
            "simple" => Format::Simple,
            "json" => Format::Json,
            "fields" => Format::Fields,
            "table" => Format::Table,
            "protobuf" => Format::Protobuf,
            _ => return Err(Failure::bad_feature("unsupported output format")),
        })
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Format::Simple => "simple",
            Format::Json => "json",
            Format::Fields => "fields",
            Format::Table => "table",
            Format::Protobuf => "protobuf",
        }
    }
}

/// Details of how values are shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Style {
    /// Whether keys, values and IDs are shown in hexadecimal (`--hex`).
    pub hex: bool,
    /// Whether keys are omitted (`--print-value-only`).
    pub value_only: bool,
}

/// A response that can be printed. The default methods report that their format is not supported.
pub trait Show {
    /// Human-readable text.
    fn simple(&self, style: Style, out: &mut Text);

    /// Returns the value that the `json` format serializes, or `None` if JSON is not supported.
    fn json(&self, _style: Style) -> Option<impl Serialize>;

    /// Writes the `fields` format. Returns false and writes nothing if that format is not supported.
    fn fields(&self, _style: Style, _out: &mut Text) -> bool {
        false
    }

    /// Returns the response as a table, or `None` if tables are not supported.
    fn table(&self, _style: Style) -> Option<String> {
        None
    }

    /// Returns the protobuf encoding, or `None` if that format is not supported.
    fn protobuf(&self) -> Option<Vec<u8>> {
        None
    }
}

/// The result of a command as one sentence, and as a value for the `json` format.
pub(crate) struct Done<T> {
    pub(crate) text: String,
    pub(crate) json: T,
}

impl<T: Serialize> Show for Done<T> {
    fn simple(&self, _style: Style, out: &mut Text) {
        out.line(&self.text);
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        Some(&self.json)
    }
}

/// Shows responses in one format.
#[derive(Clone, Copy, Debug)]
pub struct Printer {
    /// The output format.
    pub format: Format,
    /// How values are shown in it.
    pub style: Style,
}

impl Printer {
    /// The bytes that `response` is shown as. If a person reads stdout, control characters are escaped.
    ///
    /// # Errors
    /// The response does not support this format.
    pub fn render(&self, response: &impl Show) -> Result<Vec<u8>> {
        let is_escaped = is_read_on(&std::io::stdout());
        let mut text = Text { bytes: Vec::new(), is_escaped };
        let shown = match self.format {
            Format::Simple => {
                response.simple(self.style, &mut text);
                Some(text.bytes)
            }
            Format::Json => {
                let line = response.json(self.style).map(|value| json::text(&value));
                let line = line.map(|line| if is_escaped { escape::json(&line) } else { line });
                line.map(|line| (line + "\n").into_bytes())
            }
            Format::Fields => response.fields(self.style, &mut text).then_some(text.bytes),
            Format::Table => response.table(self.style).map(|table| for_stdout(table.as_bytes()).into_owned()),
            Format::Protobuf => response.protobuf().map(|message| for_stdout(&message).into_owned()),
        };
        shown.ok_or_else(|| Failure::bad_feature(format!("{} not supported as output format", self.format.name())))
    }

    /// Prints `response` on stdout.
    ///
    /// # Errors
    /// The response does not support this format, or writing to stdout fails.
    pub fn show(&self, response: &impl Show) -> Result<()> {
        write_styled(&self.render(response)?)
    }
}

/// Returns `bytes` with their control characters escaped if a person reads stdout, and otherwise unchanged.
fn for_stdout(bytes: &[u8]) -> Cow<'_, [u8]> {
    if is_read_on(&std::io::stdout()) { escape::lines(bytes).into_bytes().into() } else { bytes.into() }
}

/// Writes `bytes` to stdout and flushes it. For a person, control characters other than newlines and tabs are escaped.
/// If stdout is a closed pipe, the process exits with SIGPIPE.
///
/// # Errors
/// Writing fails for another reason.
pub(crate) fn write_stdout(bytes: &[u8]) -> Result<()> {
    write_styled(&for_stdout(bytes))
}

/// Writes text with our own escape sequences, such as colours, to stdout. The caller must have escaped all other text.
/// If stdout is a closed pipe, the process exits with SIGPIPE.
pub(crate) fn write_styled(bytes: &[u8]) -> Result<()> {
    try_write_styled(bytes).map_err(|error| stdout_failure(&error))
}

/// Writes as [`write_styled`] does, but never exits, so the caller can clean up before [`stdout_failure`].
pub(crate) fn try_write_styled(bytes: &[u8]) -> std::io::Result<()> {
    use std::io::Write;
    let mut stdout = std::io::stdout().lock();
    stdout.write_all(bytes).and_then(|()| stdout.flush())
}

/// Returns stdout for a snapshot or an export. If the shell has redirected it to a file, that file becomes private.
pub(crate) fn private_stdout() -> std::io::StdoutLock<'static> {
    quorate_system::private::restrict_if_possible(std::io::stdout());
    std::io::stdout().lock()
}

/// Describes a failed write to stdout. If stdout is a closed pipe, the process exits with SIGPIPE.
pub(crate) fn stdout_failure(error: &std::io::Error) -> Failure {
    if error.kind() == std::io::ErrorKind::BrokenPipe {
        // The reader has gone, as with `| head`. Rust ignores SIGPIPE, so emulate its default action.
        return end_by(SignalKind::pipe());
    }
    Failure::error(go::system_error(error))
}

/// A buffer of output lines. Unless the output goes to a terminal, keys and values are written unchanged, even if they
/// are not UTF-8.
#[derive(Clone, Debug, Default)]
pub struct Text {
    bytes: Vec<u8>,
    /// Whether a person reads the lines.
    is_escaped: bool,
}

impl Text {
    /// Adds a line. For a person, control characters in it are escaped.
    pub fn line(&mut self, line: impl AsRef<[u8]>) {
        if self.is_escaped { self.styled(escape::name(line)) } else { self.styled(line) }
    }

    /// Adds a line that starts with a tab.
    pub(crate) fn indented(&mut self, line: impl AsRef<[u8]>) {
        self.bytes.push(b'\t');
        self.line(line);
    }

    /// Adds a value or a table, and a newline. For a person, control characters other than newlines and tabs are escaped.
    pub(crate) fn lines(&mut self, text: impl AsRef<[u8]>) {
        if self.is_escaped { self.styled(escape::lines(text)) } else { self.styled(text) }
    }

    /// Adds a line that may have colours. The caller must have escaped all other text in it.
    pub(crate) fn styled(&mut self, line: impl AsRef<[u8]>) {
        self.bytes.extend_from_slice(line.as_ref());
        self.bytes.push(b'\n');
    }

    /// Adds the line `"name" : value`.
    pub fn field(&mut self, name: &str, value: impl Display) {
        self.line(format!("\"{name}\" : {value}"));
    }

    /// Adds the lines of a response's header.
    pub fn header(&mut self, header: Option<&ResponseHeader>, style: Style) {
        let header = header.cloned().unwrap_or_default();
        self.field("ClusterID", id(header.cluster_id, style));
        self.field("MemberID", id(header.member_id, style));
        if header.revision > 0 {
            self.field("Revision", header.revision);
        }
        self.field("RaftTerm", header.raft_term);
    }
}

/// Formats a member ID or cluster ID for the `fields` format.
fn id(id: u64, style: Style) -> String {
    if style.hex { format!("{id:x}") } else { id.to_string() }
}

fn encode(message: &impl Message) -> Option<Vec<u8>> {
    Some(message.encode_to_vec())
}

fn header_json(header: &Option<ResponseHeader>) -> Option<impl Serialize> {
    let header = header.as_ref()?;
    Some(object! {
        cluster_id?: header.cluster_id,
        member_id?: header.member_id,
        revision?: header.revision,
        raft_term?: header.raft_term,
    })
}
