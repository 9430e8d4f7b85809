//! The file of `undo --plan`. It has one line of JSON as its header, and one for each key. It is never updated.
//!
//! Each line has a checksum of its fields, because a damaged value would otherwise be written to the cluster.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read, Write as _};
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use quorate_api::mvccpb::KeyValue;
use quorate_core::format::crc32c::Crc32c;
use serde::Serialize;
use serde::de::DeserializeSeed as _;
use serde_json::Value;

use super::TIMES;
use super::plan::{Plan, Scope, State, Step};
use crate::failure::Failure;
use crate::history::{Filter, Keys, Span};
use crate::json::{self, Base64, List, object};
use crate::small_json::Budget;
use crate::{atomic_file, go};

const FORMAT: &str = "quoratectl undo plan 1";
/// The largest plan. All of its steps are held in memory.
const FILE_BYTES_MAX: u64 = 512 << 20;
/// The longest line, which has one key and its value in base64.
const LINE_BYTES_MAX: u64 = 64 << 20;

/// Why a file is refused.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("{}", go::system_error(.0))]
    Io(#[from] io::Error),
    #[error("it is empty; to save a plan, name a file that does not exist")]
    Empty,
    #[error("it is encoded as UTF-16; save it as UTF-8")]
    Utf16,
    #[error("it is not a plan, or its first line is damaged; expected a JSON object with the format {FORMAT:?}")]
    Foreign,
    #[error("line {0} is damaged or has been edited")]
    Damaged(usize),
    #[error("it has {0} keys instead of {1}, so it is incomplete or has been edited")]
    Count(usize, usize),
    #[error("it exceeds the limit of {} MiB, or of {} MiB for one line", FILE_BYTES_MAX >> 20, LINE_BYTES_MAX >> 20)]
    TooLarge,
    #[error("{0}")]
    Scope(String),
}

/// Writes `plan` durably. The file appears only when it is complete, and only its owner can read the values in it.
pub(super) fn save(path: &Path, scope: &Scope, plan: &Plan) -> Result<(), Failure> {
    let failed = |error| Failure::error(format!("cannot save the plan as {}: {}", path.display(), Error::Io(error)));
    let partial = format!("{}.{}.part", path.display(), std::process::id());
    atomic_file::create(path, Path::new(&partial), |file| write(file, scope, plan)).map_err(failed)
}

fn write(file: &mut File, scope: &Scope, plan: &Plan) -> io::Result<()> {
    let (mut out, mut total) = (BufWriter::new(file), 0);
    let header = with_checksum(header_line(scope, plan.checked, plan.steps.len()));
    for line in std::iter::once(header).chain(plan.steps.iter().map(|step| with_checksum(step_line(step)))) {
        total += line.len() as u64;
        // A plan that cannot be read again must not be applied.
        if total >= FILE_BYTES_MAX || line.len() as u64 >= LINE_BYTES_MAX {
            return Err(io::Error::other(format!("{}: undo narrower prefixes, or omit --plan", Error::TooLarge)));
        }
        out.write_all(line.as_bytes())?;
    }
    out.flush()
}

/// The fields after `keys` are omitted if they are unused. A version that does not know such a field refuses the plan,
/// because it computes another checksum.
fn header_line(scope: &Scope, checked: i64, keys: usize) -> impl Serialize {
    let (patterns, namespace) = match &scope.keys.filter {
        Filter::All | Filter::Exact => (&[][..], ""),
        Filter::Patterns(patterns) => (&patterns[..], ""),
        Filter::Namespace(name) => (&[][..], &name[..]),
    };
    object! {
        format: FORMAT,
        cluster: scope.cluster,
        prefix: Base64(&scope.keys.prefix),
        base: scope.span.base,
        last: scope.span.last,
        checked,
        keys,
        since?: &scope.times[0],
        until?: &scope.times[1],
        no_delete?: scope.no_delete,
        patterns?: List(patterns.iter().map(|pattern| Base64(pattern))),
        namespace?,
    }
}

fn step_line(step: &Step) -> impl Serialize {
    let (state, revision) = match step.state {
        State::Pending | State::LeaseEnded | State::TooLarge | State::Kept => ("pending", None),
        State::Written | State::AlreadyUndone => ("undone", None),
        State::Changed(revision) => ("changed", revision),
        State::DeletedAgain(revision) => ("changed", Some(revision)),
    };
    object! {
        key?: Base64(&step.key),
        value: step.old.as_ref().map(|old| Base64(&old.value)),
        lease: step.lease().unwrap_or(0),
        guard: step.guard,
        state,
        revision?,
    }
}

