//! Writes log lines in etcd's format, as JSON or for a console: `level`, `ts`, `caller`, `msg`, and then other fields.
//! A person at a terminal gets the format of `readable` instead.
//!
//! Three fields control the output, and are not written as fields:
//!
//! | Field | Effect |
//! |---|---|
//! | `is_fatal = true` | An error gets etcd's level `fatal`, which start scripts search for. |
//! | `readable` | On a terminal, this text replaces the message and its fields. If it is empty, the line is hidden. |
//! | `next_step` | On a terminal, this text follows as a paragraph of its own. |

mod background;
mod output;
mod readable;
pub(crate) mod rotation;

use std::fmt::{self, Write as _};
use std::sync::OnceLock;
use std::time::Duration;

use serde_json::{Map, Value};
use time::OffsetDateTime;
use time::format_description::BorrowedFormatItem;
use time::macros::format_description;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, MakeWriter};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;

use self::background::Background;
pub(crate) use self::output::LogOutput;
pub(crate) use self::output::OpenError;
use self::output::Outputs;
use self::readable::Readable;
pub use self::rotation::Rotation;
use crate::terminal::{escape_json, is_read_by_person};

/// The format of log lines. (etcd: `--log-format`)
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub(crate) enum LogFormat {
    Json,
    Console,
}

/// The queue of log lines, if logging was started with [`start`].
static BACKGROUND: OnceLock<Background> = OnceLock::new();

/// Starts logging. A dedicated thread writes the lines, so logging never blocks. Call this once, and call [`flush`] before
/// the process exits. If `format` is `None`, it is chosen as in [`start_on_stderr`].
pub(crate) fn start(level: Level, format: Option<LogFormat>, outputs: &[LogOutput]) -> Result<(), OpenError> {
    let format = Lines::new(format, outputs);
    let outputs = Outputs::open(outputs)?;
    let background = Background::start(
        move |level, line| outputs.write(level, line),
        |lines| tracing::error!(lines, "dropped log lines because the log output is too slow"),
    );
    let background = background.map_err(OpenError::Thread)?;
    subscribe(level, format, BACKGROUND.get_or_init(|| background).clone());
    Ok(())
}

/// Waits until all log lines are written. Gives up after a few seconds, so that a stalled output cannot keep the process
/// from exiting.
pub(crate) fn flush() {
    if let Some(background) = BACKGROUND.get() {
        background.flush(Duration::from_secs(3));
    }
}

fn subscribe(level: Level, format: Lines, writer: impl for<'a> MakeWriter<'a> + Send + Sync + 'static) {
    // The only library messages logged are the storage engine's errors, because it does not report them in any other
    // way.
    let filter = Targets::new()
        .with_target("quorate", level)
        .with_target("fjall", Level::ERROR)
        .with_target("lsm_tree", Level::ERROR);
    let lines = tracing_subscriber::fmt::layer().event_format(format).with_writer(writer);
    tracing_subscriber::registry().with(lines).with(filter).init();
}

/// Starts logging on stderr. Without a `format`, it writes JSON unless a person reads stderr.
pub(crate) fn start_on_stderr(level: Level, format: Option<LogFormat>) {
    let outputs = [LogOutput::Stderr];
    subscribe(level, Lines::new(format, &outputs), Outputs::open(&outputs).expect("stderr needs no opening"));
}

/// The formatter of log lines.
enum Lines {
    Etcd(LogFormat),
    Readable(Readable),
}

impl Lines {
    /// Returns the formatter for the format that the user has chosen, if any. All outputs get the same lines, so the
    /// lines are readable only if stderr is the only output.
    fn new(format: Option<LogFormat>, outputs: &[LogOutput]) -> Self {
        match (format, outputs) {
            (None, [LogOutput::Stderr]) if is_read_by_person() => Self::Readable(Readable::new()),
            _ => Self::Etcd(format.unwrap_or(LogFormat::Json)),
        }
    }
}

impl<S, N> FormatEvent<S, N> for Lines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let metadata = event.metadata();
        let level = match *metadata.level() {
            Level::ERROR if fields.is_fatal => "fatal",
            Level::ERROR => "error",
            Level::WARN => "warn",
            Level::INFO => "info",
            Level::DEBUG | Level::TRACE => "debug",
        };
        let format = match self {
            Self::Etcd(format) => *format,
            Self::Readable(readable) => {
                return writer.write_str(&readable.lines(level, OffsetDateTime::now_utc(), fields));
            }
        };
        let ts = timestamp(OffsetDateTime::now_utc());
        let caller = match (metadata.file(), metadata.line()) {
            _ if fields.is_of_library => fields.library_file.clone(),
            (Some(file), Some(line)) => format!("{}:{line}", short(file)),
            _ => metadata.target().to_owned(),
        };
        writeln!(writer, "{}", escape_json(line(format, level, &ts, &caller, fields)))
    }
}