fn with_checksum(line: impl Serialize) -> String {
    json::text(&object! { #[serde(flatten)] line: &line, crc32c: checksum(&line) }) + "\n"
}

fn checksum(line: impl Serialize) -> u32 {
    let mut crc = Crc32c::default();
    crc.update(json::text(&line).as_bytes());
    crc.finalize()
}

/// Reads a plan, unless `objection` returns a reason against its scope. Returns `None` if the file does not exist.
pub(super) fn load(
    path: &Path,
    objection: impl Fn(&Scope) -> Option<String>,
) -> Result<Option<(Scope, Plan)>, Failure> {
    match read(path, objection) {
        Ok(plan) => Ok(Some(plan)),
        Err(Error::Io(error)) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Failure::error(format!("cannot use {} as the plan: {error}", path.display()))),
    }
}

fn read(path: &Path, objection: impl Fn(&Scope) -> Option<String>) -> Result<(Scope, Plan), Error> {
    let mut file = BufReader::new(File::open(path)?);
    match file.fill_buf()? {
        [] => return Err(Error::Empty),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => return Err(Error::Utf16),
        // Windows editors write a byte order mark.
        [0xef, 0xbb, 0xbf, ..] => file.consume(3),
        _ => {}
    }
    let mut file = file.take(FILE_BYTES_MAX);
    let first = next_line(&mut file, Error::Foreign)?.ok_or(Error::Empty)?;
    if first["format"] != FORMAT {
        return Err(Error::Foreign);
    }
    let (scope, checked, keys) = parse_header(&first).ok_or(Error::Damaged(1))?;
    if let Some(reason) = objection(&scope) {
        return Err(Error::Scope(reason));
    }
    let mut steps: Vec<Step> = Vec::new();
    for number in 2.. {
        let Some(line) = next_line(&mut file, Error::Damaged(number))? else { break };
        let fits = |it: &Step| scope.keys.contains(&it.key) && steps.last().is_none_or(|last| last.key < it.key);
        let step = parse_step(&line).filter(fits).ok_or(Error::Damaged(number))?;
        steps.push(step);
    }
    if steps.len() == keys { Ok((scope, Plan { steps, checked })) } else { Err(Error::Count(steps.len(), keys)) }
}

/// Reads the next object, which a formatter may have spread over several lines. Fails with `invalid` if it is malformed.
fn next_line(file: &mut io::Take<impl Read>, invalid: Error) -> Result<Option<Value>, Error> {
    let mut line = file.by_ref().take(LINE_BYTES_MAX);
    let mut json = serde_json::Deserializer::from_reader(&mut line);
    let parsed = match json.end() {
        Ok(()) => Ok(None),
        Err(error) if error.is_io() => Err(error),
        Err(_) => Budget::default().deserialize(&mut json).map(Some),
    };
    if line.limit() == 0 || file.limit() == 0 {
        return Err(Error::TooLarge);
    }
    parsed.map_err(|error| if error.is_io() { Error::Io(error.into()) } else { invalid })
}

/// Returns the arguments of [`header_line`], or `None` if the line is damaged.
fn parse_header(line: &Value) -> Option<(Scope, i64, usize)> {
    let span = Span { base: line["base"].as_i64()?, last: line["last"].as_i64()? };
    let filter = match (line["patterns"].as_array(), line["namespace"].as_str()) {
        (Some(patterns), _) => Filter::Patterns(patterns.iter().map(bytes).collect::<Option<_>>()?),
        (None, Some(name)) => Filter::Namespace(name.to_owned()),
        (None, None) => Filter::All,
    };
    let scope = Scope {
        cluster: line["cluster"].as_u64()?,
        keys: Keys { prefix: bytes(&line["prefix"])?, filter },
        span,
        times: TIMES.map(|name| line[name].as_str().unwrap_or_default().to_owned()),
        no_delete: line["no_delete"] == true,
    };
    let (checked, keys) = (line["checked"].as_i64()?, line["keys"].as_u64()?.try_into().ok()?);
    (line["crc32c"] == checksum(header_line(&scope, checked, keys))).then_some((scope, checked, keys))
}

/// Returns `None` if the line is damaged.
fn parse_step(line: &Value) -> Option<Step> {
    let old = match &line["value"] {
        Value::Null => None,
        value => Some(KeyValue { value: bytes(value)?, lease: line["lease"].as_i64()?, ..Default::default() }),
    };
    let state = match line["state"].as_str()? {
        "pending" => State::Pending,
        "undone" => State::AlreadyUndone,
        "changed" => State::Changed(line["revision"].as_i64()),
        _ => return None,
    };
    let step = Step { key: bytes(&line["key"])?, old, guard: line["guard"].as_i64()?, state };
    (line["crc32c"] == checksum(step_line(&step))).then_some(step)
}

fn bytes(value: &Value) -> Option<Bytes> {
    BASE64_STANDARD.decode(value.as_str()?).ok().map(Bytes::from)
}