fn line(format: LogFormat, level: &str, ts: &str, caller: &str, fields: Fields) -> String {
    let quoted = |text: &str| Value::from(text).to_string();
    let mut line = match format {
        LogFormat::Json => {
            let (caller, msg) = (quoted(caller), quoted(&fields.message));
            format!(r#"{{"level":"{level}","ts":"{ts}","caller":{caller},"msg":{msg}"#)
        }
        LogFormat::Console if fields.rest.is_empty() => return format!("{ts}\t{level}\t{caller}\t{}", fields.message),
        LogFormat::Console => {
            return format!("{ts}\t{level}\t{caller}\t{}\t{}", fields.message, Value::from(fields.rest));
        }
    };
    for (name, value) in fields.rest {
        let _ = write!(line, ",{}:{value}", quoted(&name));
    }
    line.push('}');
    line
}

/// Shortens a path to its last directory and file name. (zap: `ShortCallerEncoder`)
fn short(file: &str) -> &str {
    file.rmatch_indices('/').nth(1).map_or(file, |(at, _)| &file[at + 1..])
}

/// RFC 3339 with microseconds, in UTC.
const TIMESTAMP: &[BorrowedFormatItem<'_>] =
    format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:6]Z");

fn timestamp(time: OffsetDateTime) -> String {
    time.format(TIMESTAMP).expect("the time has all components")
}

#[derive(Debug, Default)]
struct Fields {
    message: String,
    rest: Map<String, Value>,
    /// The process exits because of this error.
    is_fatal: bool,
    /// The text that replaces `message` and `rest` on a terminal.
    readable: Option<String>,
    /// A paragraph that only a terminal shows.
    next_step: Option<String>,
    /// Whether the event comes from a library that uses the `log` crate. If so, `library_file` is its source location.
    is_of_library: bool,
    library_file: String,
}

impl Fields {
    fn put(&mut self, field: &Field, value: Value) {
        self.rest.insert(field.name().replace('_', "-"), value);
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "message" {
            self.message = format!("{value:?}");
        } else {
            let text = format!("{value:?}");
            // A list of strings is written like one in JSON.
            let list =
                Some(&text).filter(|text| text.starts_with('[')).and_then(|text| serde_json::from_str(text).ok());
            self.put(field, list.unwrap_or_else(|| text.into()));
        }
    }
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name().starts_with("log.") {
            self.is_of_library = true;
            if field.name() == "log.file" {
                short(value).clone_into(&mut self.library_file);
            }
            return;
        }
        match field.name() {
            "readable" => self.readable = Some(value.to_owned()),
            "next_step" => self.next_step = Some(value.to_owned()),
            _ => self.put(field, value.into()),
        }
    }
    fn record_u64(&mut self, field: &Field, value: u64) {
        if field.name() == "log.line" {
            self.library_file += &format!(":{value}");
            return;
        }
        self.put(field, value.into());
    }
    fn record_i64(&mut self, field: &Field, value: i64) {
        self.put(field, value.into());
    }
    fn record_bool(&mut self, field: &Field, value: bool) {
        match field.name() {
            "is_fatal" => self.is_fatal = value,
            _ => self.put(field, value.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_have_etcds_format() {
        let at = |seconds: i128, micros: i128| {
            timestamp(OffsetDateTime::from_unix_timestamp_nanos(seconds * 1_000_000_000 + micros * 1000).unwrap())
        };
        assert_eq!(at(0, 0), "1970-01-01T00:00:00.000000Z");
        assert_eq!(at(951_782_400, 1), "2000-02-29T00:00:00.000001Z");
        assert_eq!(at(1_709_251_199, 999_999), "2024-02-29T23:59:59.999999Z");
        assert_eq!(at(4_102_444_800, 0), "2100-01-01T00:00:00.000000Z");
    }

    #[test]
    fn lines_have_etcds_keys_in_etcds_order() {
        let fields = || {
            let mut fields = Fields { message: "say \"hi\"".to_owned(), ..Fields::default() };
            fields.rest.insert("n".to_owned(), 3.into());
            fields
        };
        assert_eq!(
            line(LogFormat::Json, "info", "T", "src/a.rs:1", fields()),
            r#"{"level":"info","ts":"T","caller":"src/a.rs:1","msg":"say \"hi\"","n":3}"#
        );
        assert_eq!(line(LogFormat::Console, "warn", "T", "c", fields()), "T\twarn\tc\tsay \"hi\"\t{\"n\":3}");
        assert_eq!(short("node/src/grpc/watch.rs"), "grpc/watch.rs");
    }
}
